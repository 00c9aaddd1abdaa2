/**
 * Decides when a hook runs. Changes within the hook's delay are batched into one run, changes during a run go to the
 * next run, and failed runs are retried. Performs no I/O of its own.
 */
import {matcherOf, patternsOfDirectories} from '../util/globs.ts';

/** Maps a path (relative to the root, bytes as latin1) to a stamp that changes whenever the file does. */
export type Stamps = ReadonlyMap<string, string>;

interface StampedName {
	readonly name: Uint8Array;
	readonly isDirectory: boolean;
	readonly stamp: string;
}

/** Lists a directory. Returns null if it does not exist, and rejects if it cannot be read. */
export type ListDirectory = (path: Uint8Array) => Promise<readonly StampedName[] | null>;

/** Patterns that match more files than this are assumed to be a mistake. */
const LOOK_MAX_FILES = 65_536;
/** The directory of internal metadata, in the root. */
const HIDDEN = '.hekafs';

/** Decodes a latin1 path as UTF-8, the form that patterns are matched against. */
const textOf = (path: string): string => Buffer.from(path, 'latin1').toString();

/**
 * Collects the stamps of all files that match the patterns.
 * @throws If a directory cannot be read, since its files must not count as deleted, or if more than 65,536 files
 *   match.
 */
export const lookAt = async (patterns: readonly string[], list: ListDirectory): Promise<Stamps> => {
	const matches = matcherOf(patterns);
	const leadsOn = matcherOf(patternsOfDirectories(patterns));
	const stamps = new Map<string, string>();
	const look = async (directory: string): Promise<void> => {
		for (const {name, isDirectory, stamp} of (await list(Buffer.from(directory, 'latin1'))) ?? []) {
			const below = Buffer.from(name).toString('latin1');
			const path = directory === '' ? below : `${directory}/${below}`;
			if (path === HIDDEN) continue;
			const text = textOf(path);
			if (matches(text)) stamps.set(path, stamp);
			if (stamps.size > LOOK_MAX_FILES)
				throw new Error(`the patterns match more than ${LOOK_MAX_FILES} files`);
			if (isDirectory && leadsOn(text)) await look(path);
		}
	};
	await look('');
	return stamps;
};

/** Returns the paths that were added, removed or changed between two scans. */
export const differencesOf = (before: Stamps, now: Stamps): readonly string[] => [
	...[...before.keys()].filter(path => !now.has(path)),
	...[...now].flatMap(([path, stamp]) => (before.get(path) === stamp ? [] : [path])),
];

/** Returns the stamps of the files that match a hook's patterns. */
export const chosenOf = (stamps: Stamps, matches: (text: string) => boolean): Stamps =>
	new Map([...stamps].filter(([path]) => matches(textOf(path))));

/** After this many consecutive failures, a hook runs again only after a change. */
export const TRIES_MAX = 4;
const RESTS_MS = [1000, 4000, 16_000];

export type HookState = 'ready' | 'waiting' | 'running' | 'retrying' | 'failing';

/**
 * Returns the backoff in milliseconds after a number of consecutive failures; Infinity once the retries are used up.
 */
export const restAfterFailed = (failures: number): number =>
	failures < TRIES_MAX ? (RESTS_MS[failures - 1] ?? 0) : Number.POSITIVE_INFINITY;

/** The state machine of one hook. All times are milliseconds on a monotonic clock. */
export class HookSchedule {
	delayMs: number;
	readonly #settleMs: number;
	/** Stamps at the last successful run. */
	#done: Stamps;
	/** Stamps at the start of the last run, until that run succeeds. */
	#tried: Stamps | undefined;
	/** Stamps of the last scan. */
	#seen: Stamps;
	/** When a scan first returned these stamps. */
	#seenSinceMs = Number.NEGATIVE_INFINITY;
	/** Stamps for a run that is due but waits for caches to expire. Later changes go to the following run. */
	#next: {readonly stamps: Stamps; readonly settledAtMs: number} | undefined;
	#changed = false;
	#running = false;
	#failures = 0;
	/** When the delay after the first change ends. */
	#changedDueMs = Number.POSITIVE_INFINITY;
	#retryDueMs = Number.POSITIVE_INFINITY;

	/**
	 * @param settleMs Minimum time between the scan that detects a change and the run. Until then, processes on this
	 *   node may still read cached content, and a further change may leave the stamps as they are.
	 * @param lastSuccess Stamps at the last successful run, possibly before a restart.
	 */
	constructor(delayMs: number, settleMs: number, done: Stamps) {
		this.delayMs = delayMs;
		this.#settleMs = settleMs;
		this.#done = done;
		this.#seen = done;
	}

	/** Stamps at the last successful run. */
	get done(): Stamps {
		return this.#done;
	}

	get isFailing(): boolean {
		return this.#failures >= TRIES_MAX;
	}

	get state(): HookState {
		if (this.#running) return 'running';
		if (this.isFailing) return 'failing';
		if (this.#failures > 0) return 'retrying';
		return this.#changed ? 'waiting' : 'ready';
	}

	/** Whether a run is due. The caller should scan and then call `beginRun`. */
	isDue(nowMs: number): boolean {
		const dueMs = this.#next?.settledAtMs ?? Math.min(this.#changedDueMs, this.#retryDueMs);
		return !this.#running && nowMs >= dueMs;
	}

	/** Records the result of a scan. */
	saw(stamps: Stamps, nowMs: number): void {
		if (differencesOf(this.#seen, stamps).length > 0) this.#seenSinceMs = nowMs;
		this.#seen = stamps;
		const changed = differencesOf(this.#tried ?? this.#done, stamps).length > 0;
		if (changed !== this.#changed)
			this.#changedDueMs = changed ? nowMs + this.delayMs : Number.POSITIVE_INFINITY;
		this.#changed = changed;
		if (!changed) this.#next = undefined;
	}

	/**
	 * Adapts to a new version of the hook. A failed run is retried immediately.
	 * @param filter Keeps the stamps that match the new patterns.
	 */
	renew(choose: (stamps: Stamps) => Stamps, nowMs: number): void {
		this.#done = choose(this.#done);
		this.#seen = choose(this.#seen);
		this.#next = undefined;
		if (this.#tried !== undefined) this.#tried = choose(this.#tried);
		if (this.#failures > 0) this.#retryDueMs = nowMs;
		this.#failures = 0;
	}

	/**
	 * Starts a run if one is due.
	 * @returns The sorted paths that changed since the last successful run; undefined if no run starts.
	 */
	begin(nowMs: number): readonly string[] | undefined {
		if (!this.isDue(nowMs)) return undefined;
		if (this.#next === undefined && nowMs < this.#seenSinceMs + this.#settleMs) {
			this.#next = {stamps: this.#seen, settledAtMs: this.#seenSinceMs + this.#settleMs};
			return undefined;
		}
		const stamps = this.#next?.stamps ?? this.#seen;
		this.#next = undefined;
		const paths = new Set(differencesOf(this.#done, stamps));
		// Include files that a failed run saw as changed and that have since been reverted.
		if (this.#tried !== undefined) for (const path of differencesOf(this.#tried, stamps)) paths.add(path);
		this.#tried = stamps;
		this.#running = true;
		this.#changed = differencesOf(stamps, this.#seen).length > 0;
		this.#changedDueMs = this.#changed ? nowMs + this.delayMs : Number.POSITIVE_INFINITY;
		this.#retryDueMs = Number.POSITIVE_INFINITY;
		return [...paths].toSorted();
	}

	/** Records the result of the current run, and schedules a retry if it failed. */
	ended(well: boolean, nowMs: number): void {
		this.#running = false;
		if (well) {
			this.#done = this.#tried ?? this.#done;
			this.#tried = undefined;
			this.#failures = 0;
			this.#retryDueMs = Number.POSITIVE_INFINITY;
			return;
		}
		this.#failures++;
		this.#retryDueMs = nowMs + restAfterFailed(this.#failures);
	}
}
