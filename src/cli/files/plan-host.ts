/** Connects the plans in src/deploy/plan/ to hekafsd and the terminal. */
import {type PastTreeLine, type PathResult, type PlanHost} from '../../deploy/plan/host.ts';
import {type PeerValidator} from '../../deploy/validators/peer-validators.ts';
import {type NodeAccounts} from '../../deploy/plan/owners.ts';
import {listGranted} from '../../grants/grant.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type CommandContext, fetchLines, runOperation} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {conflictError} from './commit.ts';
import {parseLogLine} from './log.ts';
import {mayReadPrivate, recordQuotes} from './private-content.ts';
import {proveTree} from './snapshot.ts';

/** The casts are safe, because only root can serve the control socket. */
export const createPlanHost = (context: CommandContext, report: StatusReport): PlanHost => ({
	signal: context.signal,
	report,
	readable: context.holder && listGranted(context.holder.grant, 'inspect'),
	mayReadPrivate: path => mayReadPrivate(context, path),
	nameNode: createNodeNamer(report),
	proveTree: async () => proveTree(context, report.mountpoint),
	async readPast(request, onLine) {
		await runOperation(context, '/v1/past-tree', request, text => onLine(JSON.parse(text) as PastTreeLine));
	},
	async readTransaction(id) {
		const lines: string[] = [];
		await runOperation(context, '/v1/log', {transaction: id, locks: true}, line => lines.push(line));
		return lines.map(parseLogLine);
	},
	listPeerValidators: async () => (await fetchLines(context, '/v1/peer-validators', {})) as PeerValidator[],
	async validateTree(request) {
		const results = (await fetchLines(context, '/v1/validate-tree', request)) as PathResult[];
		// A holder gets only the messages of an isolated run.
		if (request.isIsolated === true)
			await recordQuotes(
				context,
				results.map(({message}) => message),
			);
		return results;
	},
	lookUpAccounts: async accounts => (await fetchLines(context, '/v1/accounts', {accounts})) as NodeAccounts[],
	explainConflict: async (...details) => conflictError(context, ...details),
});
