/** `hfs_config serve` and `retire`: change the set of config servers. */
import {EXIT} from '../../system/errors.ts';
import {type RegisterCommand, runOperation} from '../context.ts';
import {findNode} from '../find-node.ts';
import {fetchStatus} from '../inspect/status.ts';

/** Registers `hfs_config serve`. */
export const registerServe: RegisterCommand = (program, context) => {
	program
		.command('serve')
		.description('Make this node a config server; the first one creates the filesystem')
		.option('--bootstrap', 'create a new filesystem even if a peer has one or is unreachable')
		.option(
			'--rebuild',
			"replace this server's brick with a new one, healed from the other servers; the old brick is retained",
		)
		.option('--no-wait', 'do not wait until the new brick has all data')
		.option('-v, --verbose', 'show every step')
		.addHelpText(
			'after',
			'\nExample: set up the first server, then run `hfs_config init`\n  hfs_config serve',
		)
		.action(
			context.wrapAction(async (options: {bootstrap?: boolean; rebuild?: boolean; wait: boolean}) => {
				const {bootstrap = false, rebuild = false, wait} = options;
				await runOperation(context, '/v1/serve', {bootstrap, rebuild, wait});
				return EXIT.ok;
			}),
		);
};

/** Registers `hfs_config retire`. */
export const registerRetire: RegisterCommand = (program, context) => {
	program
		.command('retire')
		.description('Remove this node, or a permanently lost one, from the config servers')
		.argument('[node]', 'host name, address, UUID or UUID prefix (default: this node)')
		.option('-v, --verbose', 'show every step')
		.addHelpText(
			'after',
			'\nExample: retire a server whose disk has failed\n  hfs_config retire node3.example.com',
		)
		.action(
			context.wrapAction(async (node: string | undefined) => {
				const request =
					node === undefined ? {} : {node: await findNode(node, (await fetchStatus(context)).report)};
				await runOperation(context, '/v1/retire', request);
				return EXIT.ok;
			}),
		);
};
