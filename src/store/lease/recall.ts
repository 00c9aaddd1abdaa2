/**
 * Ends the wait after a new version of the tree as soon as no node relies on an earlier check (ADR-0017).
 *
 * A recall is sent after the version has been set. Its receiver stops using every check that began before the recall,
 * including those under way, so its later requests find the new version. It cannot take back what its kernel caches,
 * and replies for how long that lasts. The wait is shortened only if the list of members is proved complete and all have
 * replied. Otherwise it lasts as long as any check is valid, so a lost, late or repeated recall costs only time.
 */
import createDebug from 'debug';
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type Clock, sleep, withTimeout} from '../../system/util/wait.ts';
import {type KeyedMembers} from '../members.ts';
import {BARRIER_CHECK_MS, LEASE_MARGIN_MS, LEASE_MS} from './protocol.ts';
import {type LeaseTable} from './table.ts';

const debug = createDebug('hekafs:lease');

/** The CPU time that a recall may cost its sender, with a TLS handshake. It limits how many members are asked. */
export const RECALL_COST_MS = 4;
/** Exceeds the wait, so that a slow handshake still leaves a connection for the next recall. */
const TIMEOUT_MS = times.tickMs;
/** No member is asked for this long after one has failed to reply, as version 0.6.0 always does. */
export const RECALL_BACKOFF_MS = times.idleProbeMs;

/** The reason for a new version. */
export type RecallCause =
	/** An announcement of single scopes. Their changes pass through this node's kernel, which updates its own cache. */
	| 'scopes'
	/** An unannounced change, or an announcement of the whole tree: a move can give a cached file to another writer. */
	| 'tree'
	| 'barrier';

export interface RecallRequest {
	/** Whether the checks for barriers are recalled too. */
	readonly isBarrier: boolean;
}

export interface RecallReply {
	/** From `KeyedMembers.getDigest`. */
	readonly digest: string;
	/** For how long the node still depends on its earlier leases. */
	readonly remainingMs: number;
}

/** Dependencies of `LeaseRecall`. */
export interface LeaseRecallOptions {
	readonly clock: Clock;
	readonly members: KeyedMembers;
	/** Returns undefined until the overlay is mounted. */
	readonly getTable: () => LeaseTable | undefined;
	/**
	 * Calls `handle` on another node.
	 * @throws HekafsError
	 */
	readonly send: (node: NodeUuid, request: RecallRequest, timeoutMs: number) => Promise<RecallReply>;
}

/** Sends and serves the requests of `/v1/peer/recall`. */
export class LeaseRecall {
	readonly #options: LeaseRecallOptions;
	/** After a reload or a takeover, the kernel still caches under the leases of the previous process. */
	readonly #inheritedUntilMs: number;
	#backoffUntilMs = -Infinity;

	constructor(options: LeaseRecallOptions) {
		this.#options = options;
		this.#inheritedUntilMs = options.clock.now() + LEASE_MS;
	}

	/** Serves the recall of another node. */
	handle({isBarrier}: RecallRequest): RecallReply {
		const remainingMs = this.#recallOwn(isBarrier ? 'barrier' : 'tree');
		return {digest: this.#options.members.getDigest(), remainingMs};
	}

	/** Resolves when no node relies on a check from before this call. Call after the new version has been set. */
	async wait(cause: RecallCause): Promise<void> {
		const {clock} = this.#options;
		const fullMs = cause === 'barrier' ? BARRIER_CHECK_MS + LEASE_MARGIN_MS : LEASE_MS;
		const startMs = clock.now();
		const ownEndMs = this.#recallOwn(cause) + clock.now();
		const othersEndMs = await withTimeout(this.#recallOthers(cause, fullMs), fullMs, () => Infinity, clock);
		const endMs = Math.min(startMs + fullMs, Math.max(ownEndMs, othersEndMs));
		// A timer can fire slightly early.
		while (clock.now() < endMs) await sleep(clock, Math.ceil(endMs - clock.now()));
		debug('waited %d ms after a new version (%s)', Math.round(clock.now() - startMs), cause);
	}

	/** Returns `RecallReply.remainingMs`. */
	#recallOwn(cause: RecallCause): number {
		const {clock, getTable} = this.#options;
		const table = getTable();
		if (cause === 'barrier') table?.barriers.recall(table.now());
		const {cachedMs = 0, openingMs = 0} = table?.recall() ?? {};
		return Math.max(0, this.#inheritedUntilMs - clock.now(), openingMs, cause === 'scopes' ? 0 : cachedMs);
	}

	/** Returns when the last lease of another node ends; Infinity if that is unknown. */
	async #recallOthers(cause: RecallCause, fullMs: number): Promise<number> {
		const {clock, members, send} = this.#options;
		const [others, digest] = [members.listOthers(), members.getDigest()];
		if (
			others.length * RECALL_COST_MS > fullMs ||
			clock.now() < this.#backoffUntilMs ||
			others.some(node => members.isDown(node))
		)
			return Infinity;
		const recall = async (node: NodeUuid): Promise<number> => {
			try {
				const reply = await send(node, {isBarrier: cause === 'barrier'}, TIMEOUT_MS);
				return reply.digest === digest ? clock.now() + reply.remainingMs : Infinity;
			} catch (error) {
				if (!(error instanceof HekafsError)) throw error;
				debug('recall on %s: %s', node, error.message);
				this.#backoffUntilMs = clock.now() + RECALL_BACKOFF_MS;
				return Infinity;
			}
		};
		return Math.max(...(await Promise.all(others.map(recall))));
	}
}
