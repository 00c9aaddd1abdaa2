/** Serves followers, and makes those of all members known to deployments, rollouts, `status` and `purge`. */
import {randomUUID} from 'node:crypto';
import {type FollowerQuestion, type ListedFollower} from '../rollout/protocol.ts';
import {type RelayedTurns} from '../rollout/hook-turn.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type JournalRecord} from '../../store/journal/format.ts';
import {times} from '../../system/times.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {type Task, TaskEvent} from '../../system/util/tasks.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {identifyFollower} from './protocol.ts';
import {
	askMember,
	type DeliveryBody,
	type DeliveryReply,
	type FollowerRequest,
} from '../rollout/endpoints.ts';
import {type FollowerContext, FollowerHub, type FollowerHubOptions} from './follower-hub.ts';
import {delayReply} from '../rollout/long-poll.ts';
import {TurnRelay, type TurnRelayOptions} from '../rollout/turn-relay.ts';
import {computeHookScope, intersectPaths} from '../rollout/turn-table.ts';

export interface FollowerServiceOptions extends FollowerHubOptions, Omit<TurnRelayOptions, 'listGrants'> {
	/** Returns the expired grants that are not revoked, whose followers keep their files. */
	readonly listExpiredGrants: FollowerHubOptions['listGrants'];
	/** Returns the time since the last response of each member that is down. */
	readonly listSilencesMs: () => readonly number[];
	/** See `Journal.pollFast`. */
	readonly pollJournals: () => Promise<unknown>;
}

/** The followers of the cluster. Without a grant, it sends no request. */
export class FollowerService {
	readonly hub: FollowerHub;
	readonly turns: TurnRelay;
	readonly #options: FollowerServiceOptions;
	readonly #notices: Task;
	/** When each member last said that it has no followers. */
	readonly #idlePeers = new Map<NodeUuid, number>();
	/** The first and the last failure of each member that has not listed its followers since. */
	readonly #silentPeers = new Map<NodeUuid, {readonly firstMs: number; readonly lastMs: number}>();
	/** For each delayed reply, the followers whose complete answers it awaits. */
	readonly #awaited = new Set<Set<NodeUuid>>();
	readonly #answered = new TaskEvent();

	constructor(options: FollowerServiceOptions) {
		const {tasks} = (this.#options = options);
		this.hub = new FollowerHub(options);
		this.turns = new TurnRelay(options, id => this.hub.sendHeartbeat(id));
		this.#notices = tasks.run('tell the members with followers of changes', {atLeastEveryMs: Infinity}, () =>
			this.#notifyPeers(),
		);
	}

	/** The endpoints for followers. */
	readonly handlers = {
		'/v1/grant/follow': (
			request: FollowerRequest<'follow'>,
			context: FollowerContext,
		): AsyncGenerator<Buffer> => this.hub.stream(request, context),
		'/v1/grant/report': (request: FollowerRequest<'report'>, context: FollowerContext): object => {
			this.hub.addReport(request, context);
			if (request.answers.some(({answer}) => answer.isComplete)) {
				const id = identifyFollower(context.grant.id, context.machine, request.instance);
				for (const awaited of this.#awaited) awaited.delete(id);
				this.#answered.emit();
			}
			return {};
		},
		'/v1/grant/turn': async (
			{instance, patterns, parallel, ...turn}: FollowerRequest<'turn'>,
			{grant, machine}: FollowerContext,
		): Promise<RelayedTurns> => {
			const node = identifyFollower(grant.id, machine, instance);
			const record = {
				...turn,
				node,
				grant: grant.id,
				readable: grant.read,
				scope: computeHookScope(patterns, grant.read),
			};
			return this.turns.addFollowerTurn(record, parallel);
		},
	};

	/** Call with the records of all nodes. Other members poll the journals only every second, so they are told. */
	onRecords(records: readonly JournalRecord[], areLocal: boolean): void {
		const grants = this.#options.listGrants();
		if (grants.length === 0) return;
		this.hub.addRecords(records);
		if (!areLocal) return;
		const paths = records.flatMap(({path, to}) =>
			[path, to].flatMap(name => (name === null ? [] : [toBytePath(name)])),
		);
		if (grants.some(({read}) => intersectPaths(paths, read).length > 0)) this.#notices.wake();
	}

	/** Handles `/v1/peer/granted-change`. */
	readJournals(): DeliveryReply<'/v1/peer/granted-change'> {
		if (this.hub.hasFeeds) void this.#options.pollJournals();
		return {hasFollowers: this.hub.hasFeeds};
	}

	/** Handles `/v1/peer/followers`. */
	async listOwn({
		question,
		mayWait,
	}: DeliveryBody<'/v1/peer/followers'>): Promise<DeliveryReply<'/v1/peer/followers'>> {
		const followers = await this.hub.list(question);
		const isBusy = ({answer, goneMs, problem}: ListedFollower): boolean =>
			answer?.isComplete !== true && goneMs === null && problem === null;
		const awaited = new Set(followers.filter(isBusy).map(({id}) => id));
		if (mayWait !== true || awaited.size === 0) return {followers};
		this.#awaited.add(awaited);
		await delayReply(this.#options.tasks.clock, this.#answered, () => awaited.size === 0);
		this.#awaited.delete(awaited);
		return {followers: await this.hub.list(question)};
	}

	/** Handles `/v1/peer/follower-turns`. */
	exchangeTurns({
		records,
	}: DeliveryBody<'/v1/peer/follower-turns'>): DeliveryReply<'/v1/peer/follower-turns'> {
		return this.turns.exchange({records});
	}

	/** See `KnownFollowers.list`. A follower that has changed its member is listed once. */
	readonly list = async (
		question?: FollowerQuestion,
		mayWait?: boolean,
	): Promise<readonly ListedFollower[]> => {
		const valid = new Set(this.#options.listGrants().map(({id}) => id));
		if (valid.size === 0) return [];
		const [own, others] = await Promise.all([
			this.listOwn({question, mayWait}),
			Promise.all(this.#options.listPeers().map(async peer => this.#listOfPeer(peer, {question, mayWait}))),
		]);
		const all = [...own.followers, ...others.flat()].filter(({grant}) => valid.has(grant));
		const rank = ({goneMs, answer}: ListedFollower): number => goneMs ?? (answer === undefined ? -1 : -2);
		return [...new Map(all.sort((a, b) => rank(b) - rank(a)).map(each => [each.id, each])).values()];
	};

	/** See `KnownFollowers.hasExpired`. */
	readonly hasExpired = (id: string): boolean =>
		this.#options.listExpiredGrants().some(grant => grant.id === id);

	/** See `KnownFollowers.mayBeFailingOver`. */
	readonly mayBeFailingOver = (path: BytePath): boolean => {
		const {listSilencesMs, listGrants, tasks} = this.#options;
		const unansweredMs = [...this.#silentPeers.values()].map(({firstMs}) => tasks.clock.now() - firstMs);
		return (
			[...listSilencesMs(), ...unansweredMs].some(ms => ms < times.followerFailoverMs) &&
			listGrants().some(({read}) => intersectPaths([path], read).length > 0)
		);
	};

	/** Waits until the followers have only the present files at a path. Returns those that may have others. */
	async listUnpurged(path: BytePath): Promise<readonly string[]> {
		const {listGrants, listExpiredGrants, tasks} = this.#options;
		const question = {id: randomUUID(), kind: 'files', path} as const;
		let followers: readonly ListedFollower[] = [];
		const haveAnswered = async (): Promise<boolean> => {
			const wasComplete = !this.mayBeFailingOver(path);
			followers = await this.list(question);
			const isComplete = wasComplete && !this.mayBeFailingOver(path);
			return (
				isComplete && followers.every(({answer, goneMs, problem}) => (answer ?? goneMs ?? problem) !== null)
			);
		};
		// The first request can reveal that a member has failed.
		await this.list(question);
		await pollUntil(haveAnswered, {
			intervalMs: times.turnPollMs,
			timeoutMs: times.turnLostMs + (this.mayBeFailingOver(path) ? times.followerFailoverMs : 0),
			clock: tasks.clock,
		});
		const unseen = listGrants().filter(
			({id, read}) => intersectPaths([path], read).length > 0 && !followers.some(({grant}) => grant === id),
		);
		return [
			...followers.flatMap(({name, answer}) => (answer === undefined ? [`the follower ${name}`] : [])),
			...unseen.map(({name}) => `the holders of the grant ${name}, which has no connected follower`),
			...listExpiredGrants()
				.filter(({read}) => intersectPaths([path], read).length > 0)
				.map(({name}) => `the holders of the expired grant ${name}`),
		];
	}

	/** A member fails some seconds before it counts as down, so a request without a reply starts its followers' failover. */
	async #listOfPeer(
		peer: NodeUuid,
		request: DeliveryBody<'/v1/peer/followers'>,
	): Promise<readonly ListedFollower[]> {
		const reply = await askMember(this.#options.client, peer, '/v1/peer/followers', request);
		const [lastMs, before] = [this.#options.tasks.clock.now(), this.#silentPeers.get(peer)];
		const isSameFailure = before !== undefined && lastMs - before.lastMs < times.followerFailoverMs;
		if (reply === undefined)
			this.#silentPeers.set(peer, {firstMs: isSameFailure ? before.firstMs : lastMs, lastMs});
		else this.#silentPeers.delete(peer);
		return reply?.followers ?? [];
	}

	#notifyPeers(): void {
		const {listPeers, tasks} = this.#options;
		for (const peer of listPeers()) {
			if (tasks.clock.now() - (this.#idlePeers.get(peer) ?? -Infinity) < times.tickMs) continue;
			void askMember(this.#options.client, peer, '/v1/peer/granted-change', {}).then(
				reply => reply?.hasFollowers === true || this.#idlePeers.set(peer, tasks.clock.now()),
			);
		}
	}
}
