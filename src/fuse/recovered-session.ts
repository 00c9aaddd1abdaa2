/** A session whose process was killed: where to find what the next one needs, and the requests that were read and not answered. */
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
	/** A descriptor of the device. */
	readonly fd: number;
	readonly connection: number;
	/** Those of the machine when it was mounted: the kernel keeps them for the mount. */
	readonly requestLimits: RequestLimits;
}

/** Where a process has what the next one needs. */
export interface SessionPlaces extends KeptConnection {
	readonly control: MemoryPlace;
	/** The requests that no thread has taken yet. */
	readonly queue: QueuePlaces;
	/** The requests of clients that wait for a lock. */
	readonly parked: QueuePlaces;
}

/** The state that a process hands to the next one, which serves the same mount. */
export interface LeftSession extends KeptConnection {
	/** Requests of clients that wait for a lock, in base64. */
	readonly waiting: readonly string[];
	/** The process was killed. */
	readonly killed?: Unanswered;
}

/** The requests that a killed process had read, as far as they are known. Only kernels before 6.9 need them. */
interface Unanswered {
	/** As `Control.lastRequests`. */
	readonly last: readonly bigint[];
	/** The kernel has forgotten these handles: a lock through one would stay for ever, and staged content would be lost. */
	readonly released: readonly Released[];
}

const placesOfQueue = ({cells, bytes, ...sizes}: QueueBuffers): QueuePlaces => ({
	...sizes,
	cells: placeOf(cells),
	bytes: placeOf(bytes),
});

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

/** A copy of a table of the killed process. @param bytes how much of it is needed */
export const readTable = (remains: Remains, place: MemoryPlace, bytes = place.bytes): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(place.bytes);
	const part = Buffer.alloc(Math.min(bytes, place.bytes));
	remains.read(place.address, part);
	new Uint8Array(buffer).set(part);
	return buffer;
};

/** As `readTable`, for one that begins with a lock, which a thread may have had when it was killed. */
export const readLocked = (remains: Remains, place: MemoryPlace, bytes?: number): SharedArrayBuffer => {
	const buffer = readTable(remains, place, bytes);
	new Int32Array(buffer)[0] = 0;
	return buffer;
};

/** In struct fuse_in_header; struct fuse_release_in follows it, and begins with the handle. */
const AT = {opcode: 4, unique: 8, nodeid: 16, fh: IN_HEADER_SIZE};
const RELEASE_BYTES = IN_HEADER_SIZE + 24;

const queuedReleases = (remains: Remains, queue: QueuePlaces): readonly Released[] =>
	placesIn(readTable(remains, queue.cells), queue, OPCODE.RELEASE).map(at => {
		const request = Buffer.alloc(RELEASE_BYTES);
		remains.read(queue.bytes.address + at, request);
		return {nodeid: request.readInt32LE(AT.nodeid), fh: request.readInt32LE(AT.fh)};
	});

/** @returns a RELEASE as the kernel would send it, in base64 */
const releaseOf = ({nodeid, fh}: Released): string => {
	const request = Buffer.alloc(RELEASE_BYTES);
	request.writeUInt32LE(RELEASE_BYTES);
	request.writeUInt32LE(OPCODE.RELEASE, AT.opcode);
	request.writeBigUInt64LE(OWN_REQUEST, AT.unique);
	request.writeInt32LE(nodeid, AT.nodeid);
	request.writeInt32LE(fh, AT.fh);
	return request.toString('base64');
};

/** Takes the device over from a killed process. @returns undefined when that is not possible */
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

/** Empties the queue. @returns its requests, in base64 */
export const takeAll = (queue: RequestQueue): readonly string[] => {
	const requests: string[] = [];
	const request = Buffer.alloc(READ_BUFFER_SLACK);
	for (let taken = queue.pop(request); taken !== undefined; taken = queue.pop(request))
		requests.push(request.toString('base64', 0, taken.length));
	return requests;
};

/** The kernel counts requests in twos (FUSE_REQ_ID_STEP in fs/fuse/fuse_i.h). */
const STEP = 2n;
/** More than can have been read since the last known one, and before it within the deadline of the slowest. */
const LATER = 2048n;
const EARLIER = 100_000n;

const numberOf = (request: string): bigint => Buffer.from(request, 'base64').readBigUInt64LE(AT.unique);

/**
 * Sees to what a killed process had read and not answered. Since Linux 6.9 the kernel gives it out again. Before, nobody knows it all: whatever
 * could be under way ends with EIO, except who waits for a lock; files that were given back are released.
 * @param send writes to the device
 * @returns the requests that this process has to carry out although the kernel does not give them out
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
		// ENOENT: nobody waits for it.
		send(message);
	};
	// A wait for a lock that was just being tried again may be of any age.
	killed.last.forEach(fail);
	// An INTERRUPT has the number of its request plus 1.
	const newest = killed.last.reduce((most, number) => (number > most ? number : most), 0n) & ~1n;
	const first = newest > EARLIER * STEP ? newest - EARLIER * STEP : 0n;
	for (let number = first + STEP; number <= newest + LATER * STEP; number += STEP) fail(number);
	return [...waiting, ...killed.released.map(releaseOf)];
};
