/**
 * Keeps the mirror in sync with the current mount. Reported changes are applied at once, and full scans find the
 * rest. Runs on the main thread; a call that hangs in a lost mount only occupies a thread of libuv's pool.
 */
import createDebug from 'debug';
import {open, withDescriptor} from '../../system/backing/files.ts';
import {describeError, HekafsError} from '../../system/errors.ts';
import {errnoName, getSystemCode} from '../../system/posix/errno.ts';
import {close, O} from '../../system/posix/files.ts';
import {HiddenDirectoryCheck} from '../../gluster/hidden-directories.ts';
import {type MountedRoot} from '../../system/posix/mount.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import type {BytePath} from '../../system/util/byte-path.ts';
import {type Task, TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {type Clock, withTimeout} from '../../system/util/wait.ts';
import {type Batches} from './batches.ts';
import {type ChangedFile, DirtyQueue, type RemoteChange, toRemoteChange} from './dirty-queue.ts';
import {DivergentPaths} from './divergent-paths.ts';
import {findDifferingPaths, LISTED_MIN_ENTRIES, type TreeListings} from './listings.ts';
import {MetadataCache} from './metadata-cache.ts';
import {MirrorProgress} from './progress.ts';
import {type TreeQuota} from './quota.ts';
import {RetryList} from './retry-list.ts';
import {PathIndex, type SavedIndex} from './path-index.ts';
import {type SavedMirror} from './resume-point.ts';
import {type ClusterScale, ScanSchedule} from './scan-schedule.ts';
import {MirrorReader} from './reader.ts';
import {
	fetchMirrorMetadata,
	MIRROR_FORMAT,
	MIRROR_TREE_NAME,
	type MirrorMetadata,
	readMirrorMetadata,
} from './record.ts';
import {Scan, ScanAbortedError, type ScanOptions} from './scan.ts';
import {openRoot} from './source.ts';
import {listNames, MirrorStore} from './store.ts';
import {applyChanges, type ChangeLocation, listPaths} from './apply-changes.ts';

const debug = createDebug('hekafs:mirror');

/** How often reported changes are applied while the bricks are being listed. */
const LISTING_POLL_MS = 100;

export interface MirrorUpdaterOptions {
	readonly tasks: TaskRunner;
	/** The mirror's directory; created with mode 0700. */
	readonly directory: string;
	/** Receives the mirror of another filesystem or lineage. Must be on the same disk. Default: none, so it is deleted. */
	readonly archiveDirectory?: string;
	/** Receives the mirror's size. */
	readonly quota: TreeQuota;
	/** Minimum interval between the routine scans, which find changes that bypass the overlay. */
	readonly scanEveryMs: number;
	/** The buffer of the `DirtyQueue` in which the serving threads report changes. */
	readonly ring: SharedArrayBuffer;
	readonly isHealed: ScanOptions['isHealed'];
	/** Called with a log message if the mirror cannot be written. */
	readonly onProblem: (problem: string) => void;
	/** Default: every file is read from the mount. */
	readonly batches?: Pick<Batches, 'stage'>;
	/** Default: full scans read the mount. */
	readonly listings?: TreeListings;
	/** Called at the end of each scan, so that the listener finds the new state in the mirror. */
	readonly onDifference?: ScanOptions['onDifference'];
	readonly beforeReplacing?: ScanOptions['beforeReplacing'];
}

/** The mount that is followed. */
interface FollowedMount {
	readonly root: MountedRoot;
	readonly hidden: HiddenDirectoryCheck | undefined;
	readonly filesystem: string;
	/** Each mount has its own task, so that a call that hangs in one does not block the next. */
	readonly task: Task;
	/** Cancels the timer that wakes the task. */
	cancelTimer: () => void;
}

/** Returns a change that compares a path again. Like a renamed directory, an unreadable one may lack any change below it. */
const toRescan = (path: BytePath): ChangedFile => ({
	path,
	file: 0n,
	directory: 0n,
	isRenamed: true,
	seen: undefined,
});

/** Runs the task that updates the mirror. */
export class MirrorUpdater {
	/** Fires when queued changes have been processed. */
	readonly advanced = new TaskEvent();
	readonly #options: MirrorUpdaterOptions;
	readonly #clock: Clock;
	readonly #store: MirrorStore;
	readonly #ring: DirtyQueue;
	readonly #progress: MirrorProgress;
	readonly #metadata: MetadataCache;
	readonly #schedule: ScanSchedule;
	readonly #retries: RetryList;
	readonly #divergent: DivergentPaths;
	readonly #index = new PathIndex();
	/** See `ScanOptions.suspects`. */
	readonly #suspects = new Set<bigint>();
	#mount: FollowedMount | undefined;
	/** The last result of `beginCheck`, until the changes before `head` are applied. */
	#check: {readonly head: number; readonly checkedMs: number} | undefined;
	/** The scans that are running, and those that have failed after a change since the last pass. */
	readonly #unfinished = new Set<Scan>();
	/** Set by `resume`; the result of `MirrorProgress.beginScan`. */
	#endResume: (() => void) | undefined;
	/** Whether a scan has verified all contents since startup. */
	#isVerified = false;
	/** Whether a change reported since the start of the last pass had no location. */
	#hasUnlocated = false;
	/** Whether a wait for the next queued change is pending. It cannot be cancelled, so all mounts share one. */
	#isListening = false;
	/** Why the mirror is not being updated, as a message for the admin. */
	problem: string | undefined;
	/** Duration of the last pass over the whole tree, in ms. */
	scanMs = 0;
	cluster: ClusterScale = {nodes: 0, slowdown: 1};
	/** The `struct statx` of the mirror's root, held in memory so that serving the mirror never waits for the disk. */
	rootAttributes: Buffer | undefined;
	/** Whether the mirror has replaced the mount. It is frozen then, because a failing mount's answers prove nothing. */
	isServed = false;

	constructor(options: MirrorUpdaterOptions) {
		this.#options = options;
		const clock = (this.#clock = options.tasks.clock);
		this.#store = new MirrorStore(options.directory, () => {
			this.#ring.markModified();
			// Do not wait for the end of the scan, which can take minutes or hang with the mount.
			if (this.#mount !== undefined) this.#update(this.#mount, {updatedMs: Date.now(), quiet: false});
		});
		this.#ring = new DirtyQueue(options.ring);
		this.#progress = new MirrorProgress(this.#ring);
		this.#divergent = new DivergentPaths(this.#ring);
		this.#schedule = new ScanSchedule(clock, options.scanEveryMs);
		this.#retries = new RetryList(clock);
		this.#metadata = new MetadataCache({
			clock,
			persist: async metadata => this.#store.sync(metadata),
			onError: error => this.#reportWriteError(error),
		});
		const metadata = readMirrorMetadata(options.directory);
		this.#metadata.load(metadata);
		this.rootAttributes = new MirrorReader(options.directory).rootAttributes();
		this.#store.files = metadata?.files ?? 0;
		this.#store.bytes = metadata?.bytes ?? 0;
		options.quota.add(this.#store.bytes, this.#store.entries);
	}

	/** Returns the mirror's metadata if it mirrors this filesystem. */
	getMetadata(filesystem: string): MirrorMetadata | undefined {
		return this.#metadata.get(filesystem);
	}

	/** The number of paths that repeatedly could not be read. */
	get unreadable(): number {
		return this.#retries.persistent;
	}

	/** See `MirrorProgress.isComplete`. */
	get isComplete(): boolean {
		return this.#progress.isComplete;
	}

	/** Queues changes made on other nodes. */
	queueRemoteChanges(changes: readonly RemoteChange[]): void {
		const before = this.#ring.head;
		for (const {path, file, ...report} of changes)
			if (file === undefined) this.#ring.noteName(path, report);
			else this.#ring.noteFile(file, path);
		this.#progress.noteRemoteChanges(before, changes.length);
	}

	/** See `MirrorProgress.releaseMirroredChanges`. */
	releaseMirroredChanges(): void {
		this.#progress.releaseMirroredChanges();
	}

	/** Makes `catchUp` wait for a complete pass that starts after this call. */
	distrust(): void {
		this.#progress.requireScan('distrusted');
	}

	/** Like `distrust`, but for the end of a heal, after which it may suffice to compare `DivergentPaths`. */
	noteHeal(): void {
		this.#progress.noteHeal();
		this.#queueDivergent();
	}

	/** See `DivergentPaths.observe`. */
	observeConnections(generation: number, servers: number): void {
		this.#divergent.observe(generation, servers);
		if (this.#divergent.isDue || this.#progress.isHealUnqueued) this.#wake();
	}

	#queueDivergent(): void {
		if (!this.#progress.isHealUnqueued || this.#divergent.isPending) return;
		const changes = this.#divergent.take();
		if (changes === undefined) {
			this.distrust();
			this.#schedule.scanWhenAffordable();
		} else this.queueRemoteChanges(changes);
		this.#progress.noteHealQueued();
		this.#wake();
	}

	/**
	 * Lists the paths at or below which the mirror may lack a change that has been queued. The attributes of their parent
	 * directories may be outdated too. The empty path stands for the root's own attributes.
	 * @returns undefined if any path may be outdated.
	 */
	listOutdatedPaths(): readonly BytePath[] | undefined {
		const {head} = this.#ring;
		const {needsScan, isHealUnqueued, consumed} = this.#progress;
		const queued = needsScan || isHealUnqueued ? undefined : this.#ring.readFrom(consumed);
		if (queued === undefined || ((queued.next - head) | 0) < 0) return undefined;
		if (queued.changes.some(({file, path}) => file === 0n && path === null)) return undefined;
		return [...this.#retries.paths, ...queued.changes.flatMap(change => listPaths(change, this.#index))];
	}

	/**
	 * Whether the changes that were queued before a position are in the mirror, and on disk.
	 * @param location Considers only the changes of this file or name.
	 */
	hasMirrored(position: number, location: ChangeLocation | undefined): boolean {
		if (this.#progress.isBehind || !this.#progress.hasConsumed(position)) return false;
		if (this.#retries.size === 0) return true;
		return (
			location !== undefined && !listPaths(location, this.#index).some(path => this.#retries.covers(path))
		);
	}

	/** Starts the full scan that `catchUp` waits for, if any, regardless of the rate limit. */
	scanNowIfNeeded(): void {
		if (!this.#progress.needsScan) return;
		this.#schedule.scanNow();
		this.#wake();
	}

	/**
	 * Hastens the queued changes, and schedules a full scan if one is needed.
	 * @param extent `readable` does not wait for the paths that are being retried. `listOutdatedPaths` names those.
	 * @returns A function that tells whether all changes queued so far are applied.
	 */
	catchUp(extent: 'all' | 'readable' = 'all'): () => boolean {
		const {head} = this.#ring;
		if (this.#progress.needsScan) this.#schedule.scanWhenAffordable();
		this.#progress.noteAwaited(head);
		if (this.#progress.needsScan || head !== this.#progress.consumed) this.#wake();
		return () => this.#progress.hasCaughtUp(head) && (extent === 'readable' || this.#retries.size === 0);
	}

	/**
	 * Starts a check, which advances the mirror's `checkedMs` to now or schedules the full scan that is needed first.
	 * @returns A function to call once the journals' changes are queued. `isIdle`: whether no writer was announced.
	 */
	beginCheck(): (isIdle: boolean) => void {
		const [checkedMs, consumed, mount] = [Date.now(), this.#progress.consumed, this.#mount];
		return isIdle => {
			if (mount === undefined || mount !== this.#mount || this.isServed) return;
			// Neither the queue nor `needsScan` shows yet what the heal has changed.
			if (this.#progress.isHealUnqueued) return;
			const {head} = this.#ring;
			if (this.#progress.needsScan) {
				this.#schedule.scanWhenAffordable();
				this.#wake();
			} else if (head !== this.#progress.consumed) this.#check = {head, checkedMs};
			else
				this.#update(mount, {
					checkedMs,
					...(isIdle && head === consumed && this.#retries.size === 0 && {quiet: true}),
				});
		};
	}

	/**
	 * Switches to following this mount. Resumes without a full scan if possible, since otherwise every node would scan
	 * the whole tree during a change of the server set.
	 */
	follow(root: MountedRoot, filesystem: string): void {
		this.#progress.switchMount(this.getMetadata(filesystem) !== undefined);
		if (this.#progress.isBehind) this.#schedule.scanNow();
		this.#endMount();
		const mount: FollowedMount = {
			root: {path: root.path, connection: root.connection},
			hidden: root.clientPid === undefined ? undefined : new HiddenDirectoryCheck(root.clientPid),
			filesystem,
			task: this.#options.tasks.run('update the mirror', {atLeastEveryMs: Infinity}, async () =>
				this.#run(mount),
			),
			cancelTimer: () => undefined,
		};
		this.#mount = mount;
		this.#wake();
	}

	/** False while a server is missing, and for a tree whose scan is cheap. */
	get canResume(): boolean {
		return this.#divergent.isFullyConnected && this.#store.files >= LISTED_MIN_ENTRIES;
	}

	/**
	 * Replaces the first scan by the queued changes. Requires `canResume`. Call directly after the first `follow`, and only
	 * if all changes since the `ResumePoint` are queued.
	 */
	resume(index: SavedIndex): void {
		this.#divergent.resume(this.#progress.consumed);
		this.#index.restore(index);
		this.#endResume = this.#progress.beginScan();
	}

	/**
	 * Call while all bricks are in sync, and the end of each heal has been noted.
	 * @returns A function to call after `stop`, once nothing is queued any more. It syncs the mirror, and resolves with
	 *   undefined if the mirror may lack a change that it cannot name. It throws the system error.
	 */
	beginSave(filesystem: string): () => Promise<SavedMirror | undefined> {
		const progress = this.#progress;
		const [from, wasCurrent] = [progress.consumed, this.listOutdatedPaths() !== undefined];
		return async () => {
			const [queued, metadata] = [this.#ring.readFrom(from), this.getMetadata(filesystem)];
			if (!wasCurrent || this.listOutdatedPaths() === undefined || this.#retries.size > 0) return undefined;
			if (queued === undefined || metadata?.format !== MIRROR_FORMAT) return undefined;
			await this.#store.waitForChanges();
			// Such a scan may have changed one name of a file, and not its others.
			if (this.#unfinished.values().some(({changes}) => changes > 0)) return undefined;
			await this.#store.sync(metadata);
			return {metadata, index: this.#index.save(), changes: queued.changes.map(toRemoteChange)};
		};
	}

	#endMount(): void {
		this.#mount?.cancelTimer();
		void this.#mount?.task.stop();
		this.#mount = undefined;
	}

	#wake(): void {
		this.#mount?.task.wake();
	}

	/** See `MirrorStore.whileFrozen`. */
	async whileFrozen<T>(use: () => Promise<T>): Promise<T> {
		return this.#store.whileFrozen(use);
	}

	/** Stops following and syncs the mirror. A call that hangs in the mount is abandoned. */
	async stop(): Promise<void> {
		this.#endMount();
		await this.flush();
	}

	/** Stops following, and moves the mirror to the archives. `follow` starts a new one. Throws the system error. */
	async archive(): Promise<void> {
		this.#endMount();
		this.#metadata.load(undefined);
		this.rootAttributes = undefined;
		this.#progress.switchMount(false);
		const {archiveDirectory} = this.#options;
		if (archiveDirectory !== undefined) await this.#store.archive(archiveDirectory, () => undefined);
	}

	/** Syncs the changes so far to disk. Never rejects. */
	async flush(): Promise<void> {
		await this.#metadata.flush();
	}

	/** Does all work that is due. */
	async #run(mount: FollowedMount): Promise<void> {
		const schedule = this.#schedule;
		while (this.#mount === mount) {
			this.#queueDivergent();
			const {head} = this.#ring;
			const dueMs = Math.min(schedule.nextScanMs, this.#getApplyTimeMs(head));
			if (this.#clock.now() < dueMs && !this.#divergent.isDue) {
				this.#scheduleRun(mount, head, dueMs);
				return;
			}
			const start = this.#clock.now();
			const reconcile = this.#options.quota.beginMirrorUpdate();
			try {
				if (this.#endResume !== undefined) await this.#applySinceResumePoint(mount, this.#endResume);
				else if (schedule.isScanDue) await this.#fullScan(mount);
				else if (this.#divergent.isDue) await this.#compareListings(mount, 'connected');
				else await this.#applyReported(mount);
				if (this.#progress.hasConsumed(head) && !this.#progress.isBehind)
					reconcile(this.#store, this.#retries.size === 0);
			} catch (error) {
				if (this.#mount === mount) this.#handleFailure(error, start);
			}
		}
	}

	/** Returns when the queued changes or the retries are due; Infinity if there are none. */
	#getApplyTimeMs(head: number): number {
		if (head === this.#progress.consumed)
			return Math.max(this.#retries.nextMs, this.#schedule.cooldownUntilMs);
		return this.#schedule.getApplyTimeMs(head, this.#progress.urgency);
	}

	/**
	 * Wakes the task at `dueMs`, or when the queue grows beyond `head`. The timer is not coalesced, because its delay
	 * bounds what the mirror lacks if quorum is lost.
	 */
	#scheduleRun(mount: FollowedMount, head: number, dueMs: number): void {
		if (this.#mount !== mount) return;
		mount.cancelTimer();
		mount.cancelTimer = this.#clock.after(Math.max(1, dueMs - this.#clock.now()), mount.task.wake);
		if (this.#isListening) return;
		this.#isListening = true;
		void this.#ring.waitBeyond(head).then(() => {
			this.#isListening = false;
			this.#wake();
		});
	}

	#handleFailure(error: unknown, startMs: number): void {
		this.#schedule.startCooldown(startMs);
		this.#schedule.recordFailure();
		// The control loop reports a lost mount.
		if (!(error instanceof ScanAbortedError)) this.#reportWriteError(error);
	}

	#reportWriteError(error: unknown): void {
		// Omit the file name, which differs on every attempt.
		const code = getSystemCode(error);
		const reason =
			code === 'EOPNOTSUPP'
				? 'its filesystem does not support extended attributes'
				: (code ?? describeError(error));
		const problem = `cannot write to ${this.#options.directory}: ${reason}`;
		if (problem !== this.problem) this.#options.onProblem(`the mirror is not being updated: ${problem}`);
		this.problem = problem;
	}

	/**
	 * Advances the consumed position.
	 * @param areApplied Whether all consumed changes are in the mirror or in `#retries`.
	 */
	#advance(upTo: number, areApplied: boolean): void {
		if (!areApplied) {
			this.#progress.requireScan('behind');
			this.#retries.clear();
		}
		this.#progress.advance(upTo, this.#retries);
		this.advanced.emit();
	}

	/** @throws ScanAbortedError unless the mirror may be updated from this mount. */
	#requireFollowing(mount: FollowedMount): void {
		if (this.#mount !== mount || this.isServed)
			throw new ScanAbortedError('stopped', 'the mirror is being served or follows another mount');
	}

	/**
	 * Runs a scan of the mount. Its changes are recorded even if it fails.
	 * @throws As `Scan`, including when the followed mount has changed meanwhile.
	 */
	async #scan<T>(
		mount: FollowedMount,
		use: (scan: Scan) => Promise<T>,
		more: Pick<ScanOptions, 'between' | 'verifies'> = {},
	): Promise<T> {
		const canContinue = (): boolean => this.#mount === mount && !this.isServed;
		this.#requireFollowing(mount);
		// A change by the scan of the previous mount may still be waiting for the disk.
		await this.#store.waitForChanges();
		const root = await openRoot(mount.root);
		if (root < 0) throw new ScanAbortedError('lost', `${mount.root.path}: ${errnoName(root)}`);
		const {isHealed, onDifference, beforeReplacing, listings, batches} = this.#options;
		const differences: Array<[path: BytePath, isSubtree: boolean]> = [];
		const scan = new Scan({
			root,
			store: this.#store,
			isHealed,
			mayHideDirectory: mount.hidden?.mayHide.bind(mount.hidden),
			onDifference: (...difference) => differences.push(difference),
			beforeReplacing,
			listings,
			known: this.#index,
			suspects: this.#hasOtherFormat(mount) ? {has: () => true} : this.#suspects,
			onCompare: path => this.#progress.beginComparison(path),
			onRootMirrored: statx => (this.rootAttributes = Buffer.concat([statx], STATX_SIZE)),
			canContinue,
			batches: batches && {source: batches, filesystem: mount.filesystem},
			...more,
		});
		let result: T;
		this.#unfinished.add(scan);
		try {
			result = await use(scan);
			// Once the changes count as applied, clients read them from the mirror and their marks are removed.
			await this.#store.syncChanges();
			if (this.#mount === mount) this.#unfinished.delete(scan);
		} finally {
			if (scan.changes === 0) this.#unfinished.delete(scan);
			close(root);
			for (const difference of differences) onDifference?.(...difference);
			if (scan.changes > 0 && this.#mount === mount)
				this.#update(mount, {updatedMs: Date.now(), quiet: false});
		}
		if (this.#mount !== mount) throw new ScanAbortedError('stopped', 'another mount is followed');
		return result;
	}

	/** See `MIRROR_FORMAT`. */
	#hasOtherFormat({filesystem}: FollowedMount): boolean {
		const metadata = this.getMetadata(filesystem);
		return metadata !== undefined && metadata.format !== MIRROR_FORMAT;
	}

	#update({filesystem}: FollowedMount, changed: Partial<MirrorMetadata>): void {
		this.#metadata.update(filesystem, {files: this.#store.files, bytes: this.#store.bytes, ...changed});
	}

	/**
	 * The mirror stays behind until it has these changes, because the marks of the earlier process rely on them. After any
	 * failure the full scan is still due.
	 */
	async #applySinceResumePoint(mount: FollowedMount, endScan: () => void): Promise<void> {
		const {head} = this.#ring;
		this.#endResume = undefined;
		await this.#applyReported(mount);
		if (!this.#progress.hasConsumed(head)) return;
		endScan();
		if (this.#progress.needsScan) return;
		this.#advance(this.#progress.consumed, true);
		this.#schedule.recordResume();
		debug('resumed without a scan');
	}

	/** Runs a full scan. One pass suffices, because the changes made during it are queued. */
	async #fullScan(mount: FollowedMount): Promise<void> {
		const startMs = this.#clock.now();
		await this.#store.prepare();
		const {directory, archiveDirectory} = this.#options;
		const found = await fetchMirrorMetadata(directory);
		// It may be the last copy of its files (invariant P7), even if its metadata is corrupt.
		if (found?.filesystem !== mount.filesystem && archiveDirectory !== undefined)
			await this.#store.archive(archiveDirectory, () => this.#requireFollowing(mount));
		// The mirror may have been deleted externally.
		if ((await fetchMirrorMetadata(directory)) === undefined) this.#metadata.load(undefined);
		// A killed process may have persisted wrong counts, on which the quota depends. A listing counts a larger tree.
		if (!this.#isVerified && this.#store.files < LISTED_MIN_ENTRIES) await this.#store.recount();
		const [from, endScan] = [this.#ring.head, this.#progress.beginScan()];
		const isRoutine = !this.#progress.needsScan;
		this.#hasUnlocated = false;
		this.#suspectQueued();
		await this.#pass(mount, isRoutine);
		endScan();
		this.#unfinished.clear();
		this.problem = undefined;
		// The pass covered everything reported before it started, unless it relied on one brick.
		this.#advance(isRoutine || this.#progress.hasConsumed(from) ? this.#progress.consumed : from, true);
		this.#schedule.recordScan(this.cluster, startMs);
		this.#scheduleSearch();
	}

	/** A pass stands in for the queued changes, so it must not skip their files. */
	#suspectQueued(): void {
		for (const {file, isRead} of this.#ring.readFrom(this.#progress.consumed)?.changes ?? [])
			if (file !== 0n && !isRead) this.#suspects.add(file);
	}

	/** Schedules a full scan to find a change whose path is unknown, unless that scan is bound to fail. */
	#scheduleSearch(): void {
		if (this.#hasUnlocated && this.problem === undefined) this.#schedule.scanSoon();
	}

	/** Runs one pass over the whole tree. */
	async #pass(mount: FollowedMount, isRoutine: boolean): Promise<void> {
		const {filesystem} = mount;
		const [checkedMs, startMs] = [Date.now(), this.#clock.now()];
		const before = this.getMetadata(filesystem);
		const first = {format: MIRROR_FORMAT, filesystem, checkedMs, updatedMs: checkedMs, quiet: false};
		const {revision} = this.#ring;
		const suspects = [...this.#suspects];
		this.#index.beginPass();
		const {scan, isWalked} = await this.#scan(
			mount,
			async each => {
				const paths = await this.#compareListings(mount, isRoutine && this.#isVerified ? 'one' : 'connected');
				if (paths === undefined) await (before === undefined ? each.buildTree(first) : each.scanAll());
				else if (this.#hasOtherFormat(mount)) {
					// The listings show only attributes. Batches also compare contents and extended attributes.
					const tops = await withDescriptor(
						open(`${this.#options.directory}/${MIRROR_TREE_NAME}`, O.PATH),
						listNames,
					);
					await each.scanPaths([...new Set(['' as const, ...tops, ...paths])], new Set(tops));
				} else
					await each.scanPaths([...new Set([...paths, ...suspects.flatMap(ino => this.#index.get(ino))])]);
				return {scan: each, isWalked: paths === undefined};
			},
			{between: async () => this.#applyIfDue(mount), verifies: !this.#isVerified},
		);
		const {files, bytes, changes, unreadable} = scan;
		this.#retries.update([], unreadable);
		if (!isWalked || unreadable.size === 0) this.#index.endPass();
		for (const ino of suspects)
			if (!this.#index.get(ino).some(path => this.#retries.covers(path))) this.#suspects.delete(ino);
		const isUnchanged = changes === 0 && this.#ring.revision === revision;
		// A killed process may have persisted counts that do not match the files.
		if (before === undefined || (isWalked && isUnchanged && unreadable.size === 0))
			Object.assign(this.#store, {files, bytes});
		if (before === undefined) this.#metadata.load({...first, files, bytes});
		this.scanMs = Math.round(this.#clock.now() - startMs);
		// A pass that has verified the contents, or during which much was copied, does not predict the next.
		if (this.#isVerified && 10 * (this.#ring.revision - revision) < this.#store.files)
			this.#schedule.recordPass(this.scanMs, this.#store.files);
		this.#isVerified = true;
		this.#update(mount, {
			checkedMs,
			quiet: isUnchanged,
			...(unreadable.size === 0 && {format: MIRROR_FORMAT}),
		});
		// Only `applyChanges` checks link counts.
		if (scan.linked.size > 0) await this.#applyWithRetries(mount, [...scan.linked].map(toRescan));
	}

	/**
	 * Returns the paths at which the bricks differ from the mirror, and indexes and counts the mirror's entries.
	 * @returns undefined if the mount must be scanned instead.
	 */
	async #compareListings(
		mount: FollowedMount,
		extent: 'one' | 'connected',
	): Promise<readonly BytePath[] | undefined> {
		const {listings} = this.#options;
		const endListing = extent === 'connected' ? this.#divergent.beginListing() : undefined;
		const hasMirror = this.getMetadata(mount.filesystem) !== undefined;
		if (listings === undefined || !hasMirror || this.#store.files < LISTED_MIN_ENTRIES) {
			endListing?.(0, []);
			return undefined;
		}
		const mirrored = this.#indexMirror(mount, listings);
		const compare = async (): Promise<readonly BytePath[]> => {
			const bricks = listings.listBricks(extent);
			const [paths, digests] = [await findDifferingPaths(mirrored, bricks), await mirrored];
			endListing?.(
				bricks.length,
				paths.map(path => ({...toRescan(path), isRenamed: !digests.has(path)})),
			);
			return paths;
		};
		const differing = compare().catch((error: unknown) => {
			debug('cannot compare the listings: %o', error);
			endListing?.(0, []);
			return undefined;
		});
		// The task does not wait for the listings if a reported change fails meanwhile.
		void differing.then(mount.task.wake);
		// A change that names only an inode would be lost before the index is complete.
		await mirrored.catch(() => undefined);
		while ((await withTimeout(differing, LISTING_POLL_MS, () => null, this.#clock)) === null)
			await this.#applyIfDue(mount);
		debug('differing paths: %o', await differing);
		return differing;
	}

	/** Returns the mirror's digests by path. */
	async #indexMirror(mount: FollowedMount, listings: TreeListings): Promise<ReadonlyMap<BytePath, number>> {
		const digests = new Map<BytePath, number>();
		let bytes = 0;
		for await (const page of listings.listMirror(!this.#isVerified))
			for (const [path, digest, ino, links, size] of page) {
				this.#requireFollowing(mount);
				digests.set(path, digest);
				if (path !== '') this.#index.addInode(BigInt(ino), links, path);
				bytes += size;
			}
		if (digests.size === 0) throw new HekafsError('HEKAFS_STATE_INVALID', 'the mirror was deleted');
		Object.assign(this.#store, {files: digests.size, bytes});
		return digests;
	}

	/** Called during a pass, which can take long. */
	async #applyIfDue(mount: FollowedMount): Promise<void> {
		if (this.#clock.now() >= this.#getApplyTimeMs(this.#ring.head)) await this.#applyReported(mount);
	}

	/** Applies the queued changes, and retries the unreadable paths that are due. */
	async #applyReported(mount: FollowedMount): Promise<void> {
		const startMs = this.#clock.now();
		const reported = this.getMetadata(mount.filesystem) && this.#ring.readFrom(this.#progress.consumed);
		const next = reported?.next ?? this.#ring.head;
		const isFound = reported !== undefined && (await this.#applyWithRetries(mount, reported.changes));
		this.#advance(next, isFound);
		if (this.#check !== undefined && this.#progress.hasConsumed(this.#check.head)) {
			if (!this.#progress.needsScan) this.#update(mount, {checkedMs: this.#check.checkedMs});
			this.#check = undefined;
		}
		this.#hasUnlocated ||= !isFound;
		this.#schedule.startCooldown(
			startMs,
			reported?.changes.map(({path}) => path),
		);
		this.#scheduleSearch();
	}

	/** @returns As `applyChanges`. */
	async #applyWithRetries(mount: FollowedMount, changes: readonly ChangedFile[]): Promise<boolean> {
		const startMs = this.#clock.now();
		const retried = this.#retries.listDue(new Set(changes.flatMap(change => listPaths(change, this.#index))));
		const apply = async (scan: Scan) => {
			const isFound = await applyChanges(scan, this.#index, this.#suspects, [
				...changes,
				...retried.map(toRescan),
			]);
			return {isFound, failed: scan.unreadable};
		};
		const {isFound, failed} = await this.#scan(mount, apply);
		this.#retries.update(retried, failed, this.#clock.now() - startMs);
		return isFound;
	}
}
