/**
 * The overlay's state for the next hekafsd, which serves the same mount after execve(2): the session, and the tables that open files need.
 * All other tables are caches. (ADR-0080)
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

// Open handles as one process leaves them to the next, which has the same descriptors.

export interface HandleRecord extends Handle {
	/** Decimal. */
	readonly owner: string;
	/** As `HeldLocks.sinceOf` and `lockedBy`. */
	readonly since: number;
	readonly lockedBy: number;
	/** As `HeldLocks.setOpener` and `setLocker`. Absent in the state of version 0.2. */
	readonly client?: readonly [opener: number, lockerPid: number, lockerUid: number];
	/** Of a `lock`: the file handle through which it came, and its ranges with decimal ends. */
	readonly locks: {
		readonly via: number;
		readonly ranges: ReadonlyArray<readonly [type: number, pid: number, start: string, end: string]>;
	} | null;
	/** Of a `text`, in base64. */
	readonly text: string | null;
}

/**
 * Replaces the descriptors in the table of a killed process.
 * @param take gets one of them, and returns one of this process for the same file, or a negative errno: then the file is opened anew when the
 * handle is used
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
 * All open handles, without the names that directories have given: a listing goes on by its position. Nobody may use the table meanwhile.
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

/** Takes the handles over. To be called first of all; the table must have room for their numbers. */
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
	// Somebody is to look after locks, and after files that were opened from memory.
	cells[WATCHED] = 1;
	cells[LOCKED] = 1;
};

export interface LeftOverlay {
	readonly session: LeftSession;
	readonly nodes: readonly NodeRecord[];
	readonly handles: readonly HandleRecord[];
	readonly staged: readonly StagedRecord[];
	readonly connections: ConnectionsRecord;
	/** Attributes of the root, in base64. */
	readonly root: string;
	/** The process that repeats others' changes for watchers. It may outlive its hekafsd for a moment. */
	readonly echo?: number | undefined;
	/** Records for the journal that a killed process had not written, in base64. One that ends on purpose writes its own. */
	readonly unwritten?: readonly string[];
}

/**
 * The tables, while no request is served.
 */
export const recordsOfTables = (
	state: SharedState,
	{inodes, ring, writes, root}: Tables,
): Omit<LeftOverlay, 'session'> => {
	const handles = recordsOf(state);
	// Their writes so far are recorded now: the next process counts anew.
	const recorder = new Recorder(ring, inodes, writes);
	for (const {fh, nodeid} of handles) recorder.closed(nodeid, fh);
	const staged = stagedRecordsOf(state.staging, handles);
	return {nodes: inodes.records(), handles, staged, ...otherRecords(state, root)};
};

/** The records that are neither of files nor of names. */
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

/** Takes the tables over, before the first request is served. */
export const fillTables = (
	state: SharedState,
	{inodes, ring, root}: Tables,
	{nodes, handles, staged, connections, root: attributes, unwritten = []}: LeftOverlay,
): void => {
	// No generation is current yet: whoever needs one waits.
	root.attach(0, Buffer.from(attributes, 'base64'), false);
	inodes.fill(nodes);
	fillHandles(state, handles);
	fillStaging(state.staging, staged);
	fillConnections(state.connections, connections);
	for (const record of unwritten) ring.push(Buffer.from(record, 'base64'));
};

/** The descriptors that the next process must have. */
export const descriptorsOf = ({session, handles, staged}: LeftOverlay): readonly number[] => [
	session.fd,
	...staged.flatMap(descriptorsOfStaged),
	...handles.flatMap(({fd}) => (fd < 0 ? [] : [fd])),
];

/** The same for another process. @param take as in `renumber`; the device must be had */
export const withDescriptors = (left: LeftOverlay, take: (fd: number) => number): LeftOverlay => {
	const fd = take(left.session.fd);
	if (fd < 0) throw new Error(`the device can't be had: ${errnoName(fd)}`);
	const handles = left.handles.map(handle => {
		const own = handle.fd < 0 ? handle.fd : take(handle.fd);
		return handle.fd < 0 || own >= 0 ? {...handle, fd: own} : {...handle, fd: -1, generation: 0};
	});
	const staged = left.staged.map(record => withStagedDescriptors(record, take));
	return {...left, session: {...left.session, fd}, handles, staged};
};
