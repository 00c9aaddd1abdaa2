/** `hfs_config volfile`: prints the client volfile of the current mount. */
import {EXIT} from '../../system/errors.ts';
import {type RegisterCommand, printResult, runQuery} from '../context.ts';

/** Registers `hfs_config volfile`. */
export const registerVolfile: RegisterCommand = (program, context) => {
	program
		.command('volfile')
		.description('Print the GlusterFS client volfile in use, for manual repairs')
		.addHelpText(
			'after',
			'\nExample: mount the filesystem without hekafsd (bash)\n  glusterfs -f <(hfs_config volfile) /mnt',
		)
		.action(
			context.wrapAction(async () => {
				const volfile = await runQuery(context, '/v1/volfile');
				printResult(context, {volfile}, volfile);
				return EXIT.ok;
			}),
		);
};
