/** Gathers the results of a transaction's hooks from all nodes, for `hfs_config apply --wait`. */
import {type NodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {pollUntil} from '../system/util/wait.ts';
import {PeerClient} from './api/peer-client.ts';
import {type Service} from './api/routes.ts';
import {Plugins} from './daemon-plugins.ts';

const POLL_MS = 200;
const REQUEST_TIMEOUT_MS = 3000;

/** The result of one hook on one node, or of the whole node if `hook` is null. */
export interface HookReport {
	readonly node: string;
	readonly hook: string | null;
	/** `none`: no hook matches. `down`: the node was already down before the wait, and still is. */
	readonly result: 'ok' | 'failed' | 'none' | 'down' | 'timeout';
	readonly problem: string | null;
}

/** Creates the handlers. @param listMembers Returns the other nodes. */
export const createHookReporter = (
	self: NodeUuid,
	listMembers: () => readonly Member[],
	client: Pick<PeerClient, 'sendOnce'>,
	plugins: Pick<Plugins, 'getHookResults'>,
): Service<'deployments'> => ({
	getHookResults: ({id}) => plugins.getHookResults(id),
	async awaitHooks({id, timeoutMs}, {line, signal}) {
		const follow = async ({uuid: node, answers}: Pick<Member, 'uuid' | 'answers'>): Promise<void> => {
			const send = (
				result: HookReport['result'],
				hook: string | null = null,
				problem: string | null = null,
			): void => line(JSON.stringify({node, hook, result, problem} satisfies HookReport));
			let [sent, isDown] = [0, answers === false];
			const poll = async (): Promise<boolean> => {
				const reply =
					node === self
						? plugins.getHookResults(id)
						: await client
								.sendOnce(node, '/v1/peer/hook-results', {id}, REQUEST_TIMEOUT_MS)
								.catch(() => undefined);
				isDown &&= reply === undefined;
				for (const {hook, problem} of reply?.results.slice(sent) ?? [])
					send(problem === null ? 'ok' : 'failed', hook, problem);
				sent = Math.max(sent, reply?.results.length ?? 0);
				return reply?.isComplete === true || isDown || signal.aborted;
			};
			if (!(await pollUntil(poll, {intervalMs: POLL_MS, timeoutMs}))) send('timeout');
			else if (sent === 0) send(isDown ? 'down' : 'none');
		};
		await Promise.all([{uuid: self}, ...listMembers().filter(({joined}) => joined !== false)].map(follow));
		return {text: ''};
	},
});
