/**
 * Decides when a hook runs. Changes within the hook's delay are batched into one run, changes during a run go to the
 * next run, and failed runs are retried. Performs no I/O of its own.
 *
 * The delay only lets a writer finish. A deployment is complete when it commits, so a run is due at once if deployments
 * account for all of its paths.
 */
import {createHash} from 'node:crypto';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {scalePolicyDelay} from '../../system/util/timing-profile.ts';

/** Maps a path (relative to the root) to a stamp that changes whenever the file does. */
export type FileStamps = ReadonlyMap<BytePath, string>;

/** Decodes a path as UTF-8, the form that patterns are matched against. */
export const decodePath = (path: BytePath): string => pathToBytes(path).toString();

/**
 * Returns the paths that were added, removed or changed between two scans.
 * @param reduce Selects the part of a stamp that is compared.
 */
export const diffStamps = (
	before: FileStamps,
	now: FileStamps,
	reduce = (stamp: string): string => stamp,
): readonly BytePath[] => [
	...[...before.keys()].filter(path => !now.has(path)),
	...[...now].flatMap(([path, stamp]) =>
		before.has(path) && reduce(before.get(path)!) === reduce(stamp) ? [] : [path],
	),
];

/** Returns the stamps of the files that match a hook's patterns. */
export const filterStamps = (stamps: FileStamps, matches: (text: string) => boolean): FileStamps =>
	new Map([...stamps].filter(([path]) => matches(decodePath(path))));

/** Reduces a stamp that ends with a digest to the file's mode, owner, group and digest; see `makeChangeStamp`. */
const withoutTimes = (stamp: string): string =>
	stamp.endsWith('=') ? stamp.split(' ').slice(-4).join(' ') : stamp;

/** Reduces such a stamp to the inode number, the mtime and the above. A repeated chmod or chown changes only the ctime. */
const withoutCtime = (stamp: string): string =>
	stamp.endsWith('=') ? [stamp.split(' ', 1), ...stamp.split(' ').slice(-6)].join(' ') : stamp;

const hasSameContent = (before: FileStamps, now: FileStamps): boolean =>
	diffStamps(before, now, withoutTimes).length === 0;

const releases = new WeakMap<FileStamps, string>();

/** Returns a *release*: 12 hexadecimal digits that identify the names, contents, modes and owners of files on all nodes. */
export const identifyRelease = (stamps: FileStamps): string => {
	if (!releases.has(stamps)) {
		const lines = [...stamps].map(([path, stamp]) => `${path}\0${withoutTimes(stamp)}\0`).toSorted();
		releases.set(stamps, createHash('sha256').update(lines.join('')).digest('hex').slice(0, 12));
	}
	return releases.get(stamps)!;
};

/** After this many consecutive failures, a hook runs again only after a change. */
export const MAX_HOOK_ATTEMPTS = 4;
/** The due time of a run that has no delay. */
const AT_ONCE = -Infinity;
const BACKOFF_MS = [1000, 4000, 16_000].map(scalePolicyDelay);

type HookState = 'ready' | 'waiting' | 'running' | 'retrying' | 'failing';

/**
 * Returns the backoff in milliseconds after a number of consecutive failures; Infinity once the retries are used up.
 */
export const hookBackoffMs = (failures: number): number =>
	failures < MAX_HOOK_ATTEMPTS ? (BACKOFF_MS[failures - 1] ?? 0) : Number.POSITIVE_INFINITY;

/** The state machine of one hook. Only contents, modes and owners count as changes. All times are milliseconds on a monotonic clock. */
export class HookSchedule {
	delayMs: number;
	/** Stamps at the last successful run. */
	#lastSuccess: FileStamps;
	/** Stamps at the start of the last run, until that run succeeds. */
	#lastAttempt: FileStamps | undefined;
	/** The paths of all runs since the last successful one. */
	readonly #attempted = new Set<BytePath>();
	/** Stamps of the last scan. */
	#lastScan: FileStamps;
	#changed = false;
	#running = false;
	/** The paths that the service may have read with other content. They need a run even if they are reverted. */
	readonly #suspect = new Set<BytePath>();
	/** The paths that transactions have changed since the last run began. */
	readonly #committed = new Set<BytePath>();
	/** Those of `#committed` whose run is still to come; `all` if they are not known. */
	#deployed: Set<BytePath> | 'all' = new Set();
	/** Whether the last run had no delay. */
	#wasUrgent = false;
	/** Whether a scan has followed the last run, or the restart. */
	#isChecked = true;
	/** Whether the last run had the same content as its predecessor. */
	#isRepetition = false;
	/** Whether a run on demand has yet to start. */
	#isRequested = false;
	#failures = 0;
	/** When the delay after the first change ends. */
	#changedDueMs = Number.POSITIVE_INFINITY;
	#retryDueMs = Number.POSITIVE_INFINITY;

	/** @param lastSuccess Stamps at the last successful run, possibly before a restart. */
	constructor(delayMs: number, lastSuccess: FileStamps) {
		this.delayMs = delayMs;
		this.#lastSuccess = lastSuccess;
		this.#lastScan = lastSuccess;
	}

	/** Stamps at the last successful run. */
	get lastSuccess(): FileStamps {
		return this.#lastSuccess;
	}

	get lastScan(): FileStamps {
		return this.#lastScan;
	}

	/** The paths that have changed since the last successful run, or that a run has received since, or is to receive. */
	get unconfirmed(): readonly BytePath[] {
		const requested = this.#isRequested ? this.#lastScan.keys() : [];
		return [
			...diffStamps(this.#lastSuccess, this.#lastScan),
			...this.#attempted,
			...this.#suspect,
			...requested,
		];
	}

	/** Whether the last scan has found changes for which no run has started. */
	get hasChanges(): boolean {
		return this.#changed;
	}

	/** Whether a scan is needed to check that the files have not changed during the last run. */
	get needsCheck(): boolean {
		return !this.#running && !this.#isChecked;
	}

	/** Whether the next scan starts or checks a run that has no delay. A command usually waits for such a run. */
	get isUrgent(): boolean {
		const isAtOnce = this.#changedDueMs === AT_ONCE || this.#deployed === 'all';
		return !this.#running && (isAtOnce || (this.needsCheck && this.#wasUrgent));
	}

	get isFailing(): boolean {
		return this.#failures >= MAX_HOOK_ATTEMPTS;
	}

	get state(): HookState {
		if (this.#running) return 'running';
		if (this.isFailing) return 'failing';
		if (this.#failures > 0) return 'retrying';
		return this.#changed ? 'waiting' : 'ready';
	}

	/** Whether a run is due. The caller should scan and then call `beginRun`. */
	isDue(nowMs: number): boolean {
		const dueMs = Math.min(this.#changedDueMs, this.#retryDueMs);
		return !this.#running && nowMs >= dueMs;
	}

	/** Call before `recordScan`, once for each transaction. No scan need see the state between two of them. */
	recordCommit(paths: readonly BytePath[]): void {
		for (const path of new Set(paths)) {
			(this.#committed.has(path) ? this.#suspect : this.#committed).add(path);
			if (this.#deployed !== 'all') this.#deployed.add(path);
		}
	}

	/** Call before `recordScan` if a deployment has led to the files, but its paths are not known. */
	recordDeployment(): void {
		this.#deployed = 'all';
	}

	/** Call before `recordScan`, with the paths that have had content that no scan has seen. */
	recordReversal(paths: readonly BytePath[]): void {
		for (const path of paths) this.#suspect.add(path);
	}

	/** Call before `recordScan` if the files have had a state that no scan has seen. A rewritten file then needs a run. */
	recordGap(): void {
		[this.#isChecked, this.#isRepetition] = [false, false];
	}

	/**
	 * Records the result of a scan. A change needs a run even if it is reverted, since the service may have started meanwhile.
	 * @param replaced The paths that may be in the middle of a replacement, whose rejection needs no run.
	 */
	recordScan(stamps: FileStamps, nowMs: number, replaced: ReadonlySet<BytePath> = new Set()): void {
		this.#lastScan = stamps;
		const base = this.#lastAttempt ?? this.#lastSuccess;
		const differing = diffStamps(base, stamps, withoutTimes);
		for (const path of differing) if (!replaced.has(path)) this.#suspect.add(path);
		if (!this.#isChecked) {
			// A rewritten file may have had other content in between. One repetition is enough, since the hook itself may
			// rewrite it in each run.
			for (const path of diffStamps(base, stamps, this.#isRepetition ? withoutTimes : withoutCtime))
				this.#suspect.add(path);
			this.#isChecked = !this.#running;
		}
		const isSame = differing.length === 0;
		if (isSame && this.#lastAttempt !== undefined) this.#lastAttempt = stamps;
		else if (isSame) this.#lastSuccess = stamps;
		const changed = !isSame || this.#suspect.size > 0 || this.#isRequested;
		if (changed !== this.#changed)
			this.#changedDueMs = changed ? nowMs + this.delayMs : Number.POSITIVE_INFINITY;
		this.#changed = changed;
		const deployed = this.#deployed;
		const isDeployed = (path: BytePath): boolean => deployed === 'all' || deployed.has(path);
		if (changed && [...differing, ...this.#suspect].every(isDeployed)) this.#changedDueMs = AT_ONCE;
		if (!changed) this.#deployed = new Set();
	}

	/**
	 * Continues after a restart, which may have been a reboot. The service has then started with whatever the files
	 * contained, so a rollback does not make a run unnecessary.
	 * @param unconfirmed From before the restart.
	 */
	resume(unconfirmed: readonly BytePath[]): void {
		this.#isChecked = false;
		for (const path of unconfirmed) this.#suspect.add(path);
		if (unconfirmed.length > 0) [this.#changed, this.#changedDueMs] = [true, AT_ONCE];
	}

	/** Makes a run for all files due at once, or after the current run. */
	requestRun(): void {
		this.#isRequested = true;
		this.#changed = true;
		this.#changedDueMs = AT_ONCE;
	}

	/**
	 * Adapts to a new version of the hook. A failed run is retried immediately.
	 * @param matches Whether a path matches the new patterns.
	 */
	reconfigure(matches: (path: string) => boolean, nowMs: number): void {
		this.#lastSuccess = filterStamps(this.#lastSuccess, matches);
		this.#lastScan = filterStamps(this.#lastScan, matches);
		if (this.#lastAttempt !== undefined) this.#lastAttempt = filterStamps(this.#lastAttempt, matches);
		for (const paths of [this.#attempted, this.#suspect, this.#committed])
			for (const path of paths) if (!matches(decodePath(path))) paths.delete(path);
		if (this.#failures > 0) this.#retryDueMs = nowMs;
		this.#failures = 0;
	}

	/**
	 * Starts a run if one is due.
	 * @returns The sorted paths that have changed since the last successful run, and those of the failed runs since, which
	 *   may have loaded a content that has been reverted; undefined if no run starts.
	 */
	beginRun(nowMs: number): readonly BytePath[] | undefined {
		if (!this.isDue(nowMs)) return undefined;
		const stamps = this.#lastScan;
		for (const path of this.unconfirmed) this.#attempted.add(path);
		this.#isRequested = false;
		this.#suspect.clear();
		this.#committed.clear();
		this.#deployed = new Set();
		this.#wasUrgent = this.#changedDueMs === AT_ONCE;
		this.#isRepetition = hasSameContent(this.#lastAttempt ?? this.#lastSuccess, stamps);
		this.#lastAttempt = stamps;
		this.#isChecked = false;
		this.#running = true;
		this.#changed = false;
		this.#changedDueMs = Number.POSITIVE_INFINITY;
		this.#retryDueMs = Number.POSITIVE_INFINITY;
		return [...this.#attempted].toSorted();
	}

	/** Records the result of the current run, and schedules a retry if it failed and `mayRetry`. */
	endRun(succeeded: boolean, nowMs: number, mayRetry = true): void {
		this.#running = false;
		if (succeeded) {
			this.#lastSuccess = this.#lastAttempt ?? this.#lastSuccess;
			this.#lastAttempt = undefined;
			this.#attempted.clear();
			this.#failures = 0;
			this.#retryDueMs = Number.POSITIVE_INFINITY;
			return;
		}
		this.#failures = mayRetry ? this.#failures + 1 : MAX_HOOK_ATTEMPTS;
		this.#retryDueMs = nowMs + hookBackoffMs(this.#failures);
	}
}
