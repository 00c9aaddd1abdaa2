/**
 * Keeps the count of pending heals. Each count costs a process, and a write under way counts as pending for a moment. So heals are counted
 * right after an event until two counts in a row find nothing, and rarely otherwise. Counting locks each pending entry, as healing does,
 * and holds the healing up.
 */
import {type ServerSet} from '../membership/server-set.ts';
import {type Heals} from './ports.ts';

/** Interval while something is pending. The self-heal daemon sweeps as often. */
const BUSY_INTERVAL_MS = 1000;
/** The rest between two counts that find nothing: there is no healing to hold up. */
const CONFIRMING_MS = 250;
/** Interval while nothing has happened. */
const QUIET_INTERVAL_MS = 30_000;
/** Counting takes at most one part in this many of the time. */
const COUNTING_SHARE = 4;
/** The longest rest between two counts while something is pending. */
const LONGEST_REST_MS = 5000;
/** How long an entry may count as pending that needs no heal: a write under way, or what a retired server was blamed for. */
const PASSING_MS = 10_000;
/** Consecutive counts that must agree before the answer changes between "nothing" and "something" without an event. */
const AGREEING_COUNTS = 2;

/**
 * How long to rest after a count.
 * @param tookMs how long the count took
 * @param clean whether it has found nothing
 */
export const restAfterCount = (tookMs: number, clean: boolean): number =>
	clean
		? CONFIRMING_MS
		: Math.max(BUSY_INTERVAL_MS, Math.min(LONGEST_REST_MS, tookMs * (COUNTING_SHARE - 1)));

/**
 * Mends faults that no server is blamed for.
 * @returns how many
 */
export type Mend = (set: ServerSet) => Promise<number>;

export const NO_HEALS: Heals = {pending: 0, splitBrain: 0, unreachable: 0};

/** Whether nothing is pending, and all servers have been asked. */
export const isClean = ({pending, splitBrain, unreachable}: Heals): boolean =>
	pending === 0 && splitBrain === 0 && unreachable === 0;

export class HealCounter {
	/** The last count that began after the last disturbance. */
	#last: Heals | undefined;
	/** When the count of `#last` began. */
	#lastBeganAtMs = 0;
	#nextAtMs = 0;
	/** The rest after the last count while a server is away. */
	#awayRestMs = 0;
	#zeros = 0;
	#nonZeros = 0;
	#running = false;
	#disturbances = 0;
	/** The result that readers see: undefined until it is known. */
	#settled: Heals | undefined;
	readonly #mend: Mend;

	constructor(mend: Mend = async () => Promise.resolve(0)) {
		this.#mend = mend;
	}

	/**
	 * Forgets the counts, and drops the one under way: a server went down or came up, or another set is in use. Readers see pending entries
	 * until there is a new result.
	 */
	disturb(): void {
		this.#disturbances++;
		this.#last = undefined;
		this.#zeros = 0;
		this.#nonZeros = AGREEING_COUNTS;
		this.#nextAtMs = 0;
		this.#awayRestMs = 0;
		if (this.#settled !== undefined && this.#settled.pending === 0) this.#settled = undefined;
	}

	/** Takes over what another hekafsd of this node has counted just now. */
	know(heals: Heals): void {
		this.#settled = heals;
	}

	/** Takes the config servers' word that nothing is pending, in place of two counts. */
	believeClean(nowMs: number): void {
		this.#settled = NO_HEALS;
		this.#zeros = AGREEING_COUNTS;
		this.#nonZeros = 0;
		this.#nextAtMs = nowMs + QUIET_INTERVAL_MS;
	}

	/** Counts soon, because of a sign of pending heals; the last result holds until then. */
	hasten(): void {
		this.#nextAtMs = 0;
	}

	/** Undefined while it is not known. */
	get heals(): Heals | undefined {
		return this.#settled;
	}

	/**
	 * Whether the result can be relied on. Pending entries are believed only from a count that began after they had time to pass: on a
	 * busy machine the last count may be many seconds old.
	 * @param sinceMs when the caller began to wait
	 */
	isKnown(sinceMs: number): boolean {
		const heals = this.#settled;
		if (heals === undefined) return false;
		if (isClean(heals)) return true;
		if (heals !== this.#last) return false;
		return heals.splitBrain > 0 || heals.unreachable > 0 || this.#lastBeganAtMs - sinceMs >= PASSING_MS;
	}

	/** Whether nothing was pending, and nothing has happened since: the next count is only a routine one. */
	get isAtRest(): boolean {
		return this.#nextAtMs > 0 && this.#zeros > 0 && this.#settled !== undefined && isClean(this.#settled);
	}

	/**
	 * Counts when it is time to; never rejects.
	 * @returns whether the result has changed
	 */
	async turn(now: () => number, set: ServerSet, count: (set: ServerSet) => Promise<Heals>): Promise<boolean> {
		const startMs = now();
		if (this.#running || startMs < this.#nextAtMs) return false;
		this.#running = true;
		const disturbances = this.#disturbances;
		try {
			const counted = await count(set);
			const heals = isClean(counted) ? {...counted, pending: await this.#mend(set)} : counted;
			return disturbances === this.#disturbances && this.#take(heals, now(), now() - startMs);
		} catch {
			// "Unknown" is a result, too: it keeps `healthy` away.
			this.#nextAtMs = now() + BUSY_INTERVAL_MS;
			const known = this.#settled !== undefined;
			this.#settled = undefined;
			return known;
		} finally {
			this.#running = false;
		}
	}

	/** Whether a server merely failed to answer in time, as on a busy machine. A server that went down would have called `disturb`. */
	#isOnlyLate({pending, splitBrain}: Heals): boolean {
		return pending === 0 && splitBrain === 0 && this.#settled !== undefined && isClean(this.#settled);
	}

	#take(heals: Heals, nowMs: number, tookMs: number): boolean {
		const clean = isClean(heals);
		this.#zeros = clean ? this.#zeros + 1 : 0;
		this.#nonZeros = clean ? 0 : this.#nonZeros + 1;
		this.#last = heals;
		this.#lastBeganAtMs = nowMs - tookMs;
		const settle = clean
			? this.#zeros >= AGREEING_COUNTS || this.#settled?.pending === 0
			: this.#nonZeros >= AGREEING_COUNTS && !this.#isOnlyLate(heals);
		// An absent server can't be healed before it returns, and its return starts a new count.
		const restMs = restAfterCount(tookMs, clean);
		this.#awayRestMs =
			heals.unreachable > 0 ? Math.min(QUIET_INTERVAL_MS, Math.max(restMs, 2 * this.#awayRestMs)) : 0;
		this.#nextAtMs = nowMs + (clean && settle ? QUIET_INTERVAL_MS : Math.max(restMs, this.#awayRestMs));
		if (!settle) return false;
		const changed =
			this.#settled?.pending !== this.#last.pending ||
			this.#settled.splitBrain !== this.#last.splitBrain ||
			this.#settled.unreachable !== this.#last.unreachable;
		this.#settled = this.#last;
		return changed;
	}
}
