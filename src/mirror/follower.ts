/**
 * The follower keeps the copy up to date with one mount after the other: it takes over reported changes at once, and finds all others by
 * looks at the whole tree. It runs on the main thread. A call that hangs in a lost mount holds a thread of libuv's pool, and nothing else.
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

/** A change is on the disk after this time at the latest, and so survives a power failure. */
const DURABLE_AFTER_MS = 2000;
/** A tree that changes during this many passes is left as it is: each file is complete, but not all are as of one moment. */
const PASSES_MAX = 3;
/** How often the time of the last look is written to the disk while nothing changes. After a restart, the copy may seem older by this. */
const TIME_WRITTEN_EVERY_MS = 600_000;
/** A change of the server set takes less. */
const GOES_ON_WITHIN_MS = 30_000;
/** Directories, and files with several names or none, whose paths are remembered. For a further one more is read from the mount. */
const KNOWN_MAX = 8192;

export interface CopyFollowerOptions {
	/** Where the copy is kept: made 0700. */
	readonly directory: string;
	readonly limitBytes: number;
	/** How often the whole tree is looked at, at most, to find unreported changes. */
	readonly lookEveryMs: number;
	/** The ring in which the serving threads report changes. */
	readonly ring: SharedArrayBuffer;
	readonly isHealed: ScanOptions['isHealed'];
	/** Called with a sentence for the log when the copy can't be written. */
	readonly onProblem: (problem: string) => void;
}

/** The mount that is followed. */
interface FollowedMount {
	readonly root: MountedRoot;
	readonly filesystem: string;
}

/**
 * Whether the next mount can be followed without a look at the whole tree. In a large cluster looks are rare, so an old one may not be
 * overdue. Pure; times in ms since 1970.
 */
export const goesOn = (checkedMs: number, lookDueMs: number, nowMs: number): boolean =>
	nowMs <= Math.max(checkedMs + GOES_ON_WITHIN_MS, lookDueMs);

export class CopyFollower {
	readonly #o: CopyFollowerOptions;
	readonly #store: CopyStore;
	readonly #ring: ChangedRing;
	readonly #pace: ScanPace;
	readonly #known = new LRUCache<bigint, readonly string[]>({max: KNOWN_MAX});
	#mount: FollowedMount | undefined;
	#facts: CopyFacts | undefined;
	/** The facts that are on the disk. */
	#written: CopyFacts | undefined;
	#syncTimer: NodeJS.Timeout | undefined;
	/** Whether a look has checked all contents since the start. */
	#isVerified = false;
	/** The place in the ring up to which reports were handled, and that up to which all are in the copy. */
	#seen: number;
	#taken: number | undefined;
	/** Whether a handled change is missing in the copy, and how often one was. Only a look at the whole tree brings it. */
	#isBehind = true;
	#misses = 0;
	/** Whether a change was reported, since the last pass began, that is not where the report says. */
	#isSought = false;
	/** Whether the tree was too large when it was last measured. Only a look finds out that it no longer is. */
	#isTooLarge = false;
	/** Places in the ring: after the last change by users of this node, and after the last one by others. */
	#ownUpTo = 0;
	#othersUpTo = 0;
	/** Ends the wait for a report. */
	#wake = (): void => undefined;
	#isListening = false;
	/** Why the copy is not renewed, in words. */
	problem: string | undefined;
	/** Files that the last look could not read. */
	unreadable = 0;
	cluster: ClusterPace = {nodes: 0, slowdown: 1};
	/** While the overlay reads the copy, it does not change: the kernel would cut a new content at the length of the old one. */
	isServed = false;

	constructor(options: CopyFollowerOptions) {
		this.#o = options;
		this.#store = new CopyStore(options.directory, () => {
			// Not only at the end of a scan: it may take minutes, or hang with the mount.
			if (this.#mount !== undefined) this.#update(this.#mount, {updatedMs: Date.now(), quiet: false});
		});
		this.#ring = new ChangedRing(options.ring);
		this.#pace = new ScanPace(options.lookEveryMs);
		this.#seen = this.#ring.head;
		this.#facts = this.#written = factsIn(options.directory);
		this.#store.files = this.#facts?.files ?? 0;
		this.#store.bytes = this.#facts?.bytes ?? 0;
	}

	/** The facts of the copy, if it is of that filesystem. */
	copyOf(filesystem: string): CopyFacts | undefined {
		return this.#facts?.filesystem === filesystem ? this.#facts : undefined;
	}

	/** Duration of the last pass over the whole tree, in ms. */
	get lookMs(): number {
		return Math.round(this.#pace.lookMs);
	}

	/** Whether the copy has all changes by users of this node. */
	get isComplete(): boolean {
		const {head} = this.#ring;
		const taken = this.#taken;
		return taken !== undefined && ((taken - (head === this.#othersUpTo ? this.#ownUpTo : head)) | 0) >= 0;
	}

	/** Reports changes by users of other nodes; the arguments of `ChangedRing.noteName` for each. */
	changedElsewhere(changes: ReadonlyArray<Readonly<Parameters<ChangedRing['noteName']>>>): void {
		const before = this.#ring.head;
		if (before !== this.#othersUpTo) this.#ownUpTo = before;
		for (const change of changes) this.#ring.noteName(...change);
		this.#othersUpTo = this.#ring.head;
		// The serving threads have reported something in between.
		if (this.#othersUpTo !== ((before + changes.length) | 0)) this.#ownUpTo = this.#othersUpTo;
	}

	/**
	 * Follows this mount from now on, and no other. It goes on where it was if it can: otherwise each node would look at the whole tree just
	 * while the server set is changed.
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

	/** Stops following, and syncs the copy. A call that hangs in the mount is left behind. */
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
				// Checked after the rest: while changes go on, a due look would otherwise never happen.
				await (pace.isLookDue ? this.#lookAtAll(mount) : this.#lookAtReported(mount));
			} catch (error) {
				if (this.#mount === mount) this.#failed(error, start);
			}
		}
	}

	async #untilReport(limitMs: number): Promise<void> {
		// One wait in the ring at a time: it can't be called off.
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
		if (error instanceof ScanEnd && error.why === 'too large') {
			this.problem = error.message;
			// A tree that was too large would be too large again. After any other failure, the changes are still to be taken over.
			this.#handled(this.#ring.head, false);
			// Otherwise changes that go on would put the look off for ever.
			if (!this.#isTooLarge || this.#pace.isLookDue) this.#pace.tooLarge(startMs);
			this.#isTooLarge = true;
			return;
		}
		this.#pace.failed();
		// The loop watches the mount, and reports its loss.
		if (!(error instanceof ScanEnd)) this.#notWritten(error);
	}

	#notWritten(error: unknown): void {
		// Without the file's name, which is another one at each try.
		const {code, message} = error as NodeJS.ErrnoException;
		const why = code === 'EOPNOTSUPP' ? 'its filesystem has no extended attributes' : (code ?? message);
		const problem = `${this.#o.directory} can't be written: ${why}`;
		if (problem !== this.problem) this.#o.onProblem(`the copy is not followed: ${problem}`);
		this.problem = problem;
	}

	/** The reports up to that place were handled. @param areCopied whether all of them are in the copy */
	#handled(upTo: number, areCopied: boolean): void {
		this.#seen = upTo;
		if (!areCopied) {
			this.#isBehind = true;
			this.#misses++;
		}
		if (this.#isBehind) return;
		this.#taken = upTo;
		// A look ends also when it could not read some names, and one of them may be new.
		if (this.unreadable === 0) this.#ring.copiedUpTo(upTo);
	}

	/** Runs a scan of the mount. What it has changed counts, however it ends. @throws as `Scan`, also if another mount is followed by then */
	async #scan<T>(
		mount: FollowedMount,
		use: (scan: Scan) => Promise<T>,
		more: Pick<ScanOptions, 'between' | 'verifies' | 'isTooLarge'> = {},
	): Promise<T> {
		const mayGoOn = (): boolean => this.#mount === mount && !this.isServed;
		if (!mayGoOn()) throw new ScanEnd('stopped', 'the copy is read, or follows another mount');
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

	/** Repeats the pass while something changes, so that the copy is as of one moment. */
	async #lookAtAll(mount: FollowedMount): Promise<void> {
		const startMs = performance.now();
		await this.#store.prepare();
		// Somebody may have removed it.
		if (factsIn(this.#o.directory) === undefined) this.#facts = undefined;
		for (let passes = 1, isQuiet = false; !isQuiet && passes <= PASSES_MAX; passes++) {
			const [from, misses] = [this.#ring.head, this.#misses];
			this.#isSought = false;
			isQuiet = await this.#pass(mount);
			// Only now: a single file may have fitted while the whole tree was too large.
			this.problem = undefined;
			this.#isTooLarge = false;
			this.#isBehind &&= misses !== this.#misses;
			// The pass has seen all that was reported before it.
			this.#handled(((from - this.#seen) | 0) > 0 ? from : this.#seen, true);
		}
		this.#pace.looked(this.cluster, startMs);
		this.#seek();
	}

	/** A look at the whole tree finds a change whose place is not known, unless that look is known to fail. */
	#seek(): void {
		if (this.#isSought && this.problem === undefined) this.#pace.soon();
	}

	/** One pass over the whole tree. @returns whether it found no change */
	async #pass(mount: FollowedMount): Promise<boolean> {
		const {filesystem} = mount;
		const [checkedMs, startMs] = [Date.now(), performance.now()];
		const before = this.copyOf(filesystem);
		const first = {filesystem, checkedMs, updatedMs: checkedMs, quiet: false};
		// A pass may take long. Changes reported meanwhile don't wait for its end.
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
		// A process that was killed may have written other counts than its files have.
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
		// During a look the tree may fit again.
		const isTooLarge = this.#isTooLarge && !this.#pace.isLookDue;
		let [isFound, isRead] = [false, false];
		if (reported !== undefined)
			await this.#scan(
				mount,
				async scan => {
					isFound = await takeOver(scan, this.#known, reported.changes, later, hasOwn);
					isRead = isFound && scan.unreadable + scan.unsettled === 0;
				},
				{isTooLarge},
			);
		this.#handled(next, isRead);
		this.#isSought ||= !isFound;
		this.#pace.rest(startMs);
		this.#seek();
	}
}
