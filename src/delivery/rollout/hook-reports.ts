/** Gathers the results of hooks from all nodes, for `hfs_config apply --wait` and `run-hook`. */
import {randomUUID} from 'node:crypto';
import {type NodeUuid} from '../../membership/ids.ts';
import {times} from '../../system/times.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type Clock, realClock, sleep} from '../../system/util/wait.ts';
import {type DeliveryBody, type DeliveryClient, type DeliveryReply} from './endpoints.ts';
import {type TurnNode} from './hook-turn.ts';
import {delayReply, pacePolls, POLL_MS} from './long-poll.ts';
import {type FollowerQuestion, type HookResultsReply, type ListedFollower} from './protocol.ts';
import {type HookService} from '../hooks/hook-service.ts';

/** The result of one hook on one node, or of the whole node if `hook` is null. */
export interface HookReport {
	readonly node: string;
	readonly hook: string | null;
	/**
	 * `none`: no hook matches. `down`: the node was already down before the wait, and still is. `stopped`: the hook does
	 * not run, because it has failed on another node.
	 */
	readonly result: 'ok' | 'failed' | 'stopped' | 'none' | 'down' | 'unknown' | 'timeout';
	readonly problem: string | null;
	/** Only of a follower, whose name is in `node`: the directories that it reads. */
	readonly directories?: readonly BytePath[];
	/** See `HookResultsReply.watched`. */
	readonly patterns?: readonly string[] | undefined;
}

/** The followers of the cluster. */
export interface KnownFollowers {
	/**
	 * Lists the followers of all members that respond; with a question, those that it concerns.
	 * @param mayWait Whether this is a long poll for their answers.
	 */
	readonly list: (question?: FollowerQuestion, mayWait?: boolean) => Promise<readonly ListedFollower[]>;
	/** Whether the grant with this ID has expired. False for one that this member has not read yet. */
	readonly hasExpired: (id: string) => boolean;
	/** Whether followers of a path may be missing from the list, because their member has just failed. `list` can reveal that. */
	readonly mayBeFailingOver: (path: BytePath) => boolean;
}

export const NO_FOLLOWERS: KnownFollowers = {
	hasExpired: () => false,
	list: async () => Promise.resolve([]),
	mayBeFailingOver: () => false,
};

/** A member or follower for whose results a deployment waits. */
interface Participant {
	readonly uuid: NodeUuid;
	readonly label: Pick<HookReport, 'node' | 'directories'>;
	/** Polls the node, paced by `pacePolls`. Resolves with undefined if it does not respond. */
	ask(): Promise<HookResultsReply | undefined>;
	/** Whether the node is not waited for, and the hooks in whose runs it was lost. Valid after `ask` has had no reply. */
	getAbsence(): {readonly isDown: boolean; readonly vanished: readonly string[]};
}

/**
 * Lists the followers that a question concerns. They share each request to the members.
 * @param onProgress Called when a follower has received more of the files. Repeating a transfer does not count.
 */
const findFollowers = async (
	{list, hasExpired, mayBeFailingOver}: KnownFollowers,
	question: FollowerQuestion,
	clock: Clock,
	onProgress: () => void,
): Promise<Participant[]> => {
	const fetchAll = pacePolls(
		clock,
		async () => new Map((await list(question, true)).map(each => [each.id, each])),
	);
	/** The newest listing. A follower that has seen it starts the next. */
	let latest = fetchAll();
	return [...(await latest).values()].map(first => {
		let seen: typeof latest | undefined;
		let [last, seenMs] = [first, clock.now() - (first.goneMs ?? 0)];
		let progress = first.progress ?? 0;
		return {
			uuid: first.id,
			label: {node: first.name, directories: first.directories},
			async ask() {
				if (seen === latest) latest = fetchAll();
				seen = latest;
				const listed = (await seen).get(first.id);
				if (listed?.goneMs !== null) {
					seenMs = Math.min(seenMs, clock.now() - (listed?.goneMs ?? 0));
					return undefined;
				}
				[last, seenMs] = [listed, clock.now()];
				if (listed.answer === undefined && (listed.progress ?? 0) > progress) {
					progress = listed.progress!;
					onProgress();
				}
				const warning = listed.problem ?? undefined;
				return listed.answer ?? {isComplete: warning !== undefined, results: [], warning};
			},
			getAbsence() {
				// The gateway has disconnected it, so its silence is no failure of a hook.
				if (hasExpired(first.grant)) return {isDown: true, vanished: []};
				// A follower needs a moment to reach another member.
				const running = last.goneMs === null ? last.hooks.filter(({state}) => state === 'running') : [];
				const isGone = clock.now() - seenMs >= (running.length > 0 ? times.turnLostMs : times.failureGraceMs);
				return {
					isDown: isGone && running.length === 0 && !mayBeFailingOver(question.path),
					vanished: isGone ? running.map(({name}) => name) : [],
				};
			},
		};
	});
};

/** The request of `/v1/await-hooks`. Without `id` and `run`, it asks about the present content of `path`. */
interface AwaitRequest extends Pick<FollowerQuestion, 'run'> {
	readonly id?: string | undefined;
	readonly path?: BytePath | undefined;
	readonly timeoutMs: number;
	readonly failsFast?: boolean | undefined;
	readonly node?: NodeUuid | undefined;
}

/** The handlers of the service `deployments`. */
interface HookReporter {
	getHookResults(request: DeliveryBody<'/v1/peer/hook-results'>): Promise<HookResultsReply>;
	getHookState(request: DeliveryBody<'/v1/peer/hook-state'>): Promise<HookResultsReply>;
	runHook(request: DeliveryBody<'/v1/peer/run-hook'>): Promise<HookResultsReply>;
	getHookTurn(
		request: DeliveryBody<'/v1/peer/hook-turn'> & {readonly from: NodeUuid},
	): DeliveryReply<'/v1/peer/hook-turn'>;
	/** Sends each `HookReport` as a line of JSON. */
	awaitHooks(
		request: AwaitRequest,
		client: {readonly line: (text: string) => void; readonly signal: AbortSignal},
	): Promise<{text: string}>;
}

type ReportedHooks = Pick<HookService, 'getResults' | 'getTurn' | 'listVanished'> & {
	readonly commits: Pick<HookService['commits'], 'completed'>;
};

/** Returns this node's results. */
const fetchOwnResults = async (
	hooks: ReportedHooks,
	clock: Clock,
	{mayWait, ...request}: Parameters<HookService['getResults']>[0] & {readonly mayWait?: boolean | undefined},
): Promise<HookResultsReply> => {
	if (mayWait === true)
		await delayReply(clock, hooks.commits.completed, () => hooks.getResults(request).isComplete);
	return hooks.getResults(request);
};

/** Creates the handlers. @param listMembers Returns the other nodes. */
export const createHookReporter = (
	self: NodeUuid,
	listMembers: () => readonly TurnNode[],
	client: DeliveryClient,
	hooks: ReportedHooks,
	clock = realClock,
	followers = NO_FOLLOWERS,
): HookReporter => ({
	getHookResults: async request => fetchOwnResults(hooks, clock, request),
	getHookState: async request => fetchOwnResults(hooks, clock, {...request, isQuery: true}),
	runHook: async request => fetchOwnResults(hooks, clock, request),
	getHookTurn: request => ({state: hooks.getTurn(request)}),
	async awaitHooks({id, path, timeoutMs, failsFast, run, node: only}, {line, signal}) {
		const [request, isQuery] = [{id: id ?? randomUUID(), path}, id === undefined && run === undefined];
		const endpoint = isQuery ? '/v1/peer/hook-state' : '/v1/peer/hook-results';
		const ask = async (node: NodeUuid, mayWait: boolean): Promise<HookResultsReply> =>
			run === undefined
				? client.sendOnce(node, endpoint, {...request, mayWait}, times.turnRequestMs)
				: client.sendOnce(node, '/v1/peer/run-hook', {id: request.id, run, mayWait}, times.turnRequestMs);
		const nodes: readonly TurnNode[] = [
			{uuid: self, answers: true},
			...listMembers().filter(({joined}) => joined !== false),
		].filter(({uuid}) => only === undefined || uuid === only);
		/** The nodes from which a result can still come. */
		const open = new Set(nodes.map(({uuid}) => uuid));
		const replies = new Map<NodeUuid, HookResultsReply>();
		/** A node that has failed on earlier content runs first, and the rollout continues if that run succeeds. */
		const staysFailed = (node: NodeUuid, hook: string): boolean => {
			const result = replies.get(node)?.results.find(each => each.hook === hook);
			return result === undefined ? !open.has(node) : result.problem !== null;
		};
		/** Returns the hooks in whose runs the other nodes have lost a node. */
		const listVanished = (node: NodeUuid): readonly string[] => {
			const all = [...hooks.listVanished(), ...[...replies.values()].flatMap(({vanished = []}) => vanished)];
			return [...new Set(all.flatMap(each => (each.node === node ? [each.hook] : [])))];
		};
		/** The hooks for which a node has waited for its turn. Each of their results restarts the timeout. */
		const rolling = new Set<string>();
		let deadlineMs = clock.now() + timeoutMs;
		let [isCancelled, hasAllNodes] = [false, false];
		// A rollback must not wait for the request to a node that is down.
		let cancel = (): void => undefined;
		const cancelled = new Promise<void>(resolve => (cancel = resolve));
		/** Resolves when only nodes that are off remain, and these have had time to show that they are back. */
		const othersEnded = Promise.withResolvers<undefined>();
		const askNode = async ({uuid, answers, isOff}: TurnNode): Promise<HookResultsReply | undefined> => {
			if (uuid === self) return fetchOwnResults(hooks, clock, {...request, isQuery, run, mayWait: true});
			// The first reply of a node that was down shows that it is back, so it must not be delayed.
			const isSilent = isOff === true && answers === false && only === undefined && !replies.has(uuid);
			const reply = ask(uuid, !isSilent).catch(() => undefined);
			return isSilent ? Promise.race([reply, othersEnded.promise]) : reply;
		};
		const describeMember = (member: TurnNode): Participant => ({
			uuid: member.uuid,
			label: {node: member.uuid},
			ask: pacePolls(clock, async () => askNode(member)),
			getAbsence() {
				const isDown = member.answers === false && !replies.has(member.uuid);
				return {isDown, vanished: isDown ? [] : listVanished(member.uuid)};
			},
		});
		const follow = async (participant: Participant): Promise<void> => {
			const node = participant.uuid;
			const send = (
				result: HookReport['result'],
				hook: string | null = null,
				problem: string | null = null,
			): void => {
				const patterns = replies.get(node)?.watched?.find(each => each.hook === hook)?.patterns;
				line(JSON.stringify({...participant.label, hook, result, problem, patterns} satisfies HookReport));
			};
			let sent = 0;
			const poll = async (): Promise<boolean> => {
				const reply = await participant.ask();
				if (isCancelled) return true;
				if (reply !== undefined) replies.set(node, reply);
				const {isDown, vanished} =
					reply === undefined ? participant.getAbsence() : {isDown: false, vanished: []};
				for (const hook of vanished) send('failed', hook, 'the node has stopped responding during its run');
				const pending = reply?.pending ?? [];
				for (const {hook, isQueued} of pending) if (isQueued) rolling.add(hook);
				for (const {hook, problem} of reply?.results.slice(sent) ?? []) {
					send(problem === null ? 'ok' : 'failed', hook, problem);
					if (rolling.has(hook)) deadlineMs = clock.now() + timeoutMs;
				}
				const isStopped =
					pending.length > 0 &&
					pending.every(({hook, stoppedBy}) =>
						stoppedBy.some(other => hasAllNodes && staysFailed(other, hook)),
					);
				if (isStopped) for (const {hook} of pending) send('stopped', hook);
				sent = Math.max(sent, reply?.results.length ?? 0);
				if (reply?.isComplete === true && reply.warning !== undefined) send('unknown', null, reply.warning);
				else if (sent === 0 && (reply?.isComplete ?? isDown)) send(isDown ? 'down' : 'none');
				const hasFailed =
					isStopped || vanished.length > 0 || reply?.results.some(({problem}) => problem !== null) === true;
				isCancelled = signal.aborted || (failsFast === true && hasFailed);
				if (isCancelled) cancel();
				return reply?.isComplete === true || isDown || isStopped || vanished.length > 0 || isCancelled;
			};
			while (!(await poll())) {
				if (clock.now() >= deadlineMs) {
					send('timeout');
					return;
				}
			}
			open.delete(node);
		};
		const followFollowers = async (): Promise<void> => {
			const kind = id === undefined ? 'content' : 'transaction';
			const question = {id: request.id, kind, path: path ?? '', run, only} as const;
			const restartTimeout = (): void => void (deadlineMs = clock.now() + timeoutMs);
			const followed = new Map<NodeUuid, Promise<void>>();
			for (;;) {
				const wasFailingOver = followers.mayBeFailingOver(question.path);
				const found = (await findFollowers(followers, question, clock, restartTimeout)).filter(
					({uuid}) => !followed.has(uuid),
				);
				for (const {uuid} of found) open.add(uuid);
				hasAllNodes = true;
				for (const each of found) followed.set(each.uuid, follow(each));
				const isFailingOver = wasFailingOver || followers.mayBeFailingOver(question.path);
				const isLast = only !== undefined || !isFailingOver || clock.now() >= deadlineMs;
				if (isLast || isCancelled || signal.aborted) break;
				await sleep(clock, POLL_MS);
			}
			await Promise.all(followed.values());
		};
		const followMembers = async (areOff: boolean): Promise<unknown> =>
			Promise.all(
				nodes
					.filter(({isOff = false}) => isOff === areOff)
					.map(describeMember)
					.map(follow),
			);
		const followOthers = async (): Promise<void> => {
			const grace = nodes.some(({isOff}) => isOff === true) ? sleep(clock, POLL_MS) : undefined;
			await Promise.all([followFollowers(), followMembers(false), grace]);
			othersEnded.resolve(undefined);
		};
		await Promise.race([cancelled, Promise.all([followOthers(), followMembers(true)])]);
		return {text: ''};
	},
});
