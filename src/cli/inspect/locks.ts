/** `hfs_config locks`: the file locks that are held or waited for on all nodes. */
import {EXIT} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type ClusterLocks, mergeNodeLocks} from '../../cluster/api/lock-holders.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {type RegisterCommand, runOperation} from '../context.ts';
import {resolvePathArgument} from '../files/history.ts';

const HEADER = ['PATH', 'NODE', 'TYPE', 'MODE', 'STATE', 'PID', 'COMMAND', 'USER'];

const renderLocks = (locks: ClusterLocks['locks']): string[] => {
	const rows = locks.map(({path, node, kind, mode, state, pid, command, uid, user}) =>
		[path ?? '(deleted)', node, kind, mode, state, pid, command, user ?? uid].map(value =>
			String(value ?? '-'),
		),
	);
	return renderRows([HEADER, ...rows]);
};

/** Returns one line for each reason why the list is incomplete. */
const listWarnings = ({truncated, unreachable, membersKnown}: ClusterLocks): string[] => [
	...truncated.map(
		({node, omitted}) =>
			`${omitted} more ${omitted === 1 ? 'lock' : 'locks'} on ${node} not shown. Narrow the list with: hfs_config locks PATH`,
	),
	...unreachable.map(({node, error}) => `Could not list the locks on ${node}: ${error}`),
	...(membersKnown
		? []
		: ['Nodes may be missing: glusterd did not provide the member list. Run: hfs_config doctor']),
];

/** Registers `hfs_config locks`, which exits with EXIT.degraded if the list is incomplete. */
export const registerLocks: RegisterCommand = (program, context) => {
	program
		.command('locks')
		.description('List the file locks held or waited for on all nodes')
		.argument('[path]', 'only this file, or the files below this directory')
		.addHelpText(
			'after',
			'\nExample: find the process that blocks a script\n  hfs_config locks tenants/.lock',
		)
		.action(
			context.wrapAction(async (path: string | undefined) => {
				const {out, err} = context.terminal;
				const lines: string[] = [];
				const request = path === undefined ? {} : {path: await resolvePathArgument(context, path)};
				await runOperation(context, '/v1/locks', request, line => lines.push(line));
				const result = mergeNodeLocks(lines);
				const warnings = listWarnings(result);
				if (context.json()) out(toJsonText(result));
				else if (result.locks.length > 0) out(`${renderLocks(result.locks).join('\n')}\n`);
				else out(warnings.length === 0 ? 'No locks.\n' : 'No locks on the nodes that replied.\n');
				for (const warning of warnings) err(`${warning}\n`);
				return warnings.length === 0 ? EXIT.ok : EXIT.degraded;
			}),
		);
};
