/** Error numbers of Linux and their names. */
import {constants} from 'node:os';

// These two are second names of EOPNOTSUPP and EAGAIN.
const {ENOTSUP: _notSupported, EWOULDBLOCK: _wouldBlock, ...POSIX_NUMBERS} = constants.errno;

/**
 * Node.js has only the errors of POSIX. The others are those of filesystems, disks and networks (asm-generic/errno.h: the
 * same on x86_64 and aarch64).
 */
const NUMBERS = {
	...POSIX_NUMBERS,
	ENONET: 64,
	EREMOTE: 66,
	EBADFD: 77,
	ESHUTDOWN: 108,
	EHOSTDOWN: 112,
	EUCLEAN: 117,
	EREMOTEIO: 121,
	ENOMEDIUM: 123,
	ENOKEY: 126,
};

declare const errnoBrand: unique symbol;

/**
 * A negative errno, as system calls and the FUSE protocol report a failure. A call returns `T | Errno`, or `0 | Errno`
 * if it has no result. A descriptor or a count stays a `number`, which `isErrno` narrows.
 */
export type Errno = number & {readonly [errnoBrand]: true};

/** The negative errnos by name: `Errno.ENOENT` is -2. */
export const Errno = Object.fromEntries(
	Object.entries(NUMBERS).map(([name, number]) => [name, -number]),
	// Object.fromEntries loses the keys, and the brand exists only for the compiler.
) as Readonly<Record<keyof typeof NUMBERS, Errno>>;

/** Whether the result of a call is a failure. */
export const isErrno = (result: unknown): result is Errno => typeof result === 'number' && result < 0;

const NAMES = new Map<number, string>(Object.entries(NUMBERS).map(([name, number]) => [number, name]));

/** Returns the errno of an error from node:fs; -EIO if it has none. */
export const getErrno = (error: unknown): Errno =>
	// libuv's error numbers are the negative errnos.
	(error as {readonly errno?: Errno}).errno ?? Errno.EIO;

/** Returns the name of an errno of either sign: `errnoName(-2)` is `ENOENT`. Unknown numbers give `errno 4711`. */
export const errnoName = (errno: number): string => NAMES.get(Math.abs(errno)) ?? `errno ${Math.abs(errno)}`;

/** Creates an error with a `code`, like those that node:fs throws. */
export const systemError = (code: string, message: string): NodeJS.ErrnoException =>
	Object.assign(new Error(`${code}: ${message}`), {code});

/**
 * Returns the code of any thrown value, such as `ENOENT`. Use it instead of `error.code`: Node.js has no code for EDQUOT,
 * ESTALE and other errnos that libuv does not know, and calls EOPNOTSUPP `ENOTSUP`.
 */
export const getSystemCode = (error: unknown): string | undefined => {
	const {code, errno = 0, syscall} = (error ?? {}) as NodeJS.ErrnoException;
	// The `errno` of other errors, such as those of zlib, is not the kernel's.
	const name = syscall === undefined ? undefined : NAMES.get(-errno);
	return name ?? (typeof code === 'string' ? code : undefined);
};

/** Whether a system error has one of these codes, as `getSystemCode` returns them. */
export const hasErrorCode = (error: unknown, ...codes: string[]): boolean =>
	codes.includes(getSystemCode(error) ?? '');

/**
 * Returns the result of `call`, or undefined if a system call fails in it.
 * @throws Any other error, such as a TypeError.
 */
export const ignoreSystemError = <T>(call: () => T): T | undefined => {
	try {
		return call();
	} catch (error) {
		if (error instanceof Error && 'syscall' in error) return undefined;
		throw error;
	}
};
