/** Serves followers, and makes those of all members known to deployments, rollouts, `status` and `purge`. */
import {randomUUID} from 'node:crypto';
import {type FollowerQuestion, type ListedFollower, type TurnRecord} from '../rollout/protocol.ts';
import {type HookService} from '../hooks/hook-service.ts';
import {type RelayedTurns, type TurnPeers} from '../rollout/hook-turn.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError, DisclosedError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {pollUntil, sleep} from '../../system/util/wait.ts';
import {identifyFollower} from './protocol.ts';
import {
	type DeliveryBody,
	type DeliveryClient,
	type DeliveryPath,
	type DeliveryReply,
	type FollowerRequest,
} from '../rollout/endpoints.ts';
import {type FollowerContext, FollowerHub, type FollowerHubOptions} from './follower-hub.ts';
import {computeHookScope, intersectPaths, TurnTable} from '../rollout/turn-table.ts';

/** The states of followers that arrive within this time share one request to each member. */
const TURN_BATCH_MS = 10;
const TURN_BATCH_MAX = 500;

export interface FollowerServiceOptions extends FollowerHubOptions {
	/** Returns the expired grants that are not revoked, whose followers keep their files. */
	readonly listExpiredGrants: FollowerHubOptions['listGrants'];
	/** Lists the other members that may be up. */
	readonly listPeers: () => readonly NodeUuid[];
	/** Returns the time since the last response of each member that is down. */
	readonly listSilencesMs: () => readonly number[];
	readonly client: DeliveryClient;
	readonly hooks: Pick<HookService, 'all' | 'getTurn'>;
}

/** The followers of the cluster. Without a grant, it sends no request. */
export class FollowerService {
	readonly hub: FollowerHub;
	readonly #options: FollowerServiceOptions;
	readonly #turns: TurnTable;
	/** The first and the last failure of each member that has not listed its followers since. */
	readonly #silentPeers = new Map<NodeUuid, {readonly firstMs: number; readonly lastMs: number}>();
	#batch: {readonly records: TurnRecord[]; readonly sent: Promise<void>} | undefined;

	constructor(options: FollowerServiceOptions) {
		const {tasks, listGrants} = (this.#options = options);
		const isValid = (id: string): boolean => listGrants().some(grant => grant.id === id);
		this.hub = new FollowerHub(options);
		this.#turns = new TurnTable(tasks.clock.now, isValid);
	}

	/** The endpoints for followers. */
	readonly handlers = {
		'/v1/grant/follow': (
			request: FollowerRequest<'follow'>,
			context: FollowerContext,
		): AsyncGenerator<Buffer> => this.hub.stream(request, context),
		'/v1/grant/report': (request: FollowerRequest<'report'>, context: FollowerContext): object => {
			this.hub.addReport(request, context);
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
			if (this.#options.source.getMount() === undefined)
				throw new DisclosedError('HEKAFS_MOUNT_LOST', 'the member has no quorum');
			if (!this.#turns.add(record)) throw new DisclosedError('HEKAFS_BUSY', 'the grant has too many hooks');
			await this.#replicateTurn(record);
			return this.#turns.find(record, parallel);
		},
	};

	/** Handles `/v1/peer/followers`. */
	async listOwn({
		question,
	}: DeliveryBody<'/v1/peer/followers'>): Promise<DeliveryReply<'/v1/peer/followers'>> {
		return {followers: await this.hub.list(question)};
	}

	/** Handles `/v1/peer/follower-turns`. */
	exchangeTurns({
		records,
	}: DeliveryBody<'/v1/peer/follower-turns'>): DeliveryReply<'/v1/peer/follower-turns'> {
		const {self, hooks} = this.#options;
		for (const record of records) this.#turns.add(record);
		const own = [...new Set(records.map(({hook}) => hook))].flatMap(hook => {
			const state = hooks.getTurn({from: self, hook});
			const {patterns, turn} = hooks.all.find(({name}) => name === hook) ?? {};
			if (state === null || patterns === undefined) return [];
			return [
				{
					...this.#describeOwn(hook, patterns),
					changes: turn?.changes,
					state: {...state, lost: undefined},
					sequence: Date.now(),
				},
			];
		});
		return {records: own};
	}

	/** The followers' part in the rollouts of this member's hooks. */
	readonly relay: NonNullable<TurnPeers['relay']> = async (hook, state, {patterns, parallel, changes}) =>
		Promise.resolve<RelayedTurns>(
			this.#turns.find({...this.#describeOwn(hook, patterns), changes, state}, parallel),
		);

	/** See `KnownFollowers.list`. A follower that has changed its member is listed once. */
	readonly list = async (question?: FollowerQuestion): Promise<readonly ListedFollower[]> => {
		const valid = new Set(this.#options.listGrants().map(({id}) => id));
		if (valid.size === 0) return [];
		const [own, others] = await Promise.all([
			this.hub.list(question),
			Promise.all(this.#options.listPeers().map(async peer => this.#listOfPeer(peer, question))),
		]);
		const all = [...own, ...others.flat()].filter(({grant}) => valid.has(grant));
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

	#describeOwn(hook: string, patterns: readonly string[]): Omit<TurnRecord, 'state' | 'sequence'> {
		return {node: this.#options.self, hook, readable: [''], scope: computeHookScope(patterns, [''])};
	}

	/** A member fails some seconds before it counts as down, so a request without a reply starts its followers' failover. */
	async #listOfPeer(
		peer: NodeUuid,
		question: FollowerQuestion | undefined,
	): Promise<readonly ListedFollower[]> {
		const reply = await this.#ask(peer, '/v1/peer/followers', {question});
		const [lastMs, before] = [this.#options.tasks.clock.now(), this.#silentPeers.get(peer)];
		const isSameFailure = before !== undefined && lastMs - before.lastMs < times.followerFailoverMs;
		if (reply === undefined)
			this.#silentPeers.set(peer, {firstMs: isSameFailure ? before.firstMs : lastMs, lastMs});
		else this.#silentPeers.delete(peer);
		return reply?.followers ?? [];
	}

	/** Resolves with undefined if the member is down or too old. */
	async #ask<P extends DeliveryPath>(
		peer: NodeUuid,
		path: P,
		body: DeliveryBody<P>,
	): Promise<DeliveryReply<P> | undefined> {
		return this.#options.client.sendOnce(peer, path, body, times.turnRequestMs).catch((error: unknown) => {
			if (error instanceof HekafsError) return undefined;
			throw error;
		});
	}

	async #askPeers<P extends DeliveryPath>(path: P, body: DeliveryBody<P>): Promise<Array<DeliveryReply<P>>> {
		const replies = await Promise.all(
			this.#options.listPeers().map(async peer => this.#ask(peer, path, body)),
		);
		return replies.filter(reply => reply !== undefined);
	}

	/** Stores a record on all members that respond, and their own states here. */
	async #replicateTurn(record: TurnRecord): Promise<void> {
		if (this.#batch === undefined || this.#batch.records.length >= TURN_BATCH_MAX) {
			const records: TurnRecord[] = [];
			const send = async (): Promise<void> => {
				await sleep(this.#options.tasks.clock, TURN_BATCH_MS);
				if (this.#batch?.records === records) this.#batch = undefined;
				const replies = await this.#askPeers('/v1/peer/follower-turns', {records});
				for (const reply of [...replies, this.exchangeTurns({records})])
					for (const own of reply.records) this.#turns.add(own);
			};
			this.#batch = {records, sent: send()};
		}
		this.#batch.records.push(record);
		return this.#batch.sent;
	}
}
