/** `hfs_config run-hook`: runs a hook although its files have not changed. */
import {toJsonText} from '../../cluster/api/responses.ts';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {type RegisterCommand} from '../context.ts';
import {DEFAULT_TIMEOUT_MS, hasFailed, parseTimeout, waitForHooks} from '../files/deploy.ts';
import {findNode, listNodeNames} from '../find-node.ts';
import {fetchMachines} from '../inspect/fleet.ts';
import {fetchStatus} from '../inspect/status.ts';

interface RunHookFlags {
	readonly all?: boolean;
	readonly force?: boolean;
	/** In ms. */
	readonly timeout?: number;
}

const AFTER_HELP = `
The hook receives all its files as changed, and obeys hekafs-parallel. Exits with
1 if it fails or runs nowhere, and with 3 if a node is down or too old.

Examples: continue a rollout after repairing h2; reload a service everywhere
  hfs_config run-hook haproxy h2
  hfs_config run-hook haproxy --all`;

/** Registers `hfs_config run-hook`. */
export const registerRunHook: RegisterCommand = (program, context) => {
	program
		.command('run-hook')
		.description('Run a hook again, and wait for the result')
		.argument('<hook>', 'the name of the hook')
		.argument('[node]', 'a node or follower (default: this node)')
		.option('--all', 'run it on all nodes and followers')
		.option('--force', 'run it even if a failure on another node has stopped its rollout')
		.option('--timeout <duration>', 'how long to wait (default: 90s)', parseTimeout)
		.addHelpText('after', AFTER_HELP)
		.action(
			context.wrapAction(async (hook: string, name: string | undefined, flags: RunHookFlags) => {
				const {all = false, force: isForced = false, timeout: timeoutMs = DEFAULT_TIMEOUT_MS} = flags;
				if (all && name !== undefined) throw new HekafsError('HEKAFS_USAGE', 'give either a node or --all');
				const {report} = await fetchStatus(context);
				const isFollower = name !== undefined && !listNodeNames(report).includes(name.toLowerCase());
				const follower = isFollower
					? (await fetchMachines(context))
							.filter(each => each.grant !== null && each.name === name)
							.sort((a, b) => b.contactMs - a.contactMs)[0]
					: undefined;
				const node = name === undefined ? report.node.uuid : (follower?.id ?? (await findNode(name, report)));
				const request = {run: {hook, isForced}, node: all ? undefined : node, timeoutMs};
				const outcome = await waitForHooks(context, report, request);
				if (context.json()) context.terminal.out(toJsonText(outcome));
				const results = new Set(outcome.hooks.map(({result}) => result));
				const failed = hasFailed({
					...outcome,
					hooks: outcome.hooks.filter(({result}) => result !== 'unknown'),
				});
				if (!failed && results.has('ok'))
					return results.has('down') || results.has('unknown') ? EXIT.degraded : EXIT.ok;
				const problem = failed ? 'has not succeeded' : 'has not run; see hfs_config plugins';
				context.terminal.err(`hfs_config: ${outcome.problem ?? `the hook ${hook} ${problem}`}\n`);
				return EXIT.failure;
			}),
		);
};
