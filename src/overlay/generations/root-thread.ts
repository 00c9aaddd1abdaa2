/**
 * The root thread of one generation. It opens the root, refreshes the root's attributes, reclaims locks and finally
 * closes the generation's descriptors. Each of these can block on a dying mount, so no other thread does them.
 */
import {once} from 'node:events';
import {parentPort, workerData} from 'node:worker_threads';
import {fstatfs, FUSE_SUPER_MAGIC, STATFS, STATFS_SIZE} from '../../posix/attributes.ts';
import {ERRNO} from '../../posix/errno.ts';
import {close} from '../../posix/files.ts';
import {type MountedRoot, openMountedRoot} from '../../posix/mount.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {steadyMs} from '../../util/steady-clock.ts';
import {Bindings} from '../reopen-handles.ts';
import {BrickConnections} from '../locks/brick-connections.ts';
import {ROOT_NODE} from '../tables/inode-layout.ts';
import {LockKeeper} from './lock-reclaim.ts';
import {NewLocks} from '../locks/grace-period.ts';
import {Nodes, statDescriptor} from '../inode-resolver.ts';
import {pathOf} from '../tables/inode-table.ts';
import {
	ASKED,
	ENDED,
	type LocksAre,
	type RootMessage,
	type RootTask,
	type RootThreadData,
	RUN,
	SUPERSEDED,
} from './root-protocol.ts';
import {openTables} from '../shared-state.ts';

/**
 * How long a retired descriptor stays open for threads that have just read its number. This exceeds the request
 * deadlines.
 */
const RETIRED_GRACE_MS = 15_000;
const SWEEP_EVERY_MS = 1000;
const SOON_MS = 50;
/**
 * Interval of lock checks. Clients take up to 3 s to reconnect to a restarted brick, and no two bricks return within
 * one interval.
 */
const LOCKS_EVERY_MS = 250;

const {state, stop: stopBuffer} = workerData as RootThreadData;
const stop = new Int32Array(stopBuffer);
const {root, directories, handles, held, inodes, lateOpens} = openTables(state);
const attributes = Buffer.alloc(STATX_SIZE);
const filesystem = Buffer.alloc(STATFS_SIZE);

/** This thread only reopens files that were already open, so cached dentries are sufficient. */
const NO_DOUBTS = {
	isShared: false,
	mustRevalidateAttributes: false,
	mustRevalidateNames: false,
	dentriesMayBeStale: false,
	locks: 0,
};

const nodes = new Nodes(inodes, handles, directories, NO_DOUBTS);
const connections = new BrickConnections(state.connections, root, nodes);
const newLocks = new NewLocks(root, nodes);
const bindings = new Bindings({handles, held, nodes, root, connections, newLocks});

const tell = (message: RootMessage): void => parentPort?.postMessage(message);

/** The thread is started in advance and waits here for its generation. */
tell({kind: 'ready'});
const [task] = (await once(parentPort!, 'message')) as [RootTask];
const generation = task?.generation ?? 0;

const keeper = new LockKeeper({
	generation,
	held,
	bindings,
	connections,
	onLost: nodeid => tell({kind: 'lock lost', path: pathOf(inodes, {nodeid})?.toString() ?? 'a deleted file'}),
});

/**
 * Moves all locks to this generation immediately. If a lock waited for its holder's next call, another node could
 * acquire it first.
 * @returns False if the mount failed for some lock and the call must be retried.
 */
const moveLocks = (): boolean => {
	if (!bindings.bindAll(held.holders(), generation, {check: false})) return false;
	tell({kind: 'locks moved'});
	return true;
};

let areLocksKnown = true;
const answered = {checked: 0, known: 0};
/** Returns whether the condition has been requested since the last call. */
const takeQuestion = (are: LocksAre): boolean => {
	const before = answered[are];
	answered[are] = Atomics.load(stop, ASKED[are]);
	return answered[are] !== before;
};

const keepLocks = (): void => {
	const isToCheck = takeQuestion('checked');
	const isToTake = takeQuestion('known');
	if (!isToCheck && !isToTake && !held.watched) return;
	// Query the bricks before counting connections, so that the count reveals a reconnect in between.
	const isUp = isToCheck && connections.standing(generation, 0) !== undefined;
	const areChecked = keeper.check() && isUp;
	if (isToCheck) tell({kind: 'locks checked', all: areChecked});
	areLocksKnown = keeper.turn(isToTake);
	if (isToTake) tell({kind: 'locks known', all: areLocksKnown});
};

/**
 * Opens the backing file for handles that were opened from cache and are still open, before another node can remove
 * the file.
 */
const openLate = (): void => {
	for (const fh of lateOpens.due())
		if (bindings.withHandle(fh, generation, () => 0) === -ERRNO.ESTALE) lateOpens.gone(fh);
};

const keepFresh = (fd: number): void => {
	let currentSinceMs: number | undefined;
	let haveMoved = false;
	let givesLocks = false;
	const untilNext = (): number => {
		if (lateOpens.watched || !areLocksKnown || (currentSinceMs !== undefined && !(haveMoved && givesLocks)))
			return SOON_MS;
		return held.watched ? LOCKS_EVERY_MS : Infinity;
	};
	for (let seen = root.requests; Atomics.load(stop, 0) === RUN; seen = root.awaitRequest(seen, untilNext())) {
		if (root.generation !== generation) continue;
		currentSinceMs ??= steadyMs();
		haveMoved ||= moveLocks();
		givesLocks ||= newLocks.allow(generation, currentSinceMs);
		if (root.stale && statDescriptor(fd, attributes) === 0) root.store(generation, attributes);
		root.answered();
		if (lateOpens.watched) openLate();
		keepLocks();
	}
};

const closeAll = (descriptors: readonly number[]): void => {
	for (const fd of descriptors) close(fd);
};

const sweepDirectories = (): void => closeAll(directories.sweep(key => key.generation === generation));

const cleanUp = (): void => {
	while (Atomics.load(stop, 0) !== ENDED) {
		sweepDirectories();
		closeAll(handles.takeRetired(generation, RETIRED_GRACE_MS));
		if (!handles.hasGeneration(generation)) break;
		Atomics.wait(stop, 0, SUPERSEDED, SWEEP_EVERY_MS);
	}
	if (Atomics.load(stop, 0) === ENDED) closeAll(handles.takeAll(generation));
	sweepDirectories();
};

const run = (mounted: MountedRoot): void => {
	const fd = openMountedRoot(mounted);
	const known = fd < 0 ? fd : fstatfs(fd, filesystem);
	const result = known < 0 ? known : statDescriptor(fd, attributes);
	if (result < 0) {
		if (fd >= 0) close(fd);
		tell({kind: 'failed', errno: result});
		return;
	}
	const pinned = directories.add({nodeid: ROOT_NODE, reuse: 0, generation}, fd);
	const isFuse = filesystem.readBigUInt64LE(STATFS.type) === FUSE_SUPER_MAGIC;
	tell({kind: 'opened', attributes: Uint8Array.from(attributes), isFuse});
	keepFresh(fd);
	directories.unpin(pinned);
	cleanUp();
	if (pinned.slot < 0) close(fd);
};

if (task !== null) run(task.mounted);
