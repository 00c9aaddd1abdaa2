/**
 * Saves and restores the overlay state that the next hekafsd needs to serve the same mount after execve(2): the FUSE
 * session and the tables behind open files. All other tables are caches (ADR-0080).
 */
import {type LeftSession} from '../../fuse/recovered-session.ts';
import {errnoName} from '../../posix/errno.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {type ConnectionsRecord, fillConnections, recordOfConnections} from '../locks/brick-connections.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {
	BLOCK,
	BUCKETS,
	DESCRIPTOR,
	FLOCK,
	FREE_HEAD,
	GENERATION,
	type Handle,
	HANDLE_KINDS,
	type HandleBuffers,
	KIND,
	LENGTH,
	LOCKED,
	LOCKED_BY,
	LOCKER_PID,
	LOCKER_UID,
	NEXT,
	OPENER,
	ownerOf,
	readHandle,
	SEQUENCE,
	SINCE,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_OPEN,
	UNKNOWN_UID,
	UNTOUCHED,
	USED,
	WATCHED,
	WORDS,
	writeHandle,
} from '../tables/handle-layout.ts';
import {type NodeRecord} from '../tables/inode-table.ts';
import {decodeLocks, encodeLocks} from '../locks/lock-ranges.ts';
import {Recorder} from '../recorder.ts';
import {type SharedState, type Tables} from '../shared-state.ts';
import {Slab} from '../tables/slab.ts';
import {
	descriptorsOfStaged,
	fillStaging,
	type StagedRecord,
	stagedRecordsOf,
	withStagedDescriptors,
} from '../tables/staging-table.ts';
import {echoIn} from '../stages/inotify-replay.ts';

/** Serialized form of an open handle. */
export interface HandleRecord extends Handle {
	/** Lock owner, in decimal. */
	readonly owner: string;
	/** See `HeldLocks.lockEpoch` and `lockedBy`. */
	readonly since: number;
	readonly lockedBy: number;
	/** See `HeldLocks.setOpener` and `setLocker`. Absent in state saved by version 0.2. */
	readonly client?: readonly [opener: number, lockerPid: number, lockerUid: number];
	/** For a `lock` handle: the file handle that took the lock, and the ranges with decimal offsets. */
	readonly locks: {
		readonly via: number;
		readonly ranges: ReadonlyArray<readonly [type: number, pid: number, start: string, end: string]>;
	} | null;
	/** Content of a `text` handle, in base64. */
	readonly text: string | null;
}

/**
 * Replaces the descriptors in the handle table of a crashed process with descriptors of this process.
 * @param duplicate Maps a descriptor of the crashed process to a local one. If it returns a negative errno, the file
 *   is reopened on the handle's next use.
 */
export const renumber = (buffers: HandleBuffers, take: (fd: number) => number): void => {
	const cells = new Int32Array(buffers.handles);
	for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS) {
		const isOpen = cells[at + STATE] === STATE_OPEN && cells[at + KIND] !== HANDLE_KINDS.retired;
		if (!isOpen || cells[at + DESCRIPTOR]! < 0) continue;
		const fd = take(cells[at + DESCRIPTOR]!);
		cells[at + DESCRIPTOR] = Math.max(fd, -1);
		if (fd < 0) cells[at + GENERATION] = 0;
	}
};

/**
 * Serializes all open handles. The names already listed from a directory are omitted, so a listing resumes by offset.
 * The table must not be in use.
 */
export const recordsOf = (buffers: HandleBuffers): readonly HandleRecord[] => {
	const cells = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const records: HandleRecord[] = [];
	for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS) {
		if (cells[at + STATE] !== STATE_OPEN || cells[at + KIND] === HANDLE_KINDS.retired) continue;
		const handle = readHandle(cells, at);
		const block = cells[at + BLOCK]!;
		const bytes = Buffer.from(block === 0 ? [] : texts.view(block, cells[at + LENGTH]!));
		const {via, ranges} = decodeLocks(handle.kind === 'lock' ? bytes : Buffer.alloc(0));
		records.push({
			...handle,
			owner: String(ownerOf(cells, at)),
			since: cells[at + SINCE]!,
			lockedBy: cells[at + LOCKED_BY]!,
			client: [cells[at + OPENER]!, cells[at + LOCKER_PID]!, cells[at + LOCKER_UID]!],
			locks:
				handle.kind === 'lock'
					? {via, ranges: ranges.map(({type, pid, start, end}) => [type, pid, String(start), String(end)])}
					: null,
			text: handle.kind === 'text' ? bytes.toString('base64') : null,
		});
	}
	return records;
};

const bytesFor = ({locks, text}: HandleRecord): Buffer | undefined => {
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
export const fillHandles = (buffers: HandleBuffers, records: readonly HandleRecord[]): void => {
	const cells = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const buckets = ((cells.length - BUCKETS) / WORDS) * WORDS;
	for (const record of records) {
		const slot = record.fh & SLOT_MASK;
		for (; cells[UNTOUCHED]! < slot; cells[UNTOUCHED]!++) {
			cells[cells[UNTOUCHED]! * WORDS + NEXT] = cells[FREE_HEAD]!;
			cells[FREE_HEAD] = cells[UNTOUCHED]!;
		}
		cells[UNTOUCHED] = slot + 1;
		const at = slot * WORDS;
		const bytes = bytesFor(record);
		const block = bytes === undefined ? 0 : texts.store(bytes);
		writeHandle(cells, at, {...record, owner: BigInt(record.owner)}, block, bytes?.length ?? 0);
		cells[at + SEQUENCE] = record.fh >>> SLOT_BITS;
		cells[at + FLOCK] = record.flock;
		cells[at + SINCE] = record.since;
		cells[at + LOCKED_BY] = record.lockedBy;
		[cells[at + OPENER], cells[at + LOCKER_PID], cells[at + LOCKER_UID]] = record.client ?? [
			0,
			0,
			UNKNOWN_UID,
		];
		const bucket = buckets + (record.nodeid & (BUCKETS - 1));
		cells[at + NEXT] = cells[bucket]!;
		cells[bucket] = slot;
		cells[USED] = cells[USED]! + 1;
	}
	// Make the root thread check for locks and for handles that were opened from cache.
	cells[WATCHED] = 1;
	cells[LOCKED] = 1;
};

/** The overlay state that one hekafsd hands to the next. Serialized as JSON. */
export interface LeftOverlay {
	readonly session: LeftSession;
	readonly nodes: readonly NodeRecord[];
	readonly handles: readonly HandleRecord[];
	readonly staged: readonly StagedRecord[];
	readonly connections: ConnectionsRecord;
	/** Attributes of the root, in base64. */
	readonly root: string;
	/** PID of the inotify replay process, which may briefly outlive its hekafsd. */
	readonly echo?: number | undefined;
	/** Journal records that a crashed process had not written, in base64. A process that reloads writes its own. */
	readonly unwritten?: readonly string[];
}

/** Serializes the tables. No request may be served meanwhile. */
export const recordsOfTables = (
	state: SharedState,
	{inodes, ring, writes, root}: Tables,
): Omit<LeftOverlay, 'session'> => {
	const handles = recordsOf(state);
	// Journal the pending writes now, because the next process starts counting from zero.
	const recorder = new Recorder(ring, inodes, writes);
	for (const {fh, nodeid} of handles) recorder.closed(nodeid, fh);
	const staged = stagedRecordsOf(state.staging, handles);
	return {nodes: inodes.records(), handles, staged, ...otherRecords(state, root)};
};

/** Serializes the brick connections, the root's attributes and the PID of the replay process. */
export const otherRecords = (
	{connections, echo}: Pick<SharedState, 'connections' | 'echo'>,
	root: CurrentRoot,
): Pick<LeftOverlay, 'connections' | 'root' | 'echo'> => {
	const attributes = Buffer.alloc(STATX_SIZE);
	root.read(attributes);
	return {
		connections: recordOfConnections(connections),
		root: attributes.toString('base64'),
		echo: echoIn(echo),
	};
};

/** Restores the tables. Call before the first request is served. */
export const fillTables = (
	state: SharedState,
	{inodes, ring, root}: Tables,
	{nodes, handles, staged, connections, root: attributes, unwritten = []}: LeftOverlay,
): void => {
	// No generation is current yet, so requests that need one wait.
	root.attach(0, Buffer.from(attributes, 'base64'), false);
	inodes.fill(nodes);
	fillHandles(state, handles);
	fillStaging(state.staging, staged);
	fillConnections(state.connections, connections);
	for (const record of unwritten) ring.push(Buffer.from(record, 'base64'));
};

/** Lists the descriptors that the next process must inherit. */
export const descriptorsOf = ({session, handles, staged}: LeftOverlay): readonly number[] => [
	session.fd,
	...staged.flatMap(descriptorsOfStaged),
	...handles.flatMap(({fd}) => (fd < 0 ? [] : [fd])),
];

/**
 * Translates the descriptors in another process's handover state into descriptors of this process.
 * @param duplicate As in `remapHandleDescriptors`.
 * @throws Error if /dev/fuse or staged content cannot be duplicated.
 */
export const withDescriptors = (left: LeftOverlay, take: (fd: number) => number): LeftOverlay => {
	const fd = take(left.session.fd);
	if (fd < 0) throw new Error(`cannot take over the /dev/fuse descriptor: ${errnoName(fd)}`);
	const handles = left.handles.map(handle => {
		const own = handle.fd < 0 ? handle.fd : take(handle.fd);
		return handle.fd < 0 || own >= 0 ? {...handle, fd: own} : {...handle, fd: -1, generation: 0};
	});
	const staged = left.staged.map(record => withStagedDescriptors(record, take));
	return {...left, session: {...left.session, fd}, handles, staged};
};
