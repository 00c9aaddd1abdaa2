/** Decides when the follower scans the mount. */

/** Debounce delay, since a client usually makes several changes in a row. */
const GATHER_MS = 20;
/**
 * Under continuous changes, the follower is active for at most 1/UPDATE_SHARE of the time, because it competes with
 * users for the servers. The pause is capped at COOLDOWN_MAX_MS: if quorum is lost, changes made during it are missing
 * from the mirror.
 */
const REST_SHARE = 10;
const REST_MAX_MS = 500;
/** Full scans take at most 1/SCAN_SHARE of the time, or 1/TOO_LARGE_SHARE if the tree exceeds the limit. */
const LOOK_SHARE = 10;
const TOO_LARGE_SHARE = 50;
/** All nodes scan the same bricks. Together their scans take at most CLUSTER_PARTS / nodes of the time. */
const CLUSTER_PARTS = 2;
/** Upper bound for the scan interval, regardless of tree size, cluster size and the speed of the last pass. */
const LOOK_REST_MAX_MS = 3_600_000;
const PASSES_KEPT = 3;
/** Delay after a failed scan. */
const RETRY_MS = 1000;
/**
 * Delay after a reported change could not be read. A mount that loses one of several servers may fail only briefly.
 */
const RETRY_TOLD_MS = 250;

export interface ClusterPace {
	/** Number of nodes in the cluster; 0 if unknown. */
	readonly nodes: number;
	/** The factor by which this node stretches the intervals of its background work. */
	readonly slowdown: number;
}

/** Returns when the cooldown ends for work that started at `startMs` and has just finished. */
const endOfRestMs = (startMs: number): number => {
	const now = performance.now();
	return now + Math.min(REST_MAX_MS, (now - startMs) * (REST_SHARE - 1));
};

/**
 * Rate-limits the follower, balancing the mirror's freshness against the load on users. Times are by
 * performance.now().
 */
export class ScanPace {
	readonly #lookEveryMs: number;
	/** The most recent full passes, oldest first. */
	#passes: ReadonlyArray<{readonly ms: number; readonly files: number}> = [];
	#restUntilMs = 0;
	/** The cooldown after a full scan delays only the next full scan, never a user's change. */
	#lookRestUntilMs = 0;
	#nextLookMs = 0;

	/** @param scanEveryMs Minimum interval between routine full scans. */
	constructor(lookEveryMs: number) {
		this.#lookEveryMs = lookEveryMs;
	}

	/** Duration of the last full pass. */
	get lookMs(): number {
		return this.#passes.at(-1)?.ms ?? 0;
	}

	/** When the next full scan is due. */
	get nextLookMs(): number {
		return this.#nextLookMs;
	}

	/** Whether a full scan is due now. */
	get isLookDue(): boolean {
		return performance.now() >= this.#nextLookMs;
	}

	/** Whether reported changes are currently being held back. */
	get isResting(): boolean {
		return performance.now() < this.#restUntilMs;
	}

	/** Returns when a change reported just now should be applied. */
	gatheredMs(): number {
		return Math.max(this.#restUntilMs, performance.now() + GATHER_MS);
	}

	/**
	 * Records the duration of a full pass.
	 * @param files Files in the mirror. Passes over fewer than half as many are discarded as unrepresentative.
	 */
	passed(ms: number, files: number): void {
		const comparable = this.#passes.filter(pass => 2 * pass.files >= files);
		this.#passes = [...comparable, {ms, files}].slice(-PASSES_KEPT);
	}

	/** Starts the cooldown after applying reported changes, in proportion to the time since `startMs`. */
	rest(startMs: number): void {
		this.#restUntilMs = endOfRestMs(startMs);
	}

	/** Postpones the next full scan to at least the minimum interval from now. */
	later(): void {
		this.#nextLookMs = Math.max(this.#nextLookMs, performance.now() + this.#lookEveryMs);
	}

	/** Makes a full scan due now. */
	atOnce(): void {
		this.#nextLookMs = 0;
	}

	/** Schedules the next full scan after a completed one. */
	looked({nodes, slowdown}: ClusterPace, startMs: number): void {
		this.#lookRestUntilMs = endOfRestMs(startMs);
		// Use the fastest pass: one that read a lot or waited for a server does not predict the next.
		const passMs = Math.min(...this.#passes.map(({ms}) => ms));
		const share = Math.max(LOOK_SHARE, nodes ** 2 / CLUSTER_PARTS);
		const restMs = Math.min(LOOK_REST_MAX_MS, Math.max(this.#lookEveryMs, passMs * share) * slowdown);
		this.#nextLookMs = performance.now() + restMs;
	}

	/**
	 * Backs off after the tree exceeded the limit. Every scan measures the tree, so it is not retried sooner than a
	 * successful one.
	 */
	tooLarge(startMs: number): void {
		const now = performance.now();
		this.#nextLookMs = Math.max(
			this.#nextLookMs,
			now + this.#lookEveryMs + (now - startMs) * TOO_LARGE_SHARE,
		);
	}

	/** Schedules a retry after a failure. */
	failed(): void {
		const now = performance.now();
		this.#nextLookMs = this.isLookDue ? now + RETRY_MS : Math.min(this.#nextLookMs, now + RETRY_MS);
		this.#restUntilMs = now + RETRY_TOLD_MS;
	}

	/** Makes a full scan due as soon as the current cooldown ends. */
	soon(): void {
		const restedMs = Math.max(this.#restUntilMs, this.#lookRestUntilMs);
		this.#nextLookMs = this.isLookDue ? restedMs : Math.min(this.#nextLookMs, restedMs);
	}
}
