/** Bindings for pthread_sigmask(3). A mask belongs to one thread, and survives execve(2). */
import {constants} from 'node:os';
import {bind} from './libc.ts';

/** asm-generic/signal-defs.h */
const SIG_BLOCK = 0;
const SIG_UNBLOCK = 1;
const SIG_SETMASK = 2;
/** sigset_t */
const SIGNALS_BYTES = 128;

const sysSigmask = bind<(how: number, set: Buffer, old: Buffer | null) => number>(
	'int pthread_sigmask(int how, const void *set, void *old)',
);

/** Blocks or unblocks a signal in this thread. */
export const setSignalBlocked = (signal: NodeJS.Signals, isBlocked: boolean): void => {
	const set = Buffer.alloc(SIGNALS_BYTES);
	set.writeBigUInt64LE(1n << BigInt(constants.signals[signal] - 1));
	sysSigmask(isBlocked ? SIG_BLOCK : SIG_UNBLOCK, set, null);
};

/** Blocks all signals in this thread until disposal. */
export const blockAllSignals = (): Disposable => {
	const previous = Buffer.alloc(SIGNALS_BYTES);
	sysSigmask(SIG_BLOCK, Buffer.alloc(SIGNALS_BYTES, 0xff), previous);
	return {[Symbol.dispose]: () => void sysSigmask(SIG_SETMASK, previous, null)};
};
