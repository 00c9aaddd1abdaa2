/** Recovers a FUSE session from a killed process, including the requests that it had read but not replied to. */
import {type MemoryPlace, placeOf, type Remains} from '../posix/state-holder.ts';
import {ERRNO} from '../posix/errno.ts';
import {Control, OWN_REQUEST, type Released} from './control.ts';
import {placesIn, type QueueBuffers, RequestQueue} from './queue.ts';
import {type RequestLimits} from './request-limits.ts';
import {IN_HEADER_SIZE, OPCODE, OUT_HEADER_SIZE, READ_BUFFER_SLACK} from './wire/abi.ts';
import {encodeResend} from './wire/notify.ts';
import {encodeErrorReply} from './wire/reply.ts';

type QueuePlaces = Omit<QueueBuffers, 'cells' | 'bytes'> & {
	readonly cells: MemoryPlace;
	readonly bytes: MemoryPlace;
};

interface KeptConnection {
	/** The descriptor of /dev/fuse. */
	readonly fd: number;
	readonly connection: number;
	/** The machine's limits at mount time, which the kernel retains for the life of the mount. */
	readonly requestLimits: RequestLimits;
}

/** Where a session's descriptor and shared tables are in its process, for crash recovery. */
export interface SessionPlaces extends KeptConnection {
	readonly control: MemoryPlace;
	/** Requests that no worker has started. */
	readonly queue: QueuePlaces;
	/** The requests of clients that wait for a lock. */
	readonly parked: QueuePlaces;
}

/** The state that a process hands over to the next one, which serves the same mount. */
export interface LeftSession extends KeptConnection {
	/** Requests of clients that wait for a lock, in base64. */
	readonly waiting: readonly string[];
	/** Present if the process was killed. */
	readonly killed?: Unanswered;
}

/** What is known of the requests that a killed process had read. Needed only before Linux 6.9. */
interface Unanswered {
	/** See `ControlBlock.lastRequests`. */
	readonly last: readonly bigint[];
	/**
	 * Handles that the kernel has already forgotten. Unless they are released, their locks leak and their staged content
	 * is lost.
	 */
	readonly released: readonly Released[];
}

const placesOfQueue = ({cells, bytes, ...sizes}: QueueBuffers): QueuePlaces => ({
	...sizes,
	cells: placeOf(cells),
	bytes: placeOf(bytes),
});

/** Records the addresses of a session's shared tables. */
export const placesOfSession = (
	mount: KeptConnection,
	control: SharedArrayBuffer,
	queue: QueueBuffers,
	parked: QueueBuffers,
): SessionPlaces => ({
	...mount,
	control: placeOf(control),
	queue: placesOfQueue(queue),
	parked: placesOfQueue(parked),
});

/**
 * Copies a shared table out of a crashed process.
 * @param bytes How many leading bytes to read; the rest stays zero.
 * @throws Error if the memory cannot be read.
 */
export const readTable = (remains: Remains, place: MemoryPlace, bytes = place.bytes): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(place.bytes);
	const part = Buffer.alloc(Math.min(bytes, place.bytes));
	remains.read(place.address, part);
	new Uint8Array(buffer).set(part);
	return buffer;
};

/** Like `readTable`, but clears the lock in the first four bytes, which a thread may have held when it was killed. */
export const readLocked = (remains: Remains, place: MemoryPlace, bytes?: number): SharedArrayBuffer => {
	const buffer = readTable(remains, place, bytes);
	new Int32Array(buffer)[0] = 0;
	return buffer;
};

/**
 * Offsets in struct fuse_in_header. The handle is the first field of struct fuse_release_in, which follows the header.
 */
const AT = {opcode: 4, unique: 8, nodeid: 16, fh: IN_HEADER_SIZE};
const RELEASE_BYTES = IN_HEADER_SIZE + 24;

const queuedReleases = (remains: Remains, queue: QueuePlaces): readonly Released[] =>
	placesIn(readTable(remains, queue.cells), queue, OPCODE.RELEASE).map(at => {
		const request = Buffer.alloc(RELEASE_BYTES);
		remains.read(queue.bytes.address + at, request);
		return {nodeid: request.readInt32LE(AT.nodeid), fh: request.readInt32LE(AT.fh)};
	});

/** Synthesizes a RELEASE request, in base64. */
const releaseOf = ({nodeid, fh}: Released): string => {
	const request = Buffer.alloc(RELEASE_BYTES);
	request.writeUInt32LE(RELEASE_BYTES);
	request.writeUInt32LE(OPCODE.RELEASE, AT.opcode);
	request.writeBigUInt64LE(OWN_REQUEST, AT.unique);
	request.writeInt32LE(nodeid, AT.nodeid);
	request.writeInt32LE(fh, AT.fh);
	return request.toString('base64');
};

/**
 * Takes over the device and the outstanding requests of a crashed process.
 * @returns undefined if its descriptor of /dev/fuse cannot be duplicated.
 * @throws Error if its memory cannot be read.
 */
export const sessionOfKilled = (remains: Remains, places: SessionPlaces): LeftSession | undefined => {
	const fd = remains.descriptor(places.fd);
	if (fd < 0) return undefined;
	const {cells, bytes, ...parked} = places.parked;
	const queue = new RequestQueue({
		...parked,
		cells: readLocked(remains, cells),
		bytes: readTable(remains, bytes),
	});
	const control = new Control(readTable(remains, places.control));
	return {
		fd,
		connection: places.connection,
		requestLimits: places.requestLimits,
		waiting: takeAll(queue),
		killed: {
			last: control.lastRequests,
			released: [...control.released, ...queuedReleases(remains, places.queue)],
		},
	};
};

/** Empties a queue, and returns its requests in base64. */
export const takeAll = (queue: RequestQueue): readonly string[] => {
	const requests: string[] = [];
	const request = Buffer.alloc(READ_BUFFER_SLACK);
	for (let taken = queue.pop(request); taken !== undefined; taken = queue.pop(request))
		requests.push(request.toString('base64', 0, taken.length));
	return requests;
};

/** The kernel increments unique IDs by 2 (FUSE_REQ_ID_STEP in fs/fuse/fuse_i.h). */
const STEP = 2n;
/** Upper bounds on the requests read after the last known one, and before it within the longest deadline. */
const LATER = 2048n;
const EARLIER = 100_000n;

const numberOf = (request: string): bigint => Buffer.from(request, 'base64').readBigUInt64LE(AT.unique);

/**
 * Resolves the requests that the previous process read but did not reply to.
 *
 * Linux 6.9 and later resend them. On older kernels the exact set is unknown, so every ID that could be outstanding is
 * failed with EIO, except for lock waits, and pending RELEASE requests are synthesized.
 * @param send Writes a message to the device, and returns the result of write(2).
 * @returns The requests, in base64, that this process must run although the kernel will not resend them.
 */
export const recallRequests = (
	{waiting, killed}: Pick<LeftSession, 'waiting' | 'killed'>,
	send: (message: Buffer) => number,
): readonly string[] => {
	if (killed === undefined) return waiting;
	if (send(encodeResend()) >= 0) return [];
	const spared = new Set(waiting.map(numberOf));
	const message = Buffer.alloc(OUT_HEADER_SIZE);
	const fail = (number: bigint): void => {
		if (spared.has(number)) return;
		encodeErrorReply(message, Number(number & 0xffff_ffffn) | 0, Number(number >> 32n), -ERRNO.EIO);
		// Fails with ENOENT if no such request is outstanding.
		send(message);
	};
	// A lock wait that was being retried may be arbitrarily old.
	killed.last.forEach(fail);
	// An INTERRUPT has the unique ID of its request plus 1.
	const newest = killed.last.reduce((most, number) => (number > most ? number : most), 0n) & ~1n;
	const first = newest > EARLIER * STEP ? newest - EARLIER * STEP : 0n;
	for (let number = first + STEP; number <= newest + LATER * STEP; number += STEP) fail(number);
	return [...waiting, ...killed.released.map(releaseOf)];
};
