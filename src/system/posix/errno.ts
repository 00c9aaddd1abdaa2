/** Error numbers of Linux (asm-generic/errno.h: the same on x86_64 and aarch64) and their names. */

const NUMBERS = {
	EPERM: 1,
	ENOENT: 2,
	ESRCH: 3,
	EINTR: 4,
	EIO: 5,
	ENXIO: 6,
	E2BIG: 7,
	ENOEXEC: 8,
	EBADF: 9,
	ECHILD: 10,
	EAGAIN: 11,
	ENOMEM: 12,
	EACCES: 13,
	EFAULT: 14,
	ENOTBLK: 15,
	EBUSY: 16,
	EEXIST: 17,
	EXDEV: 18,
	ENODEV: 19,
	ENOTDIR: 20,
	EISDIR: 21,
	EINVAL: 22,
	ENFILE: 23,
	EMFILE: 24,
	ENOTTY: 25,
	ETXTBSY: 26,
	EFBIG: 27,
	ENOSPC: 28,
	ESPIPE: 29,
	EROFS: 30,
	EMLINK: 31,
	EPIPE: 32,
	EDOM: 33,
	ERANGE: 34,
	EDEADLK: 35,
	ENAMETOOLONG: 36,
	ENOLCK: 37,
	ENOSYS: 38,
	ENOTEMPTY: 39,
	ELOOP: 40,
	ENOMSG: 42,
	EIDRM: 43,
	ECHRNG: 44,
	EL2NSYNC: 45,
	EL3HLT: 46,
	EL3RST: 47,
	ELNRNG: 48,
	EUNATCH: 49,
	ENOCSI: 50,
	EL2HLT: 51,
	EBADE: 52,
	EBADR: 53,
	EXFULL: 54,
	ENOANO: 55,
	EBADRQC: 56,
	EBADSLT: 57,
	EBFONT: 59,
	ENOSTR: 60,
	ENODATA: 61,
	ETIME: 62,
	ENOSR: 63,
	ENONET: 64,
	ENOPKG: 65,
	EREMOTE: 66,
	ENOLINK: 67,
	EADV: 68,
	ESRMNT: 69,
	ECOMM: 70,
	EPROTO: 71,
	EMULTIHOP: 72,
	EDOTDOT: 73,
	EBADMSG: 74,
	EOVERFLOW: 75,
	ENOTUNIQ: 76,
	EBADFD: 77,
	EREMCHG: 78,
	ELIBACC: 79,
	ELIBBAD: 80,
	ELIBSCN: 81,
	ELIBMAX: 82,
	ELIBEXEC: 83,
	EILSEQ: 84,
	ERESTART: 85,
	ESTRPIPE: 86,
	EUSERS: 87,
	ENOTSOCK: 88,
	EDESTADDRREQ: 89,
	EMSGSIZE: 90,
	EPROTOTYPE: 91,
	ENOPROTOOPT: 92,
	EPROTONOSUPPORT: 93,
	ESOCKTNOSUPPORT: 94,
	EOPNOTSUPP: 95,
	EPFNOSUPPORT: 96,
	EAFNOSUPPORT: 97,
	EADDRINUSE: 98,
	EADDRNOTAVAIL: 99,
	ENETDOWN: 100,
	ENETUNREACH: 101,
	ENETRESET: 102,
	ECONNABORTED: 103,
	ECONNRESET: 104,
	ENOBUFS: 105,
	EISCONN: 106,
	ENOTCONN: 107,
	ESHUTDOWN: 108,
	ETOOMANYREFS: 109,
	ETIMEDOUT: 110,
	ECONNREFUSED: 111,
	EHOSTDOWN: 112,
	EHOSTUNREACH: 113,
	EALREADY: 114,
	EINPROGRESS: 115,
	ESTALE: 116,
	EUCLEAN: 117,
	ENOTNAM: 118,
	ENAVAIL: 119,
	EISNAM: 120,
	EREMOTEIO: 121,
	EDQUOT: 122,
	ENOMEDIUM: 123,
	EMEDIUMTYPE: 124,
	ECANCELED: 125,
	ENOKEY: 126,
	EKEYEXPIRED: 127,
	EKEYREVOKED: 128,
	EKEYREJECTED: 129,
	EOWNERDEAD: 130,
	ENOTRECOVERABLE: 131,
	ERFKILL: 132,
} as const;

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
