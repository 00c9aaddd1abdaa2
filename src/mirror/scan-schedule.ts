/** When the follower looks at the mount. */

/** A program usually makes several changes at once; this waits for the rest of them. */
const GATHER_MS = 20;
/**
 * While changes go on, following takes at most one part in REST_SHARE of the time, since it reads from the servers that users need. No rest
 * is longer than REST_MAX_MS: if the quorum is lost, changes since the begin of the rest are not in the copy.
 */
const REST_SHARE = 10;
const REST_MAX_MS = 500;
/**
 * Looks at the whole tree take at most one part in LOOK_SHARE of the time, those of a tree that is too large one part in TOO_LARGE_SHARE.
 */
const LOOK_SHARE = 10;
const TOO_LARGE_SHARE = 50;
/** All nodes ask the same bricks: together their looks take at most this many parts in as many as there are nodes. */
const CLUSTER_PARTS = 2;
/** However large the tree and the cluster are, and however slow the last pass was. */
const LOOK_REST_MAX_MS = 3_600_000;
const PASSES_KEPT = 3;
/** The rest after a look that has failed. */
const RETRY_MS = 1000;
/** The rest after a reported change that could not be read: a mount that loses one of several servers may refuse for a moment only. */
const RETRY_TOLD_MS = 250;

export interface ClusterPace {
	/** How many nodes the cluster has; 0: unknown. */
	readonly nodes: number;
	/** By which factor this node stretches the rests of its background work. */
	readonly slowdown: number;
}

/** When the rest after work that began at that time and ends now is over. */
const endOfRestMs = (startMs: number): number => {
	const now = performance.now();
	return now + Math.min(REST_MAX_MS, (now - startMs) * (REST_SHARE - 1));
};

/** Decides how often to look at the backing: often, so that the copy is recent, but not so often that users wait. */
export class ScanPace {
	readonly #lookEveryMs: number;
	/** The last passes over the whole tree, the newest last. */
	#passes: ReadonlyArray<{readonly ms: number; readonly files: number}> = [];
	#restUntilMs = 0;
	/** The rest after a look at the whole tree holds back only the next look: a user's change must not wait for it. */
	#lookRestUntilMs = 0;
	#nextLookMs = 0;

	/** @param lookEveryMs the shortest time between two looks at the whole tree, unless one is necessary */
	constructor(lookEveryMs: number) {
		this.#lookEveryMs = lookEveryMs;
	}

	/** Duration of the last pass over the whole tree. */
	get lookMs(): number {
		return this.#passes.at(-1)?.ms ?? 0;
	}

	/** When the next look at the whole tree is due, by performance.now(). */
	get nextLookMs(): number {
		return this.#nextLookMs;
	}

	get isLookDue(): boolean {
		return performance.now() >= this.#nextLookMs;
	}

	get isResting(): boolean {
		return performance.now() < this.#restUntilMs;
	}

	/** When a change that was just reported is to be taken over. */
	gatheredMs(): number {
		return Math.max(this.#restUntilMs, performance.now() + GATHER_MS);
	}

	/** @param files in the copy. Passes over less than half as many say nothing about the next one */
	passed(ms: number, files: number): void {
		const comparable = this.#passes.filter(pass => 2 * pass.files >= files);
		this.#passes = [...comparable, {ms, files}].slice(-PASSES_KEPT);
	}

	rest(startMs: number): void {
		this.#restUntilMs = endOfRestMs(startMs);
	}

	/** Puts the next look at the whole tree off, so that it does not come within the shortest time between two. */
	later(): void {
		this.#nextLookMs = Math.max(this.#nextLookMs, performance.now() + this.#lookEveryMs);
	}

	/** Makes a look at the whole tree due now. */
	atOnce(): void {
		this.#nextLookMs = 0;
	}

	/** Called after a look at the whole tree. */
	looked({nodes, slowdown}: ClusterPace, startMs: number): void {
		this.#lookRestUntilMs = endOfRestMs(startMs);
		// The shortest one: a pass that had much to read, or waited for a server, says nothing about the next.
		const passMs = Math.min(...this.#passes.map(({ms}) => ms));
		const share = Math.max(LOOK_SHARE, nodes ** 2 / CLUSTER_PARTS);
		const restMs = Math.min(LOOK_REST_MAX_MS, Math.max(this.#lookEveryMs, passMs * share) * slowdown);
		this.#nextLookMs = performance.now() + restMs;
	}

	/** The tree is too large. Each look measures it, so it is not repeated sooner than one that succeeds. */
	tooLarge(startMs: number): void {
		const now = performance.now();
		this.#nextLookMs = Math.max(
			this.#nextLookMs,
			now + this.#lookEveryMs + (now - startMs) * TOO_LARGE_SHARE,
		);
	}

	failed(): void {
		const now = performance.now();
		this.#nextLookMs = this.isLookDue ? now + RETRY_MS : Math.min(this.#nextLookMs, now + RETRY_MS);
		this.#restUntilMs = now + RETRY_TOLD_MS;
	}

	/** Makes the next look at the whole tree come right after the present rest. */
	soon(): void {
		const restedMs = Math.max(this.#restUntilMs, this.#lookRestUntilMs);
		this.#nextLookMs = this.isLookDue ? restedMs : Math.min(this.#nextLookMs, restedMs);
	}
}
