/**
 * Saves and restores the overlay state that the next hekafsd needs to serve the same mount after execve(2): the FUSE
 * session and the tables behind open files. All other tables are caches (ADR-0080).
 */
import {type SessionHandover} from '../../fuse/session-takeover.ts';
import {type SeenRecord} from '../../store/mirror/dirty-queue.ts';
import {errnoName} from '../../system/posix/errno.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {type ConnectionsRecord, restoreConnections, saveConnections} from '../locks/brick-connections.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {
	BLOCK,
	BUCKETS,
	FLOCK,
	FREE_HEAD,
	type Handle,
	HANDLE_KINDS,
	type HandleBuffers,
	KIND,
	LENGTH,
	HAS_LOCKS,
	LOCKED_BY,
	LOCKER_PID,
	LOCKER_UID,
	NEXT,
	OPENER,
	readOwner,
	readHandle,
	SEQUENCE,
	LOCK_EPOCH,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_OPEN,
	HIGH_WATER,
	USED,
	HAS_DEFERRED_OPENS,
	WORDS,
	writeHandle,
} from '../tables/handle-layout.ts';
import {type InodeRecord} from '../tables/inode-table.ts';
import {decodeLocks, encodeLocks} from '../locks/lock-ranges.ts';
import {JournalRecorder} from '../recorder.ts';
import {type OverlayBuffers, type OverlayTables} from '../shared-state.ts';
import {Slab} from '../tables/slab.ts';
import {
	listStagedDescriptors,
	restoreStaging,
	type StagedRecord,
	saveStaging,
	remapStagedDescriptors,
} from '../tables/staging-table.ts';
import {getReplayPid} from '../stages/inotify-replay.ts';

/** Serialized form of an open handle. */
export interface HandleRecord extends Handle {
	/** Lock owner, in decimal. */
	readonly owner: string;
	/** See `HeldLocks.lockEpoch` and `lockedBy`. */
	readonly since: number;
	readonly lockedBy: number;
	/** See `HeldLocks.setOpener` and `setLocker`. */
	readonly client: readonly [opener: number, lockerPid: number, lockerUid: number];
	/** For a `lock` handle: the file handle that took the lock, and the ranges with decimal offsets. */
	readonly locks: {
		readonly via: number;
		readonly ranges: ReadonlyArray<readonly [type: number, pid: number, start: string, end: string]>;
	} | null;
	/** Payload of a `text`, `copy` or `file` handle, in base64. */
	readonly text: string | null;
}

/**
 * Serializes all open handles. The names already listed from a directory are omitted, so a listing resumes by offset.
 * The table must not be in use.
 */
export const saveHandles = (buffers: HandleBuffers): readonly HandleRecord[] => {
	const shared = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const records: HandleRecord[] = [];
	for (let at = WORDS; at < shared[HIGH_WATER]! * WORDS; at += WORDS) {
		if (shared[at + STATE] !== STATE_OPEN || shared[at + KIND] === HANDLE_KINDS.retired) continue;
		const handle = readHandle(shared, at);
		const block = shared[at + BLOCK]!;
		const bytes = Buffer.from(block === 0 ? [] : texts.view(block, shared[at + LENGTH]!));
		const {via, ranges} = decodeLocks(handle.kind === 'lock' ? bytes : Buffer.alloc(0));
		const hasText = handle.kind === 'file' ? block !== 0 : ['text', 'copy', 'former'].includes(handle.kind);
		records.push({
			...handle,
			owner: String(readOwner(shared, at)),
			since: shared[at + LOCK_EPOCH]!,
			lockedBy: shared[at + LOCKED_BY]!,
			client: [shared[at + OPENER]!, shared[at + LOCKER_PID]!, shared[at + LOCKER_UID]!],
			locks:
				handle.kind === 'lock'
					? {via, ranges: ranges.map(({type, pid, start, end}) => [type, pid, String(start), String(end)])}
					: null,
			text: hasText ? bytes.toString('base64') : null,
		});
	}
	return records;
};

const decodePayload = ({locks, text}: HandleRecord): Buffer | undefined => {
	if (text !== null) return Buffer.from(text, 'base64');
	if (locks === null) return undefined;
	const ranges = locks.ranges.map(([type, pid, start, end]) => ({
		type,
		pid,
		start: BigInt(start),
		end: BigInt(end),
	}));
	return encodeLocks({via: locks.via, ranges});
};

/** Restores saved handles into an unused table, which must be large enough for their slots. */
export const restoreHandles = (buffers: HandleBuffers, records: readonly HandleRecord[]): void => {
	const shared = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const buckets = ((shared.length - BUCKETS) / WORDS) * WORDS;
	for (const record of records) {
		const slot = record.fh & SLOT_MASK;
		for (; shared[HIGH_WATER]! < slot; shared[HIGH_WATER]!++) {
			shared[shared[HIGH_WATER]! * WORDS + NEXT] = shared[FREE_HEAD]!;
			shared[FREE_HEAD] = shared[HIGH_WATER]!;
		}
		shared[HIGH_WATER] = slot + 1;
		const at = slot * WORDS;
		const bytes = decodePayload(record);
		const block = bytes === undefined ? 0 : texts.store(bytes);
		writeHandle(shared, at, {...record, owner: BigInt(record.owner)}, block, bytes?.length ?? 0);
		shared[at + SEQUENCE] = record.fh >>> SLOT_BITS;
		shared[at + FLOCK] = record.flock;
		shared[at + LOCK_EPOCH] = record.since;
		shared[at + LOCKED_BY] = record.lockedBy;
		[shared[at + OPENER], shared[at + LOCKER_PID], shared[at + LOCKER_UID]] = record.client;
		const bucket = buckets + (record.nodeid & (BUCKETS - 1));
		shared[at + NEXT] = shared[bucket]!;
		shared[bucket] = slot;
		shared[USED] = shared[USED]! + 1;
	}
	// Make the root thread check for locks and for handles that were opened from the mirror.
	shared[HAS_DEFERRED_OPENS] = 1;
	shared[HAS_LOCKS] = 1;
};

/** The overlay state that one hekafsd hands to the next. Serialized as JSON. */
export interface OverlayHandover {
	readonly session: SessionHandover;
	readonly nodes: readonly InodeRecord[];
	readonly handles: readonly HandleRecord[];
	readonly staged: readonly StagedRecord[];
	readonly connections: ConnectionsRecord;
	/** Attributes of the root, in base64. */
	readonly root: string;
	/** PID of the inotify replay process, which may briefly outlive its hekafsd. */
	readonly echo?: number | undefined;
	/** Journal records that a crashed process had not written, in base64. A process that reloads writes its own. */
	readonly unwritten?: readonly string[];
	/** The changes that clients know of and the mirror lacks. Without them, reads could go back in time (invariant P4). */
	readonly seen?: readonly SeenRecord[];
}

/** Serializes the tables. No request may be served meanwhile. */
export const saveTables = (
	state: OverlayBuffers,
	{inodes, ring, writes, root, dirtyQueue}: OverlayTables,
): Omit<OverlayHandover, 'session'> => {
	const handles = saveHandles(state);
	// Journal the pending writes now, because the next process starts counting from zero.
	const recorder = new JournalRecorder(ring, inodes, writes);
	for (const {fh, nodeid} of handles) recorder.recordWrites(nodeid, fh);
	const staged = saveStaging(state.staging, handles);
	return {nodes: inodes.save(), handles, staged, seen: dirtyQueue.saveSeen(), ...saveMountState(state, root)};
};

/** Serializes the brick connections, the root's attributes and the PID of the replay process. */
export const saveMountState = (
	{connections, echo}: Pick<OverlayBuffers, 'connections' | 'echo'>,
	root: CurrentRoot,
): Pick<OverlayHandover, 'connections' | 'root' | 'echo'> => {
	const attributes = Buffer.alloc(STATX_SIZE);
	root.read(attributes);
	return {
		connections: saveConnections(connections),
		root: attributes.toString('base64'),
		echo: getReplayPid(echo),
	};
};

/** Restores the tables. Call before the first request is served. */
export const restoreTables = (
	state: OverlayBuffers,
	{inodes, ring, root, dirtyQueue, dirtyHandles, pages, handles: table}: OverlayTables,
	{nodes, handles, staged, connections, root: attributes, unwritten = [], seen = []}: OverlayHandover,
): void => {
	// No generation is current yet, so requests that need one wait.
	root.attach(0, Buffer.from(attributes, 'base64'), false);
	inodes.restore(nodes);
	restoreHandles(state, handles);
	// It is not known which of them have written, so the history records each at its next close(2).
	for (const {fh} of table.listWriters()) dirtyHandles.mark(fh, 0);
	// Nor is it known where their cached pages have come from.
	for (const {kind, nodeid} of handles) if (kind === 'file') pages.setSuspect(nodeid, true);
	restoreStaging(state.staging, staged);
	restoreConnections(state.connections, connections);
	dirtyQueue.restoreSeen(seen);
	for (const record of unwritten) ring.push(Buffer.from(record, 'base64'));
};

/** Lists the descriptors that the next process must inherit. */
export const listHandoverDescriptors = ({session, handles, staged}: OverlayHandover): readonly number[] => [
	session.fd,
	...staged.flatMap(listStagedDescriptors),
	...handles.flatMap(({fd}) => (fd < 0 ? [] : [fd])),
];

/**
 * Translates the descriptor of another process's handle.
 * @param duplicate Maps a descriptor of that process to a local one. If it returns a negative errno, the file is reopened
 *   on the handle's next use.
 */
export const remapHandle = (handle: HandleRecord, duplicate: (fd: number) => number): HandleRecord => {
	if (handle.fd < 0) return handle;
	const fd = duplicate(handle.fd);
	return fd >= 0 ? {...handle, fd} : {...handle, fd: -1, generation: 0};
};

/**
 * Translates the descriptors in another process's handover state into descriptors of this process.
 * @param duplicate As in `remapHandle`.
 * @throws Error if /dev/fuse or staged content cannot be duplicated.
 */
export const remapDescriptors = (
	handover: OverlayHandover,
	duplicate: (fd: number) => number,
): OverlayHandover => {
	const fd = duplicate(handover.session.fd);
	if (fd < 0) throw new Error(`cannot take over the /dev/fuse descriptor: ${errnoName(fd)}`);
	const handles = handover.handles.map(handle => remapHandle(handle, duplicate));
	const staged = handover.staged.map(record => remapStagedDescriptors(record, duplicate));
	return {...handover, session: {...handover.session, fd}, handles, staged};
};
