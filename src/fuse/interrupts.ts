/**
 * Handles FUSE_INTERRUPT, which the kernel sends when a waiting client receives a signal. The thread that reads the
 * interrupt handles it, regardless of which thread runs the request.
 */
import type {ControlBlock} from './control.ts';
import type {RequestQueue} from './queue.ts';
import {OPCODE} from './wire/abi.ts';
import {encodeErrorReply} from './wire/reply.ts';
import {Errno} from '../system/posix/errno.ts';
import {write} from '../system/posix/files.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';

/** Requests other than lock waits are interrupted only after this time, by which nearly all have finished. */
const INTERRUPT_AFTER_MS = 1000;
/**
 * A request is briefly in no table: dequeued, but not yet recorded as running. If it cannot be found for this long, it
 * has finished.
 */
const FORGET_AFTER_MS = 1000;

/**
 * Mask of the signals that do not terminate by default: SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG,
 * SIGWINCH.
 */
const NONFATAL_SIGNALS = 0x87f0000n;

/**
 * Whether a pending signal will terminate the process.
 * @param status The content of one thread's /proc/PID/status.
 */
export const hasFatalSignal = (status: string): boolean => {
	const readMask = (row: string): bigint =>
		BigInt(`0x${new RegExp(`^${row}:\\s*([0-9a-f]+)$`, 'm').exec(status)?.[1] ?? '0'}`);
	const nonfatal = readMask('SigBlk') | readMask('SigIgn') | readMask('SigCgt') | NONFATAL_SIGNALS;
	return ((readMask('SigPnd') | readMask('ShdPnd')) & ~nonfatal) !== 0n;
};

/**
 * Whether the client may be terminating, as opposed to handling a signal such as SIGCHLD. A client that survives must
 * not get EINTR, because its request still takes effect.
 * @param threadId The client's thread ID. 0 means unknown, and counts as terminating.
 */
const mayBeTerminating = (threadId: number): boolean => {
	const status = readFileOrEmpty(`/proc/${threadId}/status`);
	return status === '' || hasFatalSignal(status);
};

/** Sends an error reply for a request that another thread may be running. */
export type ErrorReplySender = (uniqueLow: number, uniqueHigh: number, error: Errno) => void;

/** Creates an `ErrorReplySender` for a descriptor of /dev/fuse. */
export const createErrorSender =
	(fd: number): ErrorReplySender =>
	(uniqueLow, uniqueHigh, error) =>
		void write(fd, encodeErrorReply(uniqueLow, uniqueHigh, error));

/** The tables in which an interrupted request can be found. */
export interface InterruptContext {
	readonly control: ControlBlock;
	readonly queue: RequestQueue;
	/** Requests that wait for a lock. */
	readonly parked: RequestQueue;
	readonly sendError: ErrorReplySender;
}

/**
 * Tries to fail the interrupted request with EINTR.
 * @param ageMs Time since the interrupt arrived.
 * @returns true if the interrupt is handled or obsolete; false if the caller must try again later.
 */
export const handleInterrupt = (
	{control, queue, parked, sendError}: InterruptContext,
	uniqueLow: number,
	uniqueHigh: number,
	ageMs: number,
): boolean => {
	const sendEintr = (): true => {
		sendError(uniqueLow, uniqueHigh, Errno.EINTR);
		return true;
	};
	// The kernel reports only the first signal, so the interrupt stays pending for later signals until the request ends.
	const shouldInterrupt = (waitedMs: number, {opcode, client}: {opcode: number; client: number}): boolean =>
		opcode === OPCODE.SETLKW || (waitedMs >= INTERRUPT_AFTER_MS && mayBeTerminating(client));
	for (const table of [parked, queue]) {
		const waiting = table.find(uniqueLow, uniqueHigh);
		if (waiting !== undefined)
			return shouldInterrupt(ageMs, waiting) && table.remove(uniqueLow, uniqueHigh) && sendEintr();
	}
	for (let slot = 0; slot < control.maxWorkers; slot++) {
		const request = control.inFlight(slot);
		if (request?.uniqueLow !== uniqueLow || request.uniqueHigh !== uniqueHigh) continue;
		if (!shouldInterrupt(request.runningMs, request)) return false;
		if (control.claimReply(request)) return sendEintr();
		// The attempt has just finished: the request got its reply, or was parked again.
	}
	return ageMs > FORGET_AFTER_MS;
};
