/**
 * The FFI layer over libc, and the only file that imports koffi. Calls block the calling thread unless they are
 * pooled.
 */
import koffi from 'koffi';
import {type BytePath} from '../util/byte-path.ts';
import {Errno} from './errno.ts';

/**
 * The process's own symbols. Node.js is linked with libc, so the library's file name and flavour need not be known.
 * Variadic functions (openat, fcntl, ioctl, syscall) are declared with fixed arguments: on x86_64 and aarch64 Linux,
 * integers and pointers are passed in the same registers either way.
 */
const library = koffi.load(null);

/** A size or an offset; a bigint only where it may exceed 2^53. */
export type Int64 = number | bigint;

/**
 * A path or name for libc: a view whose last byte is immediately followed by a NUL in the same memory. The NUL is not
 * part of the view, so names inside a FUSE request can be passed without copying. Create others with `cstring`.
 */
export type CString = Buffer;

/** Copies UTF-8 text or bytes into NUL-terminated memory. */
export const cstring = (text: string | Uint8Array): CString => {
	const bytes = typeof text === 'string' ? Buffer.from(text) : text;
	const memory = Buffer.alloc(bytes.length + 1);
	memory.set(bytes);
	return memory.subarray(0, bytes.length);
};

/** Allocates memory with a stable address, for use in C structures. It is valid for the life of the thread. */
export const nativeMemory = (size: number): {readonly memory: Buffer; readonly address: bigint} => {
	const block: unknown = koffi.alloc('uint8_t', size);
	return {memory: Buffer.from(koffi.view(block, size)), address: koffi.address(block)};
};

/** Binds a C prototype; the caller gives the matching TypeScript type. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- a checked cast in one place
export const bind = <F extends (...args: never[]) => Int64>(prototype: string): F =>
	library.func(prototype) as unknown as F;

const sysMemmove = library.func('uintptr_t memmove(void *to, const void *from, size_t size)') as (
	to: Uint8Array,
	from: Uint8Array,
	size: number,
) => number | bigint;

/** Returns the address of a view's bytes. It is stable only for a SharedArrayBuffer, and only while that is alive. */
export const getBufferAddress = (bytes: Uint8Array): number => Number(sysMemmove(bytes, bytes, 0));

/**
 * Converts libc's -1 into the negative errno, and passes other results through. Call it immediately after the libc
 * call.
 */
export const checked = (result: Int64): number => {
	if (result !== -1) return Number(result);
	// errno is per thread, and nothing runs between the two calls. Never return 0 here, which would mean success.
	const errno = koffi.errno();
	return errno > 0 ? -errno : Errno.EIO;
};

/** Like `checked`, for calls that return 0 on success. */
export const checkedStatus = (result: Int64): 0 | Errno =>
	// The man page of each such call promises 0 or -1.
	checked(result) as 0 | Errno;

/** The arguments of pooled calls in progress, retained against garbage collection. */
const pendingArguments = new Set<unknown>();
let usesPool = true;

/** Makes all later pooled calls block this thread, which is several times faster. For a program that serves no requests. */
export const bypassPool = (): void => void (usesPool = false);

/**
 * Binds a C prototype to run in libuv's thread pool.
 * @returns A function that resolves with the result or a negative errno. Its buffers must not be used until then.
 */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- the caller states the C function's arguments, as for `bind`
export const bindPooled = <A extends readonly unknown[], R extends number = number>(
	prototype: string,
): ((...args: A) => Promise<R>) => {
	const func = library.func(prototype);
	return async (...args) => {
		if (!usesPool) return checked(func(...args) as Int64) as R;
		// koffi passes the addresses of buffers and does not keep them from being collected.
		pendingArguments.add(args);
		try {
			return await new Promise<R>((resolve, reject) => {
				// errno belongs to this call only inside the callback. The caller states the result type with the prototype.
				func.async(...args, (error: Error | null, result: Int64) =>
					error ? reject(error) : resolve(checked(result) as R),
				);
			});
		} finally {
			pendingArguments.delete(args);
		}
	};
};

/** Like `checked`, for results that may exceed 2^53. */
export const checked64 = (result: Int64): bigint =>
	result === -1 ? BigInt(checked(result)) : BigInt(result);

/**
 * Numbers of system calls, by architecture: those without a suitable wrapper in glibc 2.28 or musl 1.2.3, and those to
 * recognize in /proc.
 */
const SYSCALLS = {
	x64: {
		getdents64: 217,
		setgroups: 116,
		openat2: 437,
		pidfdOpen: 434,
		pidfdGetfd: 438,
		rename: 82,
		renameat: 264,
		renameat2: 316,
		statx: 332,
	},
	arm64: {
		getdents64: 61,
		setgroups: 159,
		openat2: 437,
		pidfdOpen: 434,
		pidfdGetfd: 438,
		renameat: 38,
		renameat2: 276,
		statx: 291,
	},
} as const;

/** Returns the number of a system call; undefined on an unsupported architecture. */
export const syscallNumber = (name: keyof (typeof SYSCALLS)['x64']): number | undefined => {
	const table = (SYSCALLS as Partial<Record<string, Partial<Record<typeof name, number>>>>)[process.arch];
	return table?.[name];
};

/**
 * Binds a system call through syscall(2). On an unsupported architecture it returns -ENOSYS.
 * @param parameters In C. Each must have 64 bits.
 */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- as for `bind`
export const bindSyscall = <A extends readonly unknown[], R extends number = number>(
	name: Parameters<typeof syscallNumber>[0],
	parameters: string,
): ((...args: A) => R) => {
	const call = bind<(number: number, ...args: unknown[]) => Int64>(
		`int64_t syscall(int64_t number, ${parameters})`,
	);
	const number = syscallNumber(name) ?? -1;
	return (...args) => checked(call(number, ...args)) as R;
};

/** Like `bindSyscall`, in libuv's thread pool; see `bindPooled`. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- as for `bindPooled`
export const bindPooledSyscall = <A extends readonly unknown[], R extends number = number>(
	name: Parameters<typeof syscallNumber>[0],
	parameters: string,
): ((...args: A) => Promise<R>) => {
	const call = bindPooled<[number, ...A], R>(`int64_t syscall(int64_t number, ${parameters})`);
	const number = syscallNumber(name) ?? -1;
	return async (...args) => call(number, ...args);
};

/** The `dirfd` for the current directory. HekaFS uses it only with absolute paths. */
export const AT_FDCWD = -100;
/** Flags of `*at` calls, from linux/fcntl.h: the same on every architecture. */
export const AT = {
	SYMLINK_NOFOLLOW: 0x100,
	REMOVEDIR: 0x200,
	NO_AUTOMOUNT: 0x800,
	EMPTY_PATH: 0x1000,
	STATX_FORCE_SYNC: 0x2000,
	STATX_DONT_SYNC: 0x4000,
} as const;

/** The empty path, for calls with AT.EMPTY_PATH. */
export const EMPTY_PATH: CString = cstring('');

/** Converts a name to a NUL-terminated string. Unlike `cstring`, it uses Node's buffer pool, which tree walks need. */
export const toCString = (name: BytePath): CString => Buffer.from(`${name}\0`, 'latin1').subarray(0, -1);
