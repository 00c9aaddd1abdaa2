/** Gathers the results of hooks from all nodes, for `hfs_config apply --wait`. */
import {randomUUID} from 'node:crypto';
import {type NodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {describeCauses} from '../system/errors.ts';
import {pollUntil} from '../system/util/wait.ts';
import {PeerClient} from './api/peer-client.ts';
import {type Service} from './api/routes.ts';
import {Plugins} from './daemon-plugins.ts';

const POLL_MS = 200;
const REQUEST_TIMEOUT_MS = 3000;

const OLD_VERSION_REPLY = {
	isComplete: true,
	results: [],
	warning: 'its version does not report these results',
} as const;

/** The result of one hook on one node, or of the whole node if `hook` is null. */
export interface HookReport {
	readonly node: string;
	readonly hook: string | null;
	/** `none`: no hook matches. `down`: the node was already down before the wait, and still is. */
	readonly result: 'ok' | 'failed' | 'none' | 'down' | 'unknown' | 'timeout';
	readonly problem: string | null;
}

/** Creates the handlers. @param listMembers Returns the other nodes. */
export const createHookReporter = (
	self: NodeUuid,
	listMembers: () => readonly Member[],
	client: Pick<PeerClient, 'sendOnce'>,
	plugins: Pick<Plugins, 'getHookResults'>,
): Service<'deployments'> => ({
	getHookResults: request => plugins.getHookResults(request),
	getHookState: request => plugins.getHookResults({...request, isQuery: true}),
	async awaitHooks({id, path, timeoutMs, failsFast}, {line, signal}) {
		const [request, isQuery] = [{id: id ?? randomUUID(), path}, id === undefined];
		// HekaFS 0.4.0 would take a query for a transaction and wait for it, so a query has its own endpoint.
		const endpoint = isQuery ? '/v1/peer/hook-state' : '/v1/peer/hook-results';
		let isCancelled = false;
		// A rollback must not wait for the request to a node that is down.
		let cancel = (): void => undefined;
		const cancelled = new Promise<void>(resolve => (cancel = resolve));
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
						? plugins.getHookResults({...request, isQuery})
						: await client
								.sendOnce(node, endpoint, request, REQUEST_TIMEOUT_MS)
								.catch((error: unknown) =>
									/path not found/.test(describeCauses(error)) ? OLD_VERSION_REPLY : undefined,
								);
				if (isCancelled) return true;
				isDown &&= reply === undefined;
				for (const {hook, problem} of reply?.results.slice(sent) ?? [])
					send(problem === null ? 'ok' : 'failed', hook, problem);
				sent = Math.max(sent, reply?.results.length ?? 0);
				if (reply?.isComplete === true && reply.warning !== undefined) send('unknown', null, reply.warning);
				else if (sent === 0 && (reply?.isComplete ?? isDown)) send(isDown ? 'down' : 'none');
				isCancelled =
					signal.aborted || (failsFast && reply?.results.some(({problem}) => problem !== null) === true);
				if (isCancelled) cancel();
				return reply?.isComplete === true || isDown || isCancelled;
			};
			if (!(await pollUntil(poll, {intervalMs: POLL_MS, timeoutMs}))) send('timeout');
		};
		const nodes = [{uuid: self}, ...listMembers().filter(({joined}) => joined !== false)];
		await Promise.race([cancelled, Promise.all(nodes.map(follow))]);
		return {text: ''};
	},
});
