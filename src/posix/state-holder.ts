/**
 * An anchor is a process that has the memory and the descriptors of this one, and does nothing. When this process is killed, both last as
 * long as the anchor, and another process can take what it needs. (ADR-0081)
 */
import {closeSync, openSync, readSync} from 'node:fs';
import {ERRNO} from './errno.ts';
import {close} from './files.ts';
import {addressOf, bind, checked, cstring, type CString, nativeMemory, syscallNumber} from './libc.ts';
import {startTicksOf} from './process-status.ts';

/** linux/sched.h and asm-generic/signal.h */
const CLONE_VM = 0x100;
const CLONE_FILES = 0x400;
const SIGCHLD = 17;
const WNOHANG = 1;
const SIG_BLOCK = 0;
const SIG_SETMASK = 2;
/** sigset_t */
const SIGNALS_BYTES = 128;
/** It calls one function. */
const STACK_BYTES = 32_768;
/** pthread_mutex_t has 40 or 48 bytes. */
const MUTEX_BYTES = 64;

const sysDlsym = bind<(library: number, name: CString) => number | bigint>(
	'uintptr_t dlsym(uintptr_t library, const void *name)',
);
const sysClone = bind<
	(run: number | bigint, stack: number | bigint, flags: number, argument: number | bigint) => number
>('int clone(uintptr_t run, uintptr_t stack, int flags, uintptr_t argument)');
const sysLock = bind<(mutex: number | bigint) => number>('int pthread_mutex_lock(uintptr_t mutex)');
const sysSigmask = bind<(how: number, set: Buffer, old: Buffer | null) => number>(
	'int pthread_sigmask(int how, const void *set, void *old)',
);
const sysWaitpid = bind<(pid: number, status: Buffer | null, options: number) => number>(
	'int waitpid(int pid, void *status, int options)',
);
const sysSyscall = bind<(number: number, first: number, second: number, third: number) => number>(
	'long syscall(long number, long first, long second, long third)',
);

/** The stack of the anchor, and the mutex for which it waits. */
interface AnchorMemory {
	readonly stack: bigint;
	readonly mutex: bigint;
}
let place: AnchorMemory | undefined;

const prepare = (): AnchorMemory => {
	const block = nativeMemory(STACK_BYTES + MUTEX_BYTES);
	block.memory.fill(0, STACK_BYTES);
	const mutex = block.address + BigInt(STACK_BYTES);
	sysLock(mutex);
	// The ABIs want a stack that begins at a multiple of 16.
	return {stack: mutex & ~15n, mutex};
};

/**
 * Starts an anchor, a child of this process. It takes no memory of its own, and no processor time.
 * The anchor can't run JavaScript: it has no thread-local memory of its own. So it waits in libc for a mutex that nobody unlocks.
 * @returns its process id, or a negative errno
 */
export const dropAnchor = (): number => {
	const wait = sysDlsym(0, cstring('pthread_mutex_lock'));
	if (Number(wait) === 0) return -ERRNO.ENOSYS;
	place ??= prepare();
	// It inherits the mask. A signal handler would run in the memory of this process.
	const before = Buffer.alloc(SIGNALS_BYTES);
	sysSigmask(SIG_BLOCK, Buffer.alloc(SIGNALS_BYTES, 0xff), before);
	const pid = checked(sysClone(wait, place.stack, CLONE_VM | CLONE_FILES | SIGCHLD, place.mutex));
	sysSigmask(SIG_SETMASK, before, null);
	return pid;
};

/**
 * Ends an anchor, and waits for that: soon over for one of this process, which still has the files.
 * @param isFormer of another process, or of what was this process before execve(2): it may hang while it closes files. Then this does not wait
 * @returns whether it has ended
 */
export const weighAnchor = (pid: number, isFormer = false): boolean => {
	try {
		process.kill(pid, 'SIGKILL');
	} catch {
		// Somebody else has ended it.
	}
	const result = checked(sysWaitpid(pid, null, isFormer ? WNOHANG : 0));
	// Not a child of this process: its parent may be slow to look for it, or never do.
	return result === -ERRNO.ECHILD ? startTicksOf(pid) === undefined : result !== 0;
};

/** Where some memory lies, in a process that may be dead when somebody reads this. */
export interface MemoryPlace {
	readonly address: number;
	readonly bytes: number;
}

export const placeOf = (buffer: SharedArrayBuffer): MemoryPlace => ({
	address: addressOf(new Uint8Array(buffer)),
	bytes: buffer.byteLength,
});

/**
 * The memory and descriptors that a killed process has left with its anchor. Root may look into any process; others need the same user
 * (ptrace(2)).
 */
export class Remains implements Disposable {
	readonly #memory: number;
	readonly #process: number;

	/** @param anchor its process id. Throws when it has ended */
	constructor(anchor: number) {
		this.#memory = openSync(`/proc/${anchor}/mem`, 'r');
		this.#process = checked(sysSyscall(syscallNumber('pidfdOpen') ?? -1, anchor, 0, 0));
	}

	/** Fills `into` with the memory from that address on. Throws when there is none */
	read(address: number, into: Uint8Array): void {
		for (let at = 0; at < into.length;) {
			const length = readSync(this.#memory, into, at, into.length - at, address + at);
			if (length === 0) throw new Error(`the memory ends at ${address + at}`);
			at += length;
		}
	}

	/** @param fd a descriptor of the killed process. @returns one of this process for the same open file, or a negative errno */
	descriptor(fd: number): number {
		return checked(sysSyscall(syscallNumber('pidfdGetfd') ?? -1, this.#process, fd, 0));
	}

	[Symbol.dispose](): void {
		closeSync(this.#memory);
		if (this.#process >= 0) close(this.#process);
	}
}
