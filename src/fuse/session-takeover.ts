/** Takes over a FUSE session from a killed process, including the requests that it had read but not replied to. */
import {type MemoryRegion, locateBuffer, type CrashedProcess} from '../system/posix/state-holder.ts';
import {Errno} from '../system/posix/errno.ts';
import {ControlBlock, SYNTHETIC_UNIQUE, type ReleasedHandle} from './control.ts';
import {findRequestOffsets, type QueueBuffers, RequestQueue} from './queue.ts';
import {type RequestLimits} from './request-limits.ts';
import {IN_HEADER_SIZE, OPCODE, READ_BUFFER_SLACK} from './wire/abi.ts';
import {encodeResend} from './wire/notify.ts';
import {encodeErrorReply} from './wire/reply.ts';

type QueueLayout = Omit<QueueBuffers, 'cells' | 'bytes'> & {
	readonly cells: MemoryRegion;
	readonly bytes: MemoryRegion;
};

interface ConnectionState {
	/** The descriptor of /dev/fuse. */
	readonly fd: number;
	readonly connection: number;
	/** The machine's limits at mount time, which the kernel retains for the life of the mount. */
	readonly requestLimits: RequestLimits;
}

/** Where a session's descriptor and shared tables are in its process, for crash takeover. */
export interface SessionLayout extends ConnectionState {
	readonly control: MemoryRegion;
	/** Requests that no worker has started. */
	readonly queue: QueueLayout;
	/** The requests of clients that wait for a lock. */
	readonly parked: QueueLayout;
}

/** The state that a process hands over to the next one, which serves the same mount. */
export interface SessionHandover extends ConnectionState {
	/** Requests of clients that wait for a lock, in base64. */
	readonly waiting: readonly string[];
	/** Present if the process was killed. */
	readonly killed?: OutstandingRequests;
}

/** What is known of the requests that a killed process had read. Needed only before Linux 6.9. */
interface OutstandingRequests {
	/** See `ControlBlock.lastRequests`. */
	readonly last: readonly bigint[];
	/**
	 * Handles that the kernel has already forgotten. Unless they are released, their locks leak and their staged content
	 * is lost.
	 */
	readonly released: readonly ReleasedHandle[];
}

const describeQueueLayout = ({cells, bytes, ...sizes}: QueueBuffers): QueueLayout => ({
	...sizes,
	cells: locateBuffer(cells),
	bytes: locateBuffer(bytes),
});

/** Records the addresses of a session's shared tables. */
export const describeSessionLayout = (
	mount: ConnectionState,
	control: SharedArrayBuffer,
	queue: QueueBuffers,
	parked: QueueBuffers,
): SessionLayout => ({
	...mount,
	control: locateBuffer(control),
	queue: describeQueueLayout(queue),
	parked: describeQueueLayout(parked),
});

/**
 * Copies a shared table out of a crashed process.
 * @param bytes How many leading bytes to read; the rest stays zero.
 * @throws Error if the memory cannot be read.
 */
export const readTable = (
	crashed: CrashedProcess,
	region: MemoryRegion,
	bytes = region.bytes,
): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(region.bytes);
	const part = Buffer.alloc(Math.min(bytes, region.bytes));
	crashed.read(region.address, part);
	new Uint8Array(buffer).set(part);
	return buffer;
};

/** Like `readTable`, but clears the lock in the first four bytes, which a thread may have held when it was killed. */
export const readLockedTable = (
	crashed: CrashedProcess,
	region: MemoryRegion,
	bytes?: number,
): SharedArrayBuffer => {
	const buffer = readTable(crashed, region, bytes);
	new Int32Array(buffer)[0] = 0;
	return buffer;
};

/**
 * Offsets in struct fuse_in_header. The handle is the first field of struct fuse_release_in, which follows the header.
 */
const AT = {opcode: 4, unique: 8, nodeid: 16, fh: IN_HEADER_SIZE};
const RELEASE_BYTES = IN_HEADER_SIZE + 24;

const readQueuedReleases = (crashed: CrashedProcess, queue: QueueLayout): readonly ReleasedHandle[] =>
	findRequestOffsets(readTable(crashed, queue.cells), queue, OPCODE.RELEASE).map(at => {
		const request = Buffer.alloc(RELEASE_BYTES);
		crashed.read(queue.bytes.address + at, request);
		return {nodeid: request.readInt32LE(AT.nodeid), fh: request.readInt32LE(AT.fh)};
	});

/** Synthesizes a RELEASE request, in base64. */
const encodeRelease = ({nodeid, fh}: ReleasedHandle): string => {
	const request = Buffer.alloc(RELEASE_BYTES);
	request.writeUInt32LE(RELEASE_BYTES);
	request.writeUInt32LE(OPCODE.RELEASE, AT.opcode);
	request.writeBigUInt64LE(SYNTHETIC_UNIQUE, AT.unique);
	request.writeInt32LE(nodeid, AT.nodeid);
	request.writeInt32LE(fh, AT.fh);
	return request.toString('base64');
};

/**
 * Takes over the device and the outstanding requests of a crashed process.
 * @returns undefined if its descriptor of /dev/fuse cannot be duplicated.
 * @throws Error if its memory cannot be read.
 */
export const takeOverSession = (
	crashed: CrashedProcess,
	layout: SessionLayout,
): SessionHandover | undefined => {
	const fd = crashed.duplicateDescriptor(layout.fd);
	if (fd < 0) return undefined;
	const {cells, bytes, ...parked} = layout.parked;
	const queue = new RequestQueue({
		...parked,
		cells: readLockedTable(crashed, cells),
		bytes: readTable(crashed, bytes),
	});
	const control = new ControlBlock(readTable(crashed, layout.control));
	return {
		fd,
		connection: layout.connection,
		requestLimits: layout.requestLimits,
		waiting: drainQueue(queue),
		killed: {
			last: control.lastRequests,
			released: [...control.releasesInProgress, ...readQueuedReleases(crashed, layout.queue)],
		},
	};
};

/** Empties a queue, and returns its requests in base64. */
export const drainQueue = (queue: RequestQueue): readonly string[] => {
	const requests: string[] = [];
	const request = Buffer.alloc(READ_BUFFER_SLACK);
	for (let dequeued = queue.pop(request); dequeued !== undefined; dequeued = queue.pop(request))
		requests.push(request.toString('base64', 0, dequeued.length));
	return requests;
};

/** The kernel increments unique IDs by 2 (FUSE_REQ_ID_STEP in fs/fuse/fuse_i.h). */
const UNIQUE_STEP = 2n;
/** Upper bounds on the requests read after the last known one, and before it within the longest deadline. */
const MAX_LATER_REQUESTS = 2048n;
const MAX_EARLIER_REQUESTS = 100_000n;

const decodeUnique = (request: string): bigint => Buffer.from(request, 'base64').readBigUInt64LE(AT.unique);

/**
 * Resolves the requests that the previous process read but did not reply to.
 *
 * Linux 6.9 and later resend them. On older kernels the exact set is unknown, so every ID that could be outstanding is
 * failed with EIO, except for lock waits, and pending RELEASE requests are synthesized.
 * @param send Writes a message to the device, and returns the result of write(2).
 * @returns The requests, in base64, that this process must run although the kernel will not resend them.
 */
export const takeOverRequests = (
	{waiting, killed}: Pick<SessionHandover, 'waiting' | 'killed'>,
	send: (message: Buffer) => number,
): readonly string[] => {
	if (killed === undefined) return waiting;
	if (send(encodeResend()) >= 0) return [];
	const lockWaitIds = new Set(waiting.map(decodeUnique));
	const fail = (unique: bigint): void => {
		if (lockWaitIds.has(unique)) return;
		// Fails with ENOENT if no such request is outstanding.
		send(encodeErrorReply(Number(unique & 0xffff_ffffn) | 0, Number(unique >> 32n), Errno.EIO));
	};
	// A lock wait that was being retried may be arbitrarily old.
	killed.last.forEach(fail);
	// An INTERRUPT has the unique ID of its request plus 1.
	const newest = killed.last.reduce((max, unique) => (unique > max ? unique : max), 0n) & ~1n;
	const first =
		newest > MAX_EARLIER_REQUESTS * UNIQUE_STEP ? newest - MAX_EARLIER_REQUESTS * UNIQUE_STEP : 0n;
	for (
		let unique = first + UNIQUE_STEP;
		unique <= newest + MAX_LATER_REQUESTS * UNIQUE_STEP;
		unique += UNIQUE_STEP
	)
		fail(unique);
	return [...waiting, ...killed.released.map(encodeRelease)];
};
