/**
 * Decides when a hook runs. Changes within its delay belong to one run, changes during a run to the next, and a failed run is repeated.
 * Pure, except for the look at the tree, which the caller makes.
 */
import {matcherOf, patternsOfDirectories} from '../util/globs.ts';

/** By path (bytes in latin1, from the root): a text that changes when the file does. */
export type Stamps = ReadonlyMap<string, string>;

interface StampedName {
	readonly name: Uint8Array;
	readonly isDirectory: boolean;
	readonly stamp: string;
}

/** The content of a directory; null when it does not exist. Rejects when it can't be read. */
export type ListDirectory = (path: Uint8Array) => Promise<readonly StampedName[] | null>;

/** Patterns that match more files are a mistake. */
const LOOK_MAX_FILES = 65_536;
/** The machinery, in the root. */
const HIDDEN = '.hekafs';

/** A path in the form in which patterns match it. */
const textOf = (path: string): string => Buffer.from(path, 'latin1').toString();

/**
 * The state of the files that the patterns match. Rejects when a directory can't be read: files that can't be seen must not count as
 * removed.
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

/** The paths that are in only one of the two, or differ. Pure. */
export const differencesOf = (before: Stamps, now: Stamps): readonly string[] => [
	...[...before.keys()].filter(path => !now.has(path)),
	...[...now].flatMap(([path, stamp]) => (before.get(path) === stamp ? [] : [path])),
];

/** The files that a hook's patterns match. Pure. */
export const chosenOf = (stamps: Stamps, matches: (text: string) => boolean): Stamps =>
	new Map([...stamps].filter(([path]) => matches(textOf(path))));

/** After this many failures in a row, the hook runs again only after a change. */
export const TRIES_MAX = 4;
const RESTS_MS = [1000, 4000, 16_000];

export type HookState = 'ready' | 'waiting' | 'running' | 'retrying' | 'failing';

/** The rest after a number of failures in a row. */
export const restAfterFailed = (failures: number): number =>
	failures < TRIES_MAX ? (RESTS_MS[failures - 1] ?? 0) : Number.POSITIVE_INFINITY;

/** Times are of any clock that never goes back. */
export class HookSchedule {
	delayMs: number;
	readonly #settleMs: number;
	/** The files at the last successful run. */
	#done: Stamps;
	/** The files at the begin of the last run, if that did not succeed. */
	#tried: Stamps | undefined;
	/** The files at the last look. */
	#seen: Stamps;
	/** Since when they have been like that. */
	#seenSinceMs = Number.NEGATIVE_INFINITY;
	/** The files for the next run, if they had not settled when it was due; later changes belong to the run after it. */
	#next: {readonly stamps: Stamps; readonly settledAtMs: number} | undefined;
	#changed = false;
	#running = false;
	#failures = 0;
	/** When the delay after the first change is over. */
	#changedDueMs = Number.POSITIVE_INFINITY;
	#retryDueMs = Number.POSITIVE_INFINITY;

	/**
	 * @param settleMs how long after a look a run may begin: until then some programs on this node still see old content, and a later
	 * change may leave the same stamps
	 * @param done what `done` returned before, perhaps long ago
	 */
	constructor(delayMs: number, settleMs: number, done: Stamps) {
		this.delayMs = delayMs;
		this.#settleMs = settleMs;
		this.#done = done;
		this.#seen = done;
	}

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

	/** Whether to look at the files now; the hook may then run. */
	isDue(nowMs: number): boolean {
		const dueMs = this.#next?.settledAtMs ?? Math.min(this.#changedDueMs, this.#retryDueMs);
		return !this.#running && nowMs >= dueMs;
	}

	/** Takes the present state of the files. */
	saw(stamps: Stamps, nowMs: number): void {
		if (differencesOf(this.#seen, stamps).length > 0) this.#seenSinceMs = nowMs;
		this.#seen = stamps;
		const changed = differencesOf(this.#tried ?? this.#done, stamps).length > 0;
		if (changed !== this.#changed)
			this.#changedDueMs = changed ? nowMs + this.delayMs : Number.POSITIVE_INFINITY;
		this.#changed = changed;
		if (!changed) this.#next = undefined;
	}

	/** The hook has changed: it matches other files, or is another program. Failed runs are repeated. */
	renew(choose: (stamps: Stamps) => Stamps, nowMs: number): void {
		this.#done = choose(this.#done);
		this.#seen = choose(this.#seen);
		this.#next = undefined;
		if (this.#tried !== undefined) this.#tried = choose(this.#tried);
		if (this.#failures > 0) this.#retryDueMs = nowMs;
		this.#failures = 0;
	}

	/**
	 * Begins a run if it is due.
	 * @returns the paths that have changed since the last successful run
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
		// Also files that a failed run has seen changed, and that have changed back.
		if (this.#tried !== undefined) for (const path of differencesOf(this.#tried, stamps)) paths.add(path);
		this.#tried = stamps;
		this.#running = true;
		this.#changed = differencesOf(stamps, this.#seen).length > 0;
		this.#changedDueMs = this.#changed ? nowMs + this.delayMs : Number.POSITIVE_INFINITY;
		this.#retryDueMs = Number.POSITIVE_INFINITY;
		return [...paths].toSorted();
	}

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
