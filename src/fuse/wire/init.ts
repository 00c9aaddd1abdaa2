/** Negotiates the protocol version and capabilities in FUSE_INIT. */
import {FUSE_KERNEL_VERSION, INIT, INIT2, INIT_OUT_SIZE, OUT_HEADER_SIZE} from './abi.ts';
import type {ReplyBuffer} from './reply.ts';
import type {RequestBuffer} from './request.ts';

/** The newest minor version whose structs match this folder's. */
const NEWEST_MINOR = 41;
/** Older kernels have other struct sizes (7.23 brought the 64-byte fuse_init_out). */
const OLDEST_MINOR = 23;

/**
 * Capabilities that are always requested.
 * - HANDLE_KILLPRIV_V2: without it the kernel requests `security.capability` on each write, and neither O_TRUNC nor
 *   direct writes by ordinary users clear the setuid and setgid bits.
 * - ABORT_ERROR: lets a reader distinguish an aborted connection (ECONNABORTED) from an unmounted one (ENODEV).
 *
 * Deliberately omitted: WRITEBACK_CACHE (the kernel would acknowledge writes before hekafsd sees them), DONT_MASK (the
 * kernel should apply the umask), HANDLE_KILLPRIV (superseded by V2), NO_OPEN* and SPLICE*.
 */
const REQUESTED_FLAGS =
	INIT.ASYNC_READ |
	INIT.POSIX_LOCKS |
	INIT.FLOCK_LOCKS |
	INIT.ATOMIC_O_TRUNC |
	INIT.BIG_WRITES |
	INIT.AUTO_INVAL_DATA |
	INIT.ASYNC_DIO |
	INIT.PARALLEL_DIROPS |
	INIT.ABORT_ERROR |
	INIT.MAX_PAGES |
	INIT.HANDLE_KILLPRIV_V2 |
	INIT.INIT_EXT;
const REQUESTED_FLAGS2 = INIT2.CREATE_SUPP_GROUP | INIT2.DIRECT_IO_ALLOW_MMAP;

/**
 * The kernel's limit on outstanding background requests (readahead, asynchronous direct I/O), and where it starts to
 * throttle.
 */
const MAX_BACKGROUND = 64;
const CONGESTION_THRESHOLD = 48;

export interface InitOptions {
	readonly maxWrite: number;
	/** How long a request may take before the kernel aborts the connection; 0 uses the machine's default. */
	readonly requestTimeoutS: number;
}

/**
 * Writes the payload of the reply to INIT, which has INIT_OUT_SIZE bytes.
 * @param request A parsed INIT request.
 * @returns false if the kernel's version of the protocol is unsupported.
 */
export const negotiateInit = (request: RequestBuffer, reply: ReplyBuffer, options: InitOptions): boolean => {
	const kernelMinor = request.uint32(44);
	if (request.uint32(40) !== FUSE_KERNEL_VERSION || kernelMinor < OLDEST_MINOR) return false;

	const flags = REQUESTED_FLAGS & request.uint32(52);
	const extended = (flags & INIT.INIT_EXT) !== 0 && request.end >= 60;
	const wanted2 = REQUESTED_FLAGS2 | (options.requestTimeoutS > 0 ? INIT2.REQUEST_TIMEOUT : 0);
	const flags2 = extended ? wanted2 & request.uint32(56) : 0;
	const out = reply.u32;
	const base = OUT_HEADER_SIZE >>> 2;
	out.fill(0, base, base + (INIT_OUT_SIZE >>> 2));
	out[base] = FUSE_KERNEL_VERSION;
	out[base + 1] = Math.min(kernelMinor, NEWEST_MINOR);
	out[base + 2] = request.uint32(48);
	out[base + 3] = flags;
	out[base + 4] = MAX_BACKGROUND | (CONGESTION_THRESHOLD << 16);
	out[base + 5] = options.maxWrite;
	// time_gran: timestamps have nanosecond resolution.
	out[base + 6] = 1;
	out[base + 7] = Math.max(1, options.maxWrite >>> 12);
	out[base + 8] = flags2;
	if ((flags2 & INIT2.REQUEST_TIMEOUT) !== 0) out[base + 10] = options.requestTimeoutS;
	return true;
};
