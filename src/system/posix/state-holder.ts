/**
 * Starts and kills the state holder, and reads state through it. The state holder is an idle process that shares this
 * process's memory and descriptor table. If this process is killed, both survive as long as the holder does, so
 * another process can take them over (ADR-0080).
 */
import {closeSync, openSync, readSync} from 'node:fs';
import {reapChild} from './children.ts';
import {Errno, ignoreSystemError} from './errno.ts';
import {close, pidfdOpen, pidfdGetfd} from './files.ts';
import {getBufferAddress, bind, checked, cstring, type CString, nativeMemory} from './libc.ts';
import {readStartTicks} from './process-status.ts';
import {blockAllSignals} from './signal-mask.ts';

/** linux/sched.h and asm-generic/signal.h */
const CLONE_VM = 0x100;
const CLONE_FILES = 0x400;
const SIGCHLD = 17;
/** The holder calls only one function. */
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

/** The holder's stack, and the mutex on which it blocks. */
interface HolderMemory {
	readonly stack: bigint;
	readonly mutex: bigint;
}
let holderMemory: HolderMemory | undefined;

const allocateHolderMemory = (): HolderMemory => {
	const block = nativeMemory(STACK_BYTES + MUTEX_BYTES);
	block.memory.fill(0, STACK_BYTES);
	const mutex = block.address + BigInt(STACK_BYTES);
	sysLock(mutex);
	// Both ABIs require a 16-byte aligned stack.
	return {stack: mutex & ~15n, mutex};
};

/**
 * Starts a state holder as a child of this process. It uses no memory of its own and no CPU time. Without thread-local
 * storage it cannot run JavaScript, so it blocks in libc on a mutex that is never unlocked.
 * @returns Its PID, or a negative errno.
 */
export const startStateHolder = (): number => {
	const wait = sysDlsym(0, cstring('pthread_mutex_lock'));
	if (Number(wait) === 0) return Errno.ENOSYS;
	holderMemory ??= allocateHolderMemory();
	// The holder inherits the signal mask. Block everything, because a handler would run in this process's memory.
	using _blocked = blockAllSignals();
	return checked(sysClone(wait, holderMemory.stack, CLONE_VM | CLONE_FILES | SIGCHLD, holderMemory.mutex));
};

/**
 * Kills a state holder and reaps it. This is quick for the process's own holder, since the files stay open here.
 * @param isInherited Set for the holder of another process, or of this one before execve(2). Such a holder may hang
 *   while it closes files, so the call does not wait.
 * @returns Whether the holder has exited.
 */
export const killStateHolder = (pid: number, isInherited = false): boolean => {
	ignoreSystemError(() => process.kill(pid, 'SIGKILL'));
	const result = reapChild(pid, !isInherited);
	// ECHILD: the holder has another parent, which may reap it late or never.
	return result === Errno.ECHILD ? readStartTicks(pid) === undefined : result !== 0;
};

/** A range of a process's address space. */
export interface MemoryRegion {
	readonly address: number;
	readonly bytes: number;
}

/** Returns the address and size of a shared buffer, so that another process can read it after a crash. */
export const locateBuffer = (buffer: SharedArrayBuffer): MemoryRegion => ({
	address: getBufferAddress(new Uint8Array(buffer)),
	bytes: buffer.byteLength,
});

/**
 * Gives access to the memory and descriptors of a killed process through its state holder. Requires root or the same
 * user (ptrace(2)).
 */
export class CrashedProcess implements Disposable {
	readonly #memoryFd: number;
	readonly #pidfd: number;

	/** @throws Error if the holder has exited or cannot be accessed. */
	constructor(holderPid: number) {
		this.#memoryFd = openSync(`/proc/${holderPid}/mem`, 'r');
		this.#pidfd = pidfdOpen(holderPid, 0);
	}

	/**
	 * Fills `into` with the memory at an address.
	 * @throws Error if the range is not mapped.
	 */
	read(address: number, into: Uint8Array): void {
		for (let at = 0; at < into.length;) {
			const length = readSync(this.#memoryFd, into, at, into.length - at, address + at);
			if (length === 0)
				throw new Error(`cannot read the memory of the crashed process at address ${address + at}`);
			at += length;
		}
	}

	/**
	 * Duplicates a descriptor of the crashed process into this one. See pidfd_getfd(2).
	 * @returns The new descriptor, or a negative errno.
	 */
	duplicateDescriptor(fd: number): number {
		return pidfdGetfd(this.#pidfd, fd, 0);
	}

	[Symbol.dispose](): void {
		closeSync(this.#memoryFd);
		if (this.#pidfd >= 0) close(this.#pidfd);
	}
}
