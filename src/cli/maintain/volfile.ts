/** `hfs_config volfile`: prints the client volfile of the current mount. */
import {EXIT} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {queryControl} from '../../cluster/api/control-client.ts';
import {type RegisterCommand} from '../context.ts';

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
				const socketPath = context.socketPath();
				const volfile = await queryControl('/v1/volfile', {socketPath, signal: context.signal});
				context.terminal.out(context.json() ? toJsonText({volfile}) : volfile);
				return EXIT.ok;
			}),
		);
};
