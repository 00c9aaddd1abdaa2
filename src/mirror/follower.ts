/**
 * Keeps the mirror in sync with the current mount. Reported changes are applied at once, and periodic full scans find
 * the rest. Runs on the main thread; a call that hangs in a lost mount only occupies a thread of libuv's pool.
 */
import {setTimeout as delay} from 'node:timers/promises';
import {LRUCache} from 'lru-cache';
import {errnoName} from '../posix/errno.ts';
import {close} from '../posix/files.ts';
import {type MountedRoot} from '../posix/mount.ts';
import {ChangedRing} from './dirty-queue.ts';
import {type ClusterPace, ScanPace} from './scan-schedule.ts';
import {type CopyFacts, factsIn} from './record.ts';
import {Scan, ScanEnd, type ScanOptions} from './scan.ts';
import {openRoot} from './source.ts';
import {CopyStore} from './store.ts';
import {takeOver} from './apply-changes.ts';

/** Changes are synced to disk after at most this delay. */
const DURABLE_AFTER_MS = 2000;
/** A full scan gives up on a consistent snapshot after this many passes. Each file is still complete. */
const PASSES_MAX = 3;
/**
 * How often the time of the last scan is persisted while nothing changes. After a restart, the mirror can appear this
 * much older.
 */
const TIME_WRITTEN_EVERY_MS = 600_000;
/** Longer than a change of the server set takes. */
const GOES_ON_WITHIN_MS = 30_000;
/**
 * Size of the path cache for directories and for files with several links or none. A miss costs extra reads from the
 * mount.
 */
const KNOWN_MAX = 8192;

export interface CopyFollowerOptions {
	/** The mirror's directory; created with mode 0700. */
	readonly directory: string;
	readonly limitBytes: number;
	/** Minimum interval between the full scans that find unreported changes. */
	readonly lookEveryMs: number;
	/** The buffer of the `DirtyQueue` in which the serving threads report changes. */
	readonly ring: SharedArrayBuffer;
	readonly isHealed: ScanOptions['isHealed'];
	/** Called with a log message if the mirror cannot be written. */
	readonly onProblem: (problem: string) => void;
}

/** The mount that is followed. */
interface FollowedMount {
	readonly root: MountedRoot;
	readonly filesystem: string;
}

/**
 * Whether the next mount can be followed without a full scan. In a large cluster scans are rare, so an old one may not
 * be overdue yet. All times are in ms since the epoch.
 */
export const goesOn = (checkedMs: number, lookDueMs: number, nowMs: number): boolean =>
	nowMs <= Math.max(checkedMs + GOES_ON_WITHIN_MS, lookDueMs);

/** Runs the loop that updates the mirror, and tracks how complete and recent the mirror is. */
export class CopyFollower {
	readonly #o: CopyFollowerOptions;
	readonly #store: CopyStore;
	readonly #ring: ChangedRing;
	readonly #pace: ScanPace;
	readonly #known = new LRUCache<bigint, readonly string[]>({max: KNOWN_MAX});
	#mount: FollowedMount | undefined;
	#facts: CopyFacts | undefined;
	/** The metadata last persisted. */
	#written: CopyFacts | undefined;
	#syncTimer: NodeJS.Timeout | undefined;
	/** Whether a scan has verified all contents since startup. */
	#isVerified = false;
	/** Queue positions: up to `#consumed` all entries were processed, and up to `#applied` all are in the mirror. */
	#seen: number;
	#taken: number | undefined;
	/**
	 * Whether a processed change is missing from the mirror, which only a full scan fixes, and how often that happened.
	 */
	#isBehind = true;
	#misses = 0;
	/** Whether a change reported since the start of the last pass was not found at its path. */
	#isSought = false;
	/** Whether the tree exceeded the limit when last measured. Only a full scan clears this. */
	#isTooLarge = false;
	/** Queue positions after the last local change and after the last remote change. */
	#ownUpTo = 0;
	#othersUpTo = 0;
	/** Interrupts `#waitForChange`. */
	#wake = (): void => undefined;
	#isListening = false;
	/** Why the mirror is not being updated, as a message for the admin. */
	problem: string | undefined;
	/** The number of files that the last full scan could not read. */
	unreadable = 0;
	cluster: ClusterPace = {nodes: 0, slowdown: 1};
	/**
	 * The mirror is frozen while the overlay serves it, because the kernel would truncate new content to the cached
	 * size.
	 */
	isServed = false;

	constructor(options: CopyFollowerOptions) {
		this.#o = options;
		this.#store = new CopyStore(options.directory, () => {
			// Do not wait for the end of the scan, which can take minutes or hang with the mount.
			if (this.#mount !== undefined) this.#update(this.#mount, {updatedMs: Date.now(), quiet: false});
		});
		this.#ring = new ChangedRing(options.ring);
		this.#pace = new ScanPace(options.lookEveryMs);
		this.#seen = this.#ring.head;
		this.#facts = this.#written = factsIn(options.directory);
		this.#store.files = this.#facts?.files ?? 0;
		this.#store.bytes = this.#facts?.bytes ?? 0;
	}

	/** Returns the mirror's metadata if it mirrors this filesystem. */
	copyOf(filesystem: string): CopyFacts | undefined {
		return this.#facts?.filesystem === filesystem ? this.#facts : undefined;
	}

	/** Duration of the last pass over the whole tree, in ms. */
	get lookMs(): number {
		return Math.round(this.#pace.lookMs);
	}

	/** Whether the mirror includes all changes made on this node. */
	get isComplete(): boolean {
		const {head} = this.#ring;
		const taken = this.#taken;
		return taken !== undefined && ((taken - (head === this.#othersUpTo ? this.#ownUpTo : head)) | 0) >= 0;
	}

	/** Queues changes made on other nodes. Each element holds the arguments of `DirtyQueue.noteName`. */
	changedElsewhere(changes: ReadonlyArray<Readonly<Parameters<ChangedRing['noteName']>>>): void {
		const before = this.#ring.head;
		if (before !== this.#othersUpTo) this.#ownUpTo = before;
		for (const change of changes) this.#ring.noteName(...change);
		this.#othersUpTo = this.#ring.head;
		// The serving threads queued a local change in between.
		if (this.#othersUpTo !== ((before + changes.length) | 0)) this.#ownUpTo = this.#othersUpTo;
	}

	/**
	 * Switches to following this mount. Resumes without a full scan if possible, since otherwise every node would scan
	 * the whole tree during a change of the server set.
	 */
	follow(root: MountedRoot, filesystem: string): void {
		const copy = this.copyOf(filesystem);
		const lookDueMs = Date.now() + this.#pace.nextLookMs - performance.now();
		if (copy === undefined || !goesOn(copy.checkedMs, lookDueMs, Date.now())) this.#taken = undefined;
		this.#isBehind ||= this.#taken === undefined;
		if (this.#isBehind) this.#pace.atOnce();
		else this.#pace.later();
		this.#mount = {root: {path: root.path, connection: root.connection}, filesystem};
		this.#wake();
		void this.#run(this.#mount);
	}

	/** Stops following and syncs the mirror. A call that hangs in the mount is abandoned. */
	async stop(): Promise<void> {
		this.#mount = undefined;
		this.#wake();
		if (this.#syncTimer !== undefined) await this.#sync();
	}

	async #run(mount: FollowedMount): Promise<void> {
		const pace = this.#pace;
		while (this.#mount === mount) {
			if (!pace.isLookDue && this.#ring.head === this.#seen) {
				await this.#untilReport(pace.nextLookMs - performance.now());
				continue;
			}
			if (!pace.isLookDue) await delay(pace.gatheredMs() - performance.now(), undefined, {ref: false});
			const start = performance.now();
			try {
				// Check again after the delay; otherwise continuous changes would starve the full scan.
				await (pace.isLookDue ? this.#lookAtAll(mount) : this.#lookAtReported(mount));
			} catch (error) {
				if (this.#mount === mount) this.#failed(error, start);
			}
		}
	}

	async #untilReport(limitMs: number): Promise<void> {
		// An Atomics wait cannot be cancelled, so start only one at a time.
		if (!this.#isListening)
			void this.#ring.beyond(this.#seen).then(() => {
				this.#isListening = false;
				this.#wake();
			});
		this.#isListening = true;
		let timer: NodeJS.Timeout | undefined;
		await new Promise<void>(resolve => {
			this.#wake = resolve;
			timer = setTimeout(resolve, Math.max(1, limitMs)).unref();
		});
		clearTimeout(timer);
	}

	#failed(error: unknown, startMs: number): void {
		this.#pace.rest(startMs);
		if (error instanceof ScanEnd && error.reason === 'too large') {
			this.problem = error.message;
			// Skip these changes, since a retry would exceed the limit again. After other failures they stay queued.
			this.#handled(this.#ring.head, false);
			// Otherwise continuous changes would postpone the full scan indefinitely.
			if (!this.#isTooLarge || this.#pace.isLookDue) this.#pace.tooLarge(startMs);
			this.#isTooLarge = true;
			return;
		}
		this.#pace.failed();
		// The control loop reports a lost mount.
		if (!(error instanceof ScanEnd)) this.#notWritten(error);
	}

	#notWritten(error: unknown): void {
		// Omit the file name, which differs on every attempt.
		const {code, message} = error as NodeJS.ErrnoException;
		const why =
			code === 'EOPNOTSUPP' ? 'its filesystem does not support extended attributes' : (code ?? message);
		const problem = `cannot write to ${this.#o.directory}: ${why}`;
		if (problem !== this.problem) this.#o.onProblem(`the mirror is not being updated: ${problem}`);
		this.problem = problem;
	}

	/**
	 * Advances the consumed position.
	 * @param areApplied Whether all consumed changes are in the mirror.
	 */
	#handled(upTo: number, areCopied: boolean): void {
		this.#seen = upTo;
		if (!areCopied) {
			this.#isBehind = true;
			this.#misses++;
		}
		if (this.#isBehind) return;
		this.#taken = upTo;
		// A scan also completes if some names were unreadable, and one of those may be new.
		if (this.unreadable === 0) this.#ring.copiedUpTo(upTo);
	}

	/**
	 * Runs a scan of the mount. Its changes are recorded even if it fails.
	 * @throws As `Scan`, including when the followed mount has changed meanwhile.
	 */
	async #scan<T>(
		mount: FollowedMount,
		use: (scan: Scan) => Promise<T>,
		more: Pick<ScanOptions, 'between' | 'verifies' | 'isTooLarge'> = {},
	): Promise<T> {
		const mayGoOn = (): boolean => this.#mount === mount && !this.isServed;
		if (!mayGoOn()) throw new ScanEnd('stopped', 'the mirror is being served or follows another mount');
		const root = await openRoot(mount.root);
		if (root < 0) throw new ScanEnd('lost', `${mount.root.path}: ${errnoName(root)}`);
		const {limitBytes, isHealed} = this.#o;
		const scan = new Scan({
			root,
			store: this.#store,
			limitBytes,
			isHealed,
			known: this.#known,
			mayGoOn,
			...more,
		});
		let result: T;
		try {
			result = await use(scan);
		} finally {
			close(root);
			if (scan.changes > 0 && this.#mount === mount)
				this.#update(mount, {updatedMs: Date.now(), quiet: false});
		}
		if (this.#mount !== mount) throw new ScanEnd('stopped', 'another mount is followed');
		return result;
	}

	#update({filesystem}: FollowedMount, changed: Partial<CopyFacts>): void {
		const before = this.copyOf(filesystem);
		if (before === undefined) return;
		const facts = (this.#facts = {...before, files: this.#store.files, bytes: this.#store.bytes, ...changed});
		const written = this.#written;
		const isAsWritten =
			written?.updatedMs === facts.updatedMs &&
			written.quiet === facts.quiet &&
			facts.checkedMs - written.checkedMs <= TIME_WRITTEN_EVERY_MS;
		if (!isAsWritten) this.#syncTimer ??= setTimeout(() => void this.#sync(), DURABLE_AFTER_MS).unref();
	}

	async #sync(): Promise<void> {
		clearTimeout(this.#syncTimer);
		this.#syncTimer = undefined;
		const facts = this.#facts!;
		try {
			await this.#store.sync(facts);
			this.#written = facts;
		} catch (error) {
			this.#notWritten(error);
		}
	}

	/** Runs a full scan. Repeats the pass while files change, so that the mirror is a consistent snapshot. */
	async #lookAtAll(mount: FollowedMount): Promise<void> {
		const startMs = performance.now();
		await this.#store.prepare();
		// The mirror may have been deleted externally.
		if (factsIn(this.#o.directory) === undefined) this.#facts = undefined;
		for (let passes = 1, isQuiet = false; !isQuiet && passes <= PASSES_MAX; passes++) {
			const [from, misses] = [this.#ring.head, this.#misses];
			this.#isSought = false;
			isQuiet = await this.#pass(mount);
			// Clear this only now: a single file can fit although the whole tree is too large.
			this.problem = undefined;
			this.#isTooLarge = false;
			this.#isBehind &&= misses !== this.#misses;
			// The pass covered everything reported before it started.
			this.#handled(((from - this.#seen) | 0) > 0 ? from : this.#seen, true);
		}
		this.#pace.looked(this.cluster, startMs);
		this.#seek();
	}

	/** Schedules a full scan to find a change whose path is unknown, unless that scan is bound to fail. */
	#seek(): void {
		if (this.#isSought && this.problem === undefined) this.#pace.soon();
	}

	/** Runs one pass over the whole tree. Returns true if it found no change. */
	async #pass(mount: FollowedMount): Promise<boolean> {
		const {filesystem} = mount;
		const [checkedMs, startMs] = [Date.now(), performance.now()];
		const before = this.copyOf(filesystem);
		const first = {filesystem, checkedMs, updatedMs: checkedMs, quiet: false};
		// A pass can take long, so reported changes are applied in between.
		const between = async (): Promise<void> => {
			if (this.#ring.head !== this.#seen && !this.#pace.isResting) await this.#lookAtReported(mount);
		};
		const scan = await this.#scan(
			mount,
			async each => {
				await (before === undefined ? each.first(first) : each.all());
				return each;
			},
			{between, verifies: !this.#isVerified},
		);
		const {files, bytes, changes, unreadable} = scan;
		// A killed process may have persisted counts that do not match the files.
		if (before === undefined || (this.#facts === before && unreadable === 0))
			Object.assign(this.#store, {files, bytes});
		if (before === undefined) this.#facts = this.#written = {...first, files, bytes};
		this.#pace.passed(performance.now() - startMs, this.#store.files);
		this.#isVerified = true;
		this.unreadable = unreadable;
		this.#update(mount, {checkedMs, quiet: changes === 0 && this.#facts === before});
		return changes === 0;
	}

	async #lookAtReported(mount: FollowedMount): Promise<void> {
		const startMs = performance.now();
		const reported = this.copyOf(mount.filesystem) && this.#ring.takeFrom(this.#seen);
		const next = reported?.next ?? this.#ring.head;
		const later = () => this.#ring.takeFrom(next)?.changes ?? [];
		const hasOwn = !this.isComplete;
		// During a full scan the tree may fit again.
		const isTooLarge = this.#isTooLarge && !this.#pace.isLookDue;
		let [isFound, isRead] = [false, false];
		if (reported !== undefined)
			await this.#scan(
				mount,
				async scan => {
					isFound = await takeOver(scan, this.#known, reported.changes, later, hasOwn);
					isRead = isFound && scan.unreadable + scan.unstable === 0;
				},
				{isTooLarge},
			);
		this.#handled(next, isRead);
		this.#isSought ||= !isFound;
		this.#pace.rest(startMs);
		this.#seek();
	}
}
