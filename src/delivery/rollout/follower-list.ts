/** Lists the followers of all members, for deployments, `status` and `purge`. Without a grant, it sends no request. */
import {randomUUID} from 'node:crypto';
import {type NodeUuid} from '../../membership/ids.ts';
import {times} from '../../system/times.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {TaskEvent} from '../../system/util/tasks.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {askMember, type DeliveryBody, type DeliveryReply} from './endpoints.ts';
import {type KnownFollowers} from './hook-reports.ts';
import {delayReply} from './long-poll.ts';
import {type FollowerQuestion, type ListedFollower} from './protocol.ts';
import {type TurnRelayOptions} from './turn-relay.ts';
import {intersectPaths} from './turn-table.ts';

type ListGrants = () => ReadonlyArray<{
	readonly id: string;
	readonly name: string;
	readonly read: readonly BytePath[];
}>;

export interface FollowerListOptions extends Pick<TurnRelayOptions, 'tasks' | 'client' | 'listPeers'> {
	/** Returns the grants that are neither revoked nor expired. */
	readonly listGrants: ListGrants;
	/** Returns the expired grants that are not revoked, whose followers keep their files. */
	readonly listExpiredGrants: ListGrants;
	/** Returns the time since the last response of each member that is down. */
	readonly listSilencesMs: () => readonly number[];
}

export class FollowerList implements KnownFollowers {
	readonly #options: FollowerListOptions;
	readonly #listConnected: KnownFollowers['list'];
	/** The first and the last failure of each member that has not listed its followers since. */
	readonly #silentPeers = new Map<NodeUuid, {readonly firstMs: number; readonly lastMs: number}>();
	/** For each delayed reply, the followers whose complete answers it awaits. */
	readonly #awaited = new Set<Set<NodeUuid>>();
	readonly #answered = new TaskEvent();

	/** @param listConnected Lists this member's followers; see `FollowerHub.list`. */
	constructor(options: FollowerListOptions, listConnected: KnownFollowers['list']) {
		this.#options = options;
		this.#listConnected = listConnected;
	}

	/** Call when a follower of this member has sent a complete answer. */
	noteAnswer(id: NodeUuid): void {
		for (const awaited of this.#awaited) awaited.delete(id);
		this.#answered.emit();
	}

	/** Handles `/v1/peer/followers`. */
	async listOwn({
		question,
		mayWait,
	}: DeliveryBody<'/v1/peer/followers'>): Promise<DeliveryReply<'/v1/peer/followers'>> {
		const followers = await this.#listConnected(question);
		const isBusy = ({answer, goneMs, problem}: ListedFollower): boolean =>
			answer?.isComplete !== true && goneMs === null && problem === null;
		const awaited = new Set(followers.filter(isBusy).map(({id}) => id));
		if (mayWait !== true || awaited.size === 0) return {followers};
		this.#awaited.add(awaited);
		await delayReply(this.#options.tasks.clock, this.#answered, () => awaited.size === 0);
		this.#awaited.delete(awaited);
		return {followers: await this.#listConnected(question)};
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

	/**
	 * Waits until the followers have only the present files at a path. Returns those that may have others.
	 * @param listAbsent Returns the names of the followers that no member may list any longer.
	 */
	async listUnpurged(
		path: BytePath,
		listAbsent: () => readonly string[] = () => [],
	): Promise<readonly string[]> {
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
		const silent = followers.flatMap(({name, answer}) => (answer === undefined ? [name] : []));
		return [
			...[...new Set([...silent, ...listAbsent()])].map(name => `the follower ${name}`),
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
}
