/** Synchronous calls from a worker thread to the main thread, with the result in shared memory. */
import {deserialize, serialize} from 'node:v8';
import {Errno} from '../system/posix/errno.ts';

/** Results are 0 or negative. */
const WAITING = 1;
/** The main thread gives each of its own calls a deadline. This limit only applies if that thread is stalled. */
const TIMEOUT_MS = 20_000;

/** Like `callMainThread`, but returns at once with a function that blocks for the result. */
export const beginMainThreadCall = (
	send: (result: SharedArrayBuffer) => void,
	timeoutMs = TIMEOUT_MS,
): (() => 0 | Errno) => {
	const shared = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT)).fill(WAITING);
	send(shared.buffer);
	return () => {
		Atomics.wait(shared, 0, WAITING, timeoutMs);
		const result = Atomics.load(shared, 0);
		// The cast is safe: only `sendResult` stores another value.
		return result === WAITING ? Errno.ENOTCONN : (result as 0 | Errno);
	};
};

/**
 * Sends a message and blocks until the main thread passes its buffer to `sendResult`.
 * @returns The result, or -ENOTCONN after a timeout.
 */
export const callMainThread = (send: (result: SharedArrayBuffer) => void, timeoutMs?: number): 0 | Errno =>
	beginMainThreadCall(send, timeoutMs)();

/** Completes a `callMainThread`. */
export const sendResult = (buffer: SharedArrayBuffer, result: 0 | Errno): void => {
	const shared = new Int32Array(buffer);
	Atomics.store(shared, 0, result);
	Atomics.notify(shared, 0);
};

/** The memory of a `fetchFromMainThread`. */
export interface ValueReply {
	readonly result: SharedArrayBuffer;
	readonly value: SharedArrayBuffer;
}

/**
 * Like `callMainThread`, for a reply from `sendValue`.
 * @returns The value; undefined after a timeout, or if it needs more than `maxBytes`.
 */
export const fetchFromMainThread = (maxBytes: number, send: (reply: ValueReply) => void): unknown => {
	const value = new SharedArrayBuffer(maxBytes);
	return callMainThread(result => send({result, value})) === 0 ? deserialize(Buffer.from(value)) : undefined;
};

/** Completes a `fetchFromMainThread`. */
export const sendValue = (reply: ValueReply, value: unknown): void => {
	const bytes = serialize(value);
	sendResult(reply.result, bytes.copy(Buffer.from(reply.value)) === bytes.length ? 0 : Errno.EFBIG);
};
