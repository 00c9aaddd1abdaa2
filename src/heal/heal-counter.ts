/**
 * Maintains the count of pending heals. A count costs a process and slows healing, because it locks each pending
 * entry. A write in progress also shows as pending for a moment. So heals are counted right after an event, until two
 * consecutive counts are zero, and rarely otherwise.
 *
 * One count of zero proves nothing. glfsheal lists an index and then examines the entries, and the heal of a directory
 * meanwhile replaces its entry by entries for its files.
 */
import {type ServerSet} from '../membership/server-set.ts';
import {type ControllerState} from './controller-state.ts';
import {localServerUuid} from './local-brick.ts';
import {type HealSummary} from './ports.ts';
import {describeErrorInline, HekafsError} from '../system/errors.ts';
import {getSystemCode} from '../system/posix/errno.ts';
import {times} from '../system/times.ts';

/** Minimum interval while heals are pending, unless they may have ended. */
const BUSY_INTERVAL_MS = 1000;
/** Interval between two counts of zero, when there is no healing to slow down. */
export const CONFIRMING_MS = 250;
/** Counting takes at most 1/N of the time. */
const COUNTING_SHARE = 4;
/** Maximum interval while heals are pending. */
const MAX_BUSY_INTERVAL_MS = 5000;
/** How long an entry that needs no heal can show as pending: a write in progress, or a pending counter for a retired server. */
const TRANSIENT_MS = 10_000;
/** Consecutive counts that must agree before the result flips between zero and non-zero without an event. */
const AGREEING_COUNTS = 2;

/**
 * Returns the delay in milliseconds before the next count.
 * @param tookMs Duration of the last count.
 * @param clean Whether the last count found nothing.
 */
export const delayAfterCount = (tookMs: number, clean: boolean): number =>
	clean
		? CONFIRMING_MS
		: Math.max(BUSY_INTERVAL_MS, Math.min(MAX_BUSY_INTERVAL_MS, tookMs * (COUNTING_SHARE - 1)));

/**
 * Repairs faults for which no server is blamed.
 * @returns The number of faults, which are reported as pending heals.
 */
export type UnblamedRepair = (set: ServerSet) => Promise<number>;

export const NO_HEALS: HealSummary = {pending: 0, splitBrain: 0, unreachable: 0};

/** Whether nothing is pending or in split brain, and all bricks were reachable. */
export const isClean = ({pending, splitBrain, unreachable}: HealSummary): boolean =>
	pending === 0 && splitBrain === 0 && unreachable === 0;

/** Quotes only the messages of src/heal/readiness.ts, since others may contain paths, and omits the peers that relayed them. */
const describeObstacle = (error: unknown): string =>
	error instanceof HekafsError && error.code === 'HEKAFS_BUSY'
		? error.message.split(': ').at(-1)!
		: `the last count failed with ${getSystemCode(error) ?? 'an internal error'}`;

/** Starts a task that emits `ControllerState.healMayHaveEnded` when the local brick's index of pending heals becomes empty. */
export const watchHealIndex = (node: ControllerState): void => {
	const {bricks, gate} = node.ports;
	const findUnhealedBrick = (): string | undefined =>
		gate.view().unhealed && !node.changing && localServerUuid(node) !== undefined
			? node.state?.brick?.directory
			: undefined;
	const atLeastEveryMs = (): number => (findUnhealedBrick() === undefined ? Infinity : times.busyTickMs / 2);
	let hadPending = false;
	node.tasks.run('watch the index of pending heals', {on: [node.gateChanged], atLeastEveryMs}, async () => {
		const directory = findUnhealedBrick();
		const hasPending = directory !== undefined && (await bricks.hasPendingHeals(directory));
		if (hadPending && !hasPending) node.healMayHaveEnded.emit();
		hadPending = hasPending;
	});
};

/** Schedules the counting of pending heals and debounces the results. */
export class HealCounter {
	/** The last count that began after the last invalidation. */
	#last: HealSummary | undefined;
	/** When that count began. */
	#lastBeganAtMs = 0;
	#nextAtMs = 0;
	/** The current backoff while a server is unreachable. */
	#backoffMs = 0;
	#zeros = 0;
	#nonZeros = 0;
	#running = false;
	#invalidations = 0;
	/** Whether the last count found heals pending on servers that are all reachable. */
	#isHealing = false;
	/** Whether the heal may have ended since the last count began. */
	#mayHaveEnded = false;
	/** The debounced result; undefined while unknown. */
	#result: HealSummary | undefined;
	#isOutdated = false;
	#lastLogged = '';
	#obstacle: string | undefined;
	readonly #repair: UnblamedRepair;
	readonly #log: (text: string) => void;

	constructor(
		repair: UnblamedRepair = async () => Promise.resolve(0),
		log: (text: string) => void = () => undefined,
	) {
		this.#repair = repair;
		this.#log = log;
	}

	/**
	 * Discards all counts, including a running one, because a server went down or came up or the server set changed. A non-zero
	 * result stays visible until there is a new one.
	 */
	invalidate(): void {
		this.#invalidations++;
		this.#obstacle = undefined;
		this.#isOutdated = true;
		this.#last = undefined;
		this.#zeros = 0;
		this.#nonZeros = AGREEING_COUNTS;
		this.#nextAtMs = 0;
		this.#backoffMs = 0;
		if (this.#result !== undefined && this.#result.pending === 0) this.#result = undefined;
	}

	/** Restores the result that the previous hekafsd obtained just before it exited. */
	restore(heals: HealSummary): void {
		this.#result = heals;
		this.#isOutdated = false;
	}

	/** Accepts the config servers' reports that nothing is pending, instead of counting twice. */
	assumeClean(nowMs: number): void {
		this.#result = NO_HEALS;
		this.#isOutdated = false;
		this.#zeros = AGREEING_COUNTS;
		this.#nonZeros = 0;
		this.#nextAtMs = nowMs + times.fallbackMs;
	}

	/** Makes the next count due now. The last result stays valid until then. */
	expedite(): void {
		this.#nextAtMs = 0;
	}

	/** Ends the pause after a count that found a heal in progress. That includes a running count, whose result may be outdated. */
	expectEnd(): void {
		this.#mayHaveEnded = true;
	}

	/** Whether a count of zero is waiting for the second one, which is due after `CONFIRMING_MS`. */
	get isConfirming(): boolean {
		return !this.#running && this.#zeros > 0 && this.#zeros < AGREEING_COUNTS && this.#result?.pending !== 0;
	}

	/** The debounced result; undefined while unknown. */
	get heals(): HealSummary | undefined {
		return this.#result;
	}

	/** Why the last count has failed, in words that name no file; undefined if it has not. */
	get obstacle(): string | undefined {
		return this.#obstacle;
	}

	/** Like `heals`, but undefined instead of a result that predates the last `invalidate`. */
	get current(): HealSummary | undefined {
		return this.#isOutdated ? undefined : this.#result;
	}

	/**
	 * Whether the result is reliable. Pending entries are trusted only from a count that began after transient ones had
	 * time to clear, since on a busy machine the last count may be many seconds old.
	 * @param sinceMs When the caller began to wait.
	 */
	isKnown(sinceMs: number): boolean {
		const heals = this.#result;
		if (heals === undefined) return false;
		if (isClean(heals)) return true;
		if (heals !== this.#last) return false;
		return heals.splitBrain > 0 || heals.unreachable > 0 || this.#lastBeganAtMs - sinceMs >= TRANSIENT_MS;
	}

	/** Whether nothing was pending and no event has occurred since, so that the next count is routine. */
	get isSteady(): boolean {
		return this.#nextAtMs > 0 && this.#zeros > 0 && this.#result !== undefined && isClean(this.#result);
	}

	/**
	 * Runs a count if one is due. Never rejects.
	 * @returns Whether the result changed.
	 */
	async countIfDue(
		now: () => number,
		set: ServerSet,
		count: (set: ServerSet) => Promise<HealSummary>,
	): Promise<boolean> {
		const startMs = now();
		const isDue = startMs >= this.#nextAtMs || (this.#isHealing && this.#mayHaveEnded);
		if (this.#running || !isDue) return false;
		this.#running = true;
		this.#isHealing = this.#mayHaveEnded = false;
		const invalidations = this.#invalidations;
		try {
			const counted = await count(set);
			// A clean result changes only after the full pause, which a write in progress does not outlast.
			this.#isHealing = counted.pending > 0 && counted.unreachable === 0 && this.#result?.pending !== 0;
			const heals = isClean(counted) ? {...counted, pending: await this.#repair(set)} : counted;
			this.#obstacle = undefined;
			return invalidations === this.#invalidations && this.#record(heals, now(), now() - startMs);
		} catch (error) {
			this.#logUnexpected(error);
			this.#obstacle = describeObstacle(error);
			// An unknown count must remove the `healthy` sentinel too.
			this.#nextAtMs = now() + BUSY_INTERVAL_MS;
			const known = this.#result !== undefined;
			this.#result = undefined;
			return known;
		} finally {
			this.#running = false;
		}
	}

	/** A HekafsError or a system error is routine while servers are down. Node.js' own codes begin with `ERR_`. */
	#logUnexpected(error: unknown): void {
		const text = `cannot count pending heals: ${describeErrorInline(error)}`;
		if (getSystemCode(error)?.startsWith('ERR_') === false || text === this.#lastLogged) return;
		this.#log(text);
		this.#lastLogged = text;
	}

	/**
	 * Whether a server merely timed out, as on a busy machine. A server that went down would have caused `invalidate`.
	 */
	#isMereTimeout({pending, splitBrain}: HealSummary): boolean {
		return pending === 0 && splitBrain === 0 && this.#result !== undefined && isClean(this.#result);
	}

	#record(heals: HealSummary, nowMs: number, tookMs: number): boolean {
		const clean = isClean(heals);
		// While a server is down, a write in progress would otherwise end all leases for a whole backoff.
		if (heals.unreachable > 0 && heals.pending > 0 && this.#last?.pending === 0)
			this.#nonZeros = this.#backoffMs = 0;
		this.#zeros = clean ? this.#zeros + 1 : 0;
		this.#nonZeros = clean ? 0 : this.#nonZeros + 1;
		this.#last = heals;
		this.#lastBeganAtMs = nowMs - tookMs;
		const isStable = clean
			? this.#zeros >= AGREEING_COUNTS || this.#result?.pending === 0
			: this.#nonZeros >= AGREEING_COUNTS && !this.#isMereTimeout(heals);
		// An unreachable server cannot be healed until it returns, and its return triggers a new count.
		const delayMs = delayAfterCount(tookMs, clean);
		this.#backoffMs =
			heals.unreachable > 0 ? Math.min(times.fallbackMs, Math.max(delayMs, 2 * this.#backoffMs)) : 0;
		this.#nextAtMs = nowMs + (clean && isStable ? times.fallbackMs : Math.max(delayMs, this.#backoffMs));
		if (!isStable) return false;
		const changed =
			this.#result?.pending !== this.#last.pending ||
			this.#result.splitBrain !== this.#last.splitBrain ||
			this.#result.unreachable !== this.#last.unreachable;
		this.#result = this.#last;
		this.#isOutdated = false;
		return changed;
	}
}
