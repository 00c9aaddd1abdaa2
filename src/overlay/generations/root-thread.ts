/**
 * The root thread of one generation. It opens the root, refreshes the root's attributes, reclaims locks and finally
 * closes the generation's descriptors. Each of these can block on a dying mount, so no other thread does them.
 */
import {parentPort, workerData} from 'node:worker_threads';
import {LEASE_MARGIN_MS} from '../../store/lease/protocol.ts';
import {fstatfs, FUSE_SUPER_MAGIC, STATFS, STATFS_SIZE} from '../../system/posix/attributes.ts';
import {isErrno} from '../../system/posix/errno.ts';
import {close} from '../../system/posix/files.ts';
import {type MountedRoot, openMountedRoot} from '../../system/posix/mount.ts';
import {compactHeapBeforeSleep} from '../../system/posix/process-memory.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {monotonicMs, steadyMs} from '../../system/util/steady-clock.ts';
import {HandleReopener} from '../reopen-handles.ts';
import {BrickConnections} from '../locks/brick-connections.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {LockReclaimer} from './lock-reclaim.ts';
import {LockGracePeriod} from '../locks/grace-period.ts';
import {InodeResolver, statDescriptor} from '../inode-resolver.ts';
import {resolvePath} from '../tables/inode-table.ts';
import {
	REQUEST_COUNTERS,
	ROOT_ENDED,
	type LockCondition,
	type RootMessage,
	type RootTask,
	type RootThreadData,
	ROOT_RUN,
	ROOT_SUPERSEDED,
} from './root-protocol.ts';
import {openTables} from '../shared-state.ts';

/**
 * How long a retired descriptor stays open for threads that have just read its number. This exceeds the request
 * deadlines.
 */
const RETIRED_GRACE_MS = 15_000;
const SWEEP_EVERY_MS = 1000;
const RETRY_MS = 50;
/**
 * Interval of lock checks. Clients take up to 3 s to reconnect to a restarted brick, and no two bricks return within
 * one interval.
 */
const LOCKS_EVERY_MS = 250;
/** A handle that is opened just after one check waits for two intervals, which must fit into the lease's margin. */
const DEFER_OPEN_MS = LEASE_MARGIN_MS / 2;

const {state, stop: stopBuffer} = workerData as RootThreadData;
const stop = new Int32Array(stopBuffer);
const {root, directories, knownFiles, burstLocks, handles, held, inodes} = openTables(state);
const attributes = Buffer.alloc(STATX_SIZE);
const filesystem = Buffer.alloc(STATFS_SIZE);

const resolver = new InodeResolver(inodes, handles, directories);
const connections = new BrickConnections(state.connections, root, resolver);
const gracePeriod = new LockGracePeriod(root, resolver);
const reopener = new HandleReopener({handles, held, resolver, root, connections, gracePeriod});

const post = (message: RootMessage): void => parentPort?.postMessage(message);

/** The generation that `run` serves. */
let generation = 0;

const postLostLock = (nodeid: number): void =>
	post({kind: 'lock lost', path: resolvePath(inodes, {nodeid})?.toString() ?? 'a deleted file'});

/**
 * Moves all locks to this generation immediately. If a lock waited for its holder's next call, another node could
 * acquire it first.
 * @returns False if the mount failed for some lock and the call must be retried.
 */
const moveLocks = (): boolean => {
	if (!reopener.reopenAll(held.holders(), generation, {check: false})) return false;
	post({kind: 'locks moved'});
	return true;
};

let areLocksKnown = true;
const handledRequests = {checked: 0, known: 0};
/** Returns whether the condition has been requested since the last call. */
const takeRequest = (condition: LockCondition): boolean => {
	const before = handledRequests[condition];
	handledRequests[condition] = Atomics.load(stop, REQUEST_COUNTERS[condition]);
	return handledRequests[condition] !== before;
};

const maintainLocks = (reclaimer: LockReclaimer): void => {
	const shouldCheck = takeRequest('checked');
	const shouldReclaim = takeRequest('known');
	if (!shouldCheck && !shouldReclaim && !held.mayHaveLocks) return;
	// Query the bricks before counting connections, so that the count reveals a reconnect in between.
	const isUp = shouldCheck && connections.getLockQuorum(generation, 0) !== undefined;
	const areChecked = reclaimer.check() && isUp;
	if (shouldCheck) post({kind: 'locks checked', all: areChecked});
	areLocksKnown = reclaimer.reclaim(shouldReclaim);
	if (shouldReclaim) post({kind: 'locks known', all: areLocksKnown});
};

/** The handles without a descriptor that were found at `foundAtMs`. */
let deferred = {handles: new Array<number>(), foundAtMs: 0};

/**
 * Opens the backing files of handles that were opened from the mirror and are still open, before the lease ends and
 * another node can remove or move them. Most handles are closed sooner, and never cost the servers a request.
 */
const openDeferredHandles = (): void => {
	if (deferred.handles.length > 0 && monotonicMs() < deferred.foundAtMs + DEFER_OPEN_MS) return;
	for (const fh of deferred.handles) reopener.withHandle(fh, generation, () => 0);
	deferred = {handles: handles.takeDeferred(), foundAtMs: monotonicMs()};
};

const runMainLoop = (fd: number): void => {
	const reclaimer = new LockReclaimer({generation, held, reopener, connections, onLost: postLostLock});
	let currentSinceMs: number | undefined;
	let locksMoved = false;
	let grantsLocks = false;
	const nextDelayMs = (): number => {
		if (deferred.handles.length > 0 && root.generation === generation) return DEFER_OPEN_MS;
		if (!areLocksKnown || (currentSinceMs !== undefined && !(locksMoved && grantsLocks))) return RETRY_MS;
		if (held.mayHaveLocks) return LOCKS_EVERY_MS;
		return handles.hasRetired ? SWEEP_EVERY_MS : Infinity;
	};
	const getSleepMs = (): number => Math.min(nextDelayMs(), burstLocks.getRemainingMs(generation));
	for (
		let requestCount = root.requests;
		Atomics.load(stop, 0) === ROOT_RUN;
		requestCount = root.awaitRequest(requestCount, getSleepMs())
	) {
		burstLocks.releaseExpired(generation);
		if (root.generation !== generation) continue;
		currentSinceMs ??= steadyMs();
		locksMoved ||= moveLocks();
		grantsLocks ||= gracePeriod.tryEnd(generation, currentSinceMs);
		if (root.stale && statDescriptor(fd, attributes) === 0) root.store(generation, attributes);
		root.completeRefresh();
		openDeferredHandles();
		maintainLocks(reclaimer);
		if (handles.hasRetired) closeAll(handles.takeRetired(generation, RETIRED_GRACE_MS));
		if (getSleepMs() === Infinity) compactHeapBeforeSleep();
	}
};

const closeAll = (descriptors: readonly number[]): void => {
	for (const fd of descriptors) close(fd);
};

const sweepCaches = (): void => {
	burstLocks.release(generation);
	closeAll([...directories.sweep(generation), ...knownFiles.sweep(generation)]);
};

const cleanUp = (): void => {
	while (Atomics.load(stop, 0) !== ROOT_ENDED) {
		sweepCaches();
		closeAll(handles.takeRetired(generation, RETIRED_GRACE_MS));
		if (!handles.hasGeneration(generation)) break;
		Atomics.wait(stop, 0, ROOT_SUPERSEDED, SWEEP_EVERY_MS);
	}
	if (Atomics.load(stop, 0) === ROOT_ENDED) closeAll(handles.takeAll(generation));
	sweepCaches();
};

const run = (mounted: MountedRoot): void => {
	const fd = openMountedRoot(mounted);
	const statfsResult = isErrno(fd) ? fd : fstatfs(fd, filesystem);
	const result = isErrno(statfsResult) ? statfsResult : statDescriptor(fd, attributes);
	if (result < 0) {
		if (fd >= 0) close(fd);
		post({kind: 'failed', errno: result});
		return;
	}
	const pinned = directories.add({nodeid: ROOT_NODEID, inodeGeneration: 0, generation}, fd);
	const isFuse = filesystem.readBigUInt64LE(STATFS.type) === FUSE_SUPER_MAGIC;
	post({kind: 'opened', attributes: Uint8Array.from(attributes), isFuse});
	runMainLoop(fd);
	directories.unpin(pinned);
	cleanUp();
	if (pinned.slot < 0) close(fd);
};

// The thread is started in advance and waits here for its generation.
parentPort!.once('message', (task: RootTask) => {
	if (task === null) return;
	generation = task.generation;
	run(task.mounted);
});
post({kind: 'ready'});
