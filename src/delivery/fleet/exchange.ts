/** Keeps the members' copies of the roster equal. An idle cluster compares one digest per member and minute. */
import {type NodeUuid} from '../../membership/ids.ts';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type Clock} from '../../system/util/wait.ts';
import {askMember, type DeliveryBody, type DeliveryClient, type DeliveryReply} from '../rollout/endpoints.ts';
import {type ListedFollower} from '../rollout/protocol.ts';
import {type Roster} from './roster.ts';

const COMPARE_MS = 2 * times.fallbackMs;

export interface RosterExchangeOptions {
	readonly roster: Roster;
	readonly clock: Clock;
	readonly client: DeliveryClient;
	/** Returns the other members that are not known to be down. */
	readonly listPeers: () => readonly NodeUuid[];
	/** Receives the followers of a member of 0.6.0, which has no roster. */
	readonly observe: (member: NodeUuid, followers: readonly ListedFollower[]) => void;
}

export class RosterExchange {
	/** The members that the last request has not reached. */
	readonly silent = new Set<NodeUuid>();
	readonly #options: RosterExchangeOptions;
	/** When each member's copy was last compared. It has had every change since, unless it was restarted. */
	readonly #comparedMs = new Map<NodeUuid, number>();

	constructor(options: RosterExchangeOptions) {
		this.#options = options;
	}

	/** Handles `/v1/peer/roster`. @param update Brings this member's own entries up to date. */
	async respond(
		{from, entries, digest}: DeliveryBody<'/v1/peer/roster'> & {readonly from: NodeUuid},
		update: () => Promise<void>,
	): Promise<DeliveryReply<'/v1/peer/roster'>> {
		const {roster} = this.#options;
		this.silent.delete(from);
		roster.merge(entries, Date.now());
		if (digest === undefined) return {};
		await update();
		const own = roster.digest;
		return own === digest ? {} : {entries: roster.all, digest: own};
	}

	/** Sends this member's changes to the others, and compares copies with those that may have missed some. */
	async run(comparesAll = false): Promise<void> {
		const {roster, clock, listPeers} = this.#options;
		const [peers, entries] = [listPeers(), roster.takeUnsent()];
		for (const peer of this.#comparedMs.keys()) if (!peers.includes(peer)) this.#comparedMs.delete(peer);
		const [oldest] = [...this.#comparedMs].sort((a, b) => a[1] - b[1]);
		if (oldest !== undefined && clock.now() - Math.max(...this.#comparedMs.values()) >= COMPARE_MS)
			this.#comparedMs.delete(oldest[0]);
		await Promise.all(
			peers.map(async peer => this.#send(peer, entries, comparesAll || !this.#comparedMs.has(peer))),
		);
	}

	async #send(
		peer: NodeUuid,
		entries: DeliveryBody<'/v1/peer/roster'>['entries'],
		compares: boolean,
	): Promise<void> {
		const {roster, clock, client, observe} = this.#options;
		const send = async (body: DeliveryBody<'/v1/peer/roster'>) =>
			client.sendOnce(peer, '/v1/peer/roster', body, times.turnRequestMs);
		if (entries.length === 0 && !compares) return;
		try {
			const reply = await send({entries, digest: compares ? roster.digest : undefined});
			this.silent.delete(peer);
			roster.merge(reply.entries ?? [], Date.now());
			if (reply.digest !== undefined && reply.digest !== roster.digest) await send({entries: roster.all});
			if (compares) this.#comparedMs.set(peer, clock.now());
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
			this.#comparedMs.delete(peer);
			const isReachable = getErrorCode(error) !== 'HEKAFS_PEER_UNREACHABLE';
			const reply = isReachable ? await askMember(client, peer, '/v1/peer/followers', {}) : undefined;
			if (reply === undefined) this.silent.add(peer);
			else {
				this.silent.delete(peer);
				observe(peer, reply.followers);
			}
		}
	}
}
