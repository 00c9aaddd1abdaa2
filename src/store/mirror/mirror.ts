/** The mirror's facade: follows the current mount, and serves reads when the control loop requests it. */
import createDebug from 'debug';
import {describeError} from '../../system/errors.ts';
import {type JournalRecord} from '../journal/format.ts';
import {isRetryable} from '../availability.ts';
import {type StoreNode} from '../node.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {type StatusReport} from '../../membership/report.ts';
import {computeSetId, formatLineageId, type ServerSet} from '../../membership/server-set.ts';
import {Errno} from '../../system/posix/errno.ts';
import {type MountedRoot} from '../../system/posix/mount.ts';
import {times} from '../../system/times.ts';
import {
	assumeBytePath,
	type BytePath,
	pathToBytes,
	splitNames,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {type Task, type TaskEvent} from '../../system/util/tasks.ts';
import {pollUntil, withTimeout} from '../../system/util/wait.ts';
import {DirtyQueue, type RemoteChange} from './dirty-queue.ts';
import {MirrorUpdater, type MirrorUpdaterOptions} from './updater.ts';
import {PendingCommits} from './pending-commits.ts';
import {type TreeQuota} from './quota.ts';
import {type MirrorMetadata} from './record.ts';
import {toChanges} from './record-changes.ts';
import {type ResumePoint} from './resume-point.ts';
import {ScanAbortedError} from './scan.ts';
import {type SeenMark, SeenMarks} from './seen-marks.ts';

const debug = createDebug('hekafs:mirror');

/** Allows for node clocks that are 30 s apart. */
const RECENT_MS = 60_000;
/** The minimum interval of the routine scans. */
const SCAN_EVERY_MS = 300_000;

/** The records of a larger transaction could overflow the queue, which requires a full scan. */
const LARGE_TRANSACTION = 1000;

/** The state of this node's mirror, as seen by the control loop. */
export interface MirrorState {
	/** Undefined if there is no mirror of this filesystem. */
	readonly mirror: {readonly checkedMs: number} | undefined;
	/** Why the mirror is not being updated. */
	readonly problem: string | undefined;
}

/** What a worker thread asks of the main thread before a client learns of a state that the mirror lacks. */
export type SeenRequest =
	/** Write these marks to the disk. */
	| {readonly kind: 'mark'; readonly marks: readonly SeenMark[]}
	/** Learn the paths of all transactions that have ended. */
	| {readonly kind: 'commits'};

/** The subset of the overlay that the mirror uses; see src/overlay/overlay.ts. */
export interface MirrorOverlay {
	readonly changed: SharedArrayBuffer;
	readonly quota: TreeQuota;
	serveMirror(rootAttributes: Buffer): void;
	serveMount(): void;
}

/** The subset of the controller state that the mirror uses; see src/heal/controller-state.ts. */
export interface ClusterNode extends StoreNode {
	readonly state: NodeState | undefined;
	readonly current:
		| (MountedRoot & {readonly generation: number; readonly set?: ServerSet | undefined})
		| undefined;
	readonly switching: {readonly isDeferred: boolean};
	scaleInterval(intervalMs: number): number;
}

export type MirrorOptions = Pick<
	MirrorUpdaterOptions,
	'directory' | 'archiveDirectory' | 'isHealed' | 'onProblem' | 'batches' | 'listings' | 'onDifference'
> & {
	/** Reads the arguments for `setBasis`, and whether no writer is announced. Rejects without quorum. */
	readonly readBasis: () => Promise<{
		readonly scanStamp: bigint;
		readonly syncEpoch: number;
		readonly isIdle: boolean;
	}>;
	/** As `BarrierWatcher.wait`. */
	readonly awaitBarrier?: (path: BytePath) => Promise<void>;
	/** Queues the journals' new records, or rejects. Relies on their timestamps unless `isExact`. */
	readonly readJournals: (isExact: boolean) => Promise<void>;
	/** The result of `takeResumePoint`. */
	readonly resumePoint?: ResumePoint | undefined;
	/** Whether the journals continue at the point, and `haveServersKeptRunning`. Called after they have been read. */
	readonly mayResume?: (point: ResumePoint, set: ServerSet) => Promise<boolean>;
};

/** This node's verified, read-only mirror of the filesystem. It serves reads under a lease, and without quorum. */
export class Mirror {
	readonly #updater: MirrorUpdater;
	readonly #commits: PendingCommits;
	readonly #marks: SeenMarks;
	readonly #queue: DirtyQueue;
	readonly #overlay: MirrorOverlay;
	readonly #node: () => ClusterNode;
	#followed = 0;
	#isStopped = false;
	/** Whether a call of `awaitDisk` has timed out, and its writes have yet to end. */
	#isDiskStalled = false;
	readonly #options: MirrorOptions;
	readonly #checks: Task;
	/** Whether the last decision of the control loop has verified the current mount. */
	#isAgreed = false;
	/** When the last check ended; Infinity while one runs. */
	#checkEndedMs = -Infinity;
	/** Follows the first mount once the first check has ended. */
	#afterCheck: (() => void) | undefined;
	/** Until the first check. */
	#resumePoint: ResumePoint | undefined;
	/** The last arguments of `setBasis`. */
	#basis: {readonly scanStamp: bigint; readonly syncEpoch: number} | undefined;
	/** The paths that are queued for the last large transaction. */
	#large = {id: '', paths: new Set<BytePath>()};
	/** Whether the mirror's disk has a fault. Reads then go to the servers as long as those have quorum. */
	isDiskFailing = false;

	constructor({resumePoint, ...options}: MirrorOptions, overlay: MirrorOverlay, node: () => ClusterNode) {
		const {tasks} = node();
		this.#updater = new MirrorUpdater({
			...options,
			tasks,
			scanEveryMs: SCAN_EVERY_MS,
			ring: overlay.changed,
			quota: overlay.quota,
			beforeReplacing: async path => {
				await options.awaitBarrier?.(path).catch((error: unknown) => {
					throw new ScanAbortedError('lost', describeError(error));
				});
				await this.#commits.save();
			},
		});
		this.#resumePoint = resumePoint;
		this.#updater.queueRemoteChanges(resumePoint?.changes ?? []);
		this.#commits = new PendingCommits(options.directory, this.#updater, tasks);
		this.#queue = new DirtyQueue(overlay.changed);
		this.#marks = new SeenMarks(options.directory, this.#queue, this.#updater, tasks);
		this.#overlay = overlay;
		this.#node = node;
		this.#options = options;
		this.#checks = tasks.run(
			'check the mirror',
			{atLeastEveryMs: () => (this.#mayCheck ? node().scaleInterval(times.mirrorCheckMs) : Infinity)},
			async () => (this.#mayCheck ? this.#check() : undefined),
		);
	}

	/** A node that defers a switch has a fenced mount. */
	get #mayCheck(): boolean {
		return this.#isAgreed && !this.#node().switching.isDeferred;
	}

	/** Returns the state from which the control loop reports the mirror's age and problems. */
	getState(): MirrorState {
		const metadata = this.#getMetadata();
		return {
			mirror: metadata === undefined ? undefined : {checkedMs: metadata.checkedMs},
			problem: this.#updater.problem,
		};
	}

	/** Why the mirror cannot become current, however long a reader waits. */
	get obstacle(): string | undefined {
		return this.isDiskFailing ? 'its disk is failing' : this.#updater.problem;
	}

	/** Serves reads from the mirror, if there is one, and freezes it. */
	serve(): void {
		const {rootAttributes} = this.#updater;
		if (this.#getMetadata() === undefined || rootAttributes === undefined) return;
		if (!this.#updater.isServed) {
			this.#updater.releaseMirroredChanges();
			// The serving threads read the pending commits from the disk, which may be full, read-only or slow.
			this.#updater.queueRemoteChanges(
				this.#commits.listUnsaved().map(path => ({path: pathToBytes(path), seen: 'committed'})),
			);
		}
		this.#overlay.serveMirror(rootAttributes);
		this.#updater.isServed = true;
	}

	/** Serves reads from the mount again and unfreezes the mirror. Idempotent. */
	serveMount(): void {
		if (!this.#updater.isServed) return;
		this.#overlay.serveMount();
		this.#updater.isServed = false;
	}

	/**
	 * Queues the changes that have not passed this node's overlay: those of other nodes, and of transactions.
	 * @param areNew False for records replayed at startup without a resume point. The first scan covers all but the most recent of those.
	 */
	applyRemoteRecords(records: readonly JournalRecord[], areNew: boolean): void {
		const sinceMs = areNew ? 0 : Date.now() - RECENT_MS;
		const recent = records.filter(({timeMs}) => timeMs > sinceMs);
		this.#updater.queueRemoteChanges(recent.flatMap(record => this.#summarize(record) ?? toChanges(record)));
		const mirroredMs = areNew ? 0 : (this.#getMetadata()?.checkedMs ?? Date.now()) - RECENT_MS;
		const committed = records.filter(
			({transaction, timeMs}) => transaction !== undefined && timeMs > mirroredMs,
		);
		this.#commits.add(committed);
		// The reader of a committed file then requests its mark again, and so waits until these paths are on disk.
		if (committed.length > 0) this.#queue.endMarkEpoch();
	}

	/**
	 * Serves a worker's request. Never rejects.
	 * @returns 0; -ENOTCONN if the mount is unavailable; -EAGAIN if the client may get its reply, but the transactions are
	 *   not known yet.
	 */
	async handleSeen(request: SeenRequest): Promise<0 | Errno> {
		if (request.kind === 'commits') return this.#readCommits();
		this.#marks.add(request.marks);
		await this.awaitDisk();
		return 0;
	}

	async #readCommits(): Promise<0 | Errno> {
		const reading = this.#options.readJournals(false).then(
			() => 0 as const,
			// An internal file in split brain must not stop the reads.
			(error: unknown) => (isRetryable(error) ? Errno.ENOTCONN : 0),
		);
		if (this.#basis !== undefined) return reading;
		// After a start, all journals are read from their beginning, which can outlast a request's deadline.
		const waitMs = this.#marks.coversEverything ? 0 : times.markWaitMs;
		const result = await withTimeout(reading, waitMs, () => undefined, this.#node().tasks.clock);
		if (result !== undefined) return result;
		this.#marks.addEverything();
		await this.awaitDisk();
		return Errno.EAGAIN;
	}

	/**
	 * Resolves when the marks and the paths of the known transactions are on disk. Does not wait for a disk that fails or
	 * stalls, because the node then keeps working through the servers (invariant P14). Never rejects.
	 */
	async awaitDisk(): Promise<void> {
		if (this.#isDiskStalled) return;
		const saving = Promise.allSettled([this.#marks.save(), this.#commits.save()]);
		const onTimeout = (): void => {
			this.#isDiskStalled = true;
			void saving.then(async () => {
				this.#isDiskStalled = false;
				await this.awaitDisk();
			});
		};
		await withTimeout(saving, times.markWaitMs, onTimeout, this.#node().tasks.clock);
	}

	/**
	 * Replaces the records of a large transaction by one recursive comparison of its directory. A transaction is recorded
	 * only after all its changes, so that comparison covers the later records too.
	 */
	#summarize({transaction, operation, path, to}: JournalRecord): readonly RemoteChange[] | undefined {
		if (transaction === undefined || transaction.changes <= LARGE_TRANSACTION) return undefined;
		// A comparison with the mount can miss new extended attributes of a directory (GLUSTER.md G36).
		if (operation === 'chmod') return undefined;
		if (this.#large.id !== transaction.id) this.#large = {id: transaction.id, paths: new Set()};
		const names = splitNames(toBytePath(to ?? path!));
		const top = assumeBytePath(names.slice(0, transaction.top.split('/').length).join('/'));
		if (this.#large.paths.has(top)) return [];
		this.#large.paths.add(top);
		return [{path: pathToBytes(top), isRenamed: true}];
	}

	/**
	 * Makes `catchUp` wait for a comparison if the tree may have changed in ways that the journals do not show. Call after
	 * reading the journals to their end, so that the scan covers the records that are skipped at startup.
	 * @param scanStamp As in `WritersState`.
	 * @param syncEpoch From `GateReader`, read before the scan stamp.
	 */
	setBasis(scanStamp: bigint, syncEpoch: number): void {
		if (scanStamp !== this.#basis?.scanStamp) this.#updater.distrust();
		else if (syncEpoch !== this.#basis.syncEpoch) this.#updater.noteHeal();
		this.#basis = {scanStamp, syncEpoch};
	}

	/** See `MirrorUpdater.listOutdatedPaths`. */
	listOutdatedPaths(): readonly BytePath[] | undefined {
		return this.isDiskFailing ? undefined : this.#updater.listOutdatedPaths();
	}

	/** See `MirrorUpdater.catchUp`. */
	catchUp(extent?: 'all' | 'readable'): () => boolean {
		const isCurrent = this.#updater.catchUp(extent);
		return () => !this.isDiskFailing && isCurrent();
	}

	/** See `MirrorUpdater.advanced`. */
	get advanced(): TaskEvent {
		return this.#updater.advanced;
	}

	/**
	 * Compares paths again that a reader has found in another version on the servers.
	 * @param isDeep Whether to compare everything below them too.
	 */
	recheck(paths: readonly BytePath[], isDeep: boolean): void {
		this.#updater.queueRemoteChanges(paths.map(path => ({path: pathToBytes(path), isRenamed: isDeep})));
	}

	/** See `MirrorUpdater.scanNowIfNeeded`. */
	scanNowIfNeeded(): void {
		this.#updater.scanNowIfNeeded();
	}

	/** See `MirrorStore.whileFrozen`. */
	async whileFrozen<T>(use: () => Promise<T>): Promise<T> {
		return this.#updater.whileFrozen(use);
	}

	/** Requests a full scan, for changes that no journal may show. */
	requestFullScan(): void {
		this.#updater.queueRemoteChanges([{path: null}]);
	}

	/**
	 * Starts following the current generation once it is verified. Called after each decision of the control loop.
	 * @param nodes Number of nodes in the cluster.
	 * @param isFullyConnected Whether the current mount is connected to all its servers.
	 */
	tick(agreed: boolean, nodes: number, isFullyConnected: boolean): void {
		const node = this.#node();
		const {current} = node;
		this.#updater.cluster = {nodes, slowdown: node.scaleInterval(1)};
		this.#overlay.quota.setUsageKnown(this.#getMetadata() !== undefined && this.obstacle === undefined);
		this.#isAgreed = agreed && current?.set !== undefined && node.state !== undefined;
		const servers = this.#isAgreed && isFullyConnected ? current?.set?.servers.length : undefined;
		this.#updater.observeConnections(current?.generation ?? 0, servers ?? 0);
		if (!this.#isAgreed || current?.set === undefined) return;
		// Checks pause without a verified mount, and the interval gets shorter when an idle node is used.
		if (node.ports.now() >= this.#checkEndedMs + node.scaleInterval(times.mirrorCheckMs)) this.#checks.wake();
		const {generation, set} = current;
		if (generation === this.#followed) return;
		const follow = (): void => {
			if (!this.#isStopped) this.#updater.follow(current, formatLineageId(set));
		};
		// The first basis requires a scan that starts after it, so an earlier scan would have to be repeated.
		this.#afterCheck = this.#followed === 0 ? follow : undefined;
		this.#followed = generation;
		if (this.#afterCheck === undefined) follow();
	}

	/** Finds out whether the mirror is current, at a cost that does not depend on the tree. Never rejects. */
	async #check(): Promise<void> {
		const {readBasis, readJournals} = this.#options;
		const [finish, basis] = [this.#updater.beginCheck(), this.#basis];
		const [point, mount] = [this.#resumePoint, this.#node().current];
		let isResumable = false;
		this.#resumePoint = undefined;
		this.#checkEndedMs = Infinity;
		try {
			const {scanStamp, syncEpoch, isIdle} = await readBasis();
			const mayBecomeQuiet = isIdle && this.#getMetadata()?.quiet === false;
			await readJournals(mayBecomeQuiet || this.#basis === undefined);
			// A proof may have set a newer basis meanwhile. A scan during a heal would have to be repeated after it.
			if (this.#basis === basis) this.setBasis(scanStamp, syncEpoch || (basis?.syncEpoch ?? 0));
			finish(mayBecomeQuiet);
			if (point !== undefined && mount?.set !== undefined && this.#updater.canResume)
				isResumable = (await this.#options.mayResume?.(point, mount.set)) === true;
		} catch {
			// The control loop reports a lost mount, and the mirror's age shows any other failure.
		}
		this.#checkEndedMs = this.#node().ports.now();
		this.#afterCheck?.();
		if (point !== undefined) debug('resume point: %o', {isResumable, canResume: this.#updater.canResume});
		// Without `#afterCheck`, the mount was replaced meanwhile, and its scan has begun.
		isResumable &&= this.#afterCheck !== undefined && this.#updater.canResume;
		if (isResumable && point!.scanStamp === this.#basis?.scanStamp) this.#updater.resume(point!.index);
		this.#afterCheck = undefined;
	}

	/**
	 * Call at shutdown, while the gate is still open.
	 * @returns undefined unless all bricks are in sync. Otherwise a function as from `MirrorUpdater.beginSave`.
	 */
	beginSave(): (() => Promise<Omit<ResumePoint, 'inSyncMs' | 'journals'> | undefined>) | undefined {
		const {current, ports} = this.#node();
		const [set, basis] = [current?.set, this.#basis];
		if (set === undefined || !ports.gate.isHealed || basis?.syncEpoch !== ports.gate.syncEpoch)
			return undefined;
		const saveMirror = this.#updater.beginSave(formatLineageId(set));
		return async () => {
			const isUsable = this.obstacle === undefined && this.#commits.listUnsaved().length === 0;
			const saved = isUsable ? await saveMirror() : undefined;
			return saved && {...saved, setId: computeSetId(set), scanStamp: basis.scanStamp};
		};
	}

	/** Returns the mirror's section of the status report. */
	report(nowMs = Date.now()): StatusReport['mirror'] {
		const {problem, unreadable, scanMs: lookMs} = this.#updater;
		const metadata = this.#getMetadata();
		return {
			serving: this.#updater.isServed,
			checkedAt: metadata === undefined ? null : new Date(metadata.checkedMs).toISOString(),
			updatedAt: metadata === undefined ? null : new Date(metadata.updatedMs).toISOString(),
			ageSeconds:
				metadata === undefined ? null : Math.max(0, Math.round((nowMs - metadata.checkedMs) / 1000)),
			files: metadata?.files ?? 0,
			bytes: metadata?.bytes ?? 0,
			quiet: metadata?.quiet ?? false,
			// A restart would make the marked files unreadable. Waiting for the mark of an unreadable file would be in vain.
			complete: this.#updater.isComplete && (unreadable > 0 || this.#marks.isEmpty),
			unreadable,
			lookMs,
			problem: problem ?? null,
		};
	}

	/** Stops serving the mirror and archives it. A new one is made once a mount is verified again. */
	async archive(): Promise<void> {
		this.#followed = 0;
		this.#afterCheck = undefined;
		const archived = this.#updater.archive();
		this.serveMount();
		await archived;
	}

	/** Stops following and syncs the mirror to disk. */
	async stop(): Promise<void> {
		this.#isStopped = true;
		// A check may hang in the mount.
		void this.#checks.stop();
		// After the next start, the files that are still marked are unreadable until there is a quorum.
		if (!this.#updater.isServed && !this.#marks.isEmpty) {
			this.#updater.catchUp();
			const schedule = {
				intervalMs: times.markPollMs,
				timeoutMs: times.markWaitMs,
				clock: this.#node().tasks.clock,
			};
			await pollUntil(() => this.#marks.isEmpty, schedule);
		}
		this.#marks.stop();
		this.#commits.stop();
		await this.#updater.stop();
	}

	#getMetadata(): MirrorMetadata | undefined {
		const set = this.#node().state?.set;
		return set && this.#updater.getMetadata(formatLineageId(set));
	}
}
