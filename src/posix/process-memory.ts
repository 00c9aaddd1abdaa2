/** Memory of this process outside of V8's heaps: glibc's, and the pages of the program itself. */
import {readFileSync} from 'node:fs';
import {bind} from './libc.ts';

const sysMallopt = bind<(parameter: number, value: number) => number>('int mallopt(int param, int value)');
const sysMallocTrim = bind<(pad: number) => number>('int malloc_trim(size_t pad)');

/** malloc.h */
const M_MMAP_THRESHOLD = -3;
const M_ARENA_MAX = -8;
/** glibc's initial value. glibc raises it up to 32 MiB as large blocks are freed, unless it was set explicitly. */
const LARGE_BYTES = 128 * 1024;

/**
 * To be called before other threads start. All threads then share two heaps; by default each has its own, whose free memory no other thread
 * can use. Large blocks, such as tables of which little is used, stay outside of the heaps.
 */
export const keepMallocSmall = (): void => {
	sysMallopt(M_ARENA_MAX, 2);
	sysMallopt(M_MMAP_THRESHOLD, LARGE_BYTES);
};

/**
 * Returns malloc's free pages to the kernel. malloc itself does so only at the end of a heap, and compiling leaves free memory all over
 * them: 16 MiB after a minute of stress. Takes milliseconds.
 */
export const trimMalloc = (): void => void sysMallocTrim(0);

const sysMadvise = bind<(address: bigint, length: bigint, advice: number) => number>(
	'int madvise(uintptr_t address, size_t length, int advice)',
);
/** asm-generic/mman-common.h */
const MADV_DONTNEED = 4;

interface MemoryRange {
	readonly start: bigint;
	readonly length: bigint;
}

const MAPPING = /^(?<from>[\da-f]+)-(?<to>[\da-f]+) (?<access>\S+) \S+ \S+ \S+ *(?<file>\S.*)?$/;

/**
 * Mapped files that were not written to, so the kernel can read them again. Debian's Node has its code in libraries. Pure.
 * @param smaps text of /proc/PID/smaps (Documentation/filesystems/proc.rst)
 */
export const unchangedPartsOf = (smaps: string): readonly MemoryRange[] => {
	const found: MemoryRange[] = [];
	let range: MemoryRange | undefined;
	for (const line of smaps.split('\n')) {
		const mapping = MAPPING.exec(line)?.groups;
		if (mapping !== undefined) {
			const start = BigInt(`0x${mapping['from']}`);
			const isCode = mapping['file']?.startsWith('/') === true && !mapping['access']!.includes('w');
			range = isCode ? {start, length: BigInt(`0x${mapping['to']}`) - start} : undefined;
		} else if (range !== undefined && /^Anonymous: +0 kB$/.test(line)) found.push(range);
	}
	return found;
};

/**
 * Removes the pages of Node's program and libraries from this process's memory: some 50 MiB, most of which only the start needs. Pages that
 * are needed again come from the page cache. Takes some 20 ms.
 * @returns whether it could; it needs a free descriptor
 */
export const leaveProgramPages = (): boolean => {
	let parts;
	try {
		parts = unchangedPartsOf(readFileSync('/proc/self/smaps', 'latin1'));
	} catch {
		return false;
	}
	return parts.every(({start, length}) => sysMadvise(start, length, MADV_DONTNEED) === 0);
};
