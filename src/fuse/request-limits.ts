/**
 * Derives request deadlines from the kernel's FUSE request timeout. The kernel aborts a connection when a request
 * exceeds that timeout. It is off by default, and set per machine with fs.fuse.*_request_timeout (Linux 6.15 and
 * later).
 */
import fs from 'node:fs';
import {hasErrorCode} from '../system/posix/errno.ts';
import {OPCODE, OPCODE_LIMIT, type OpcodeName} from './wire/abi.ts';

/** The two sysctls, in seconds; 0 means no limit. */
export interface RequestLimits {
	/** Applies to filesystems that request no timeout. */
	readonly defaultS: number;
	/** Caps the timeout of every filesystem. */
	readonly maxS: number;
}

/** The longest timeout that fits in the 16-bit field of INIT. */
const MAX_TIMEOUT_S = 0xffff;
/** The kernel checks at this interval, and rounds shorter timeouts up to it. */
const KERNEL_CHECK_INTERVAL_S = 15;
/**
 * Deadlines are capped at this fraction of the kernel's timeout, so that the reply arrives before the kernel aborts.
 */
const DEADLINE_FRACTION = 2 / 3;

const DIRECTORY = '/proc/sys/fs/fuse';

const readSeconds = (name: string): number => {
	try {
		return Number(fs.readFileSync(`${DIRECTORY}/${name}`, 'utf8'));
	} catch (error) {
		// An older kernel has no such limit.
		if (hasErrorCode(error, 'ENOENT')) return 0;
		throw error;
	}
};

/** Reads the limits that would apply to a new mount. */
export const readRequestLimits = (): RequestLimits => ({
	defaultS: readSeconds('default_request_timeout'),
	maxS: readSeconds('max_request_timeout'),
});

/** Returns the timeout to request in INIT, in seconds: the longest allowed, or 0 if the machine sets no limit. */
export const chooseRequestTimeoutS = ({defaultS, maxS}: RequestLimits): number => {
	if (defaultS === 0 && maxS === 0) return 0;
	return maxS === 0 ? MAX_TIMEOUT_S : Math.min(maxS, MAX_TIMEOUT_S);
};

/** Returns the time within which every request needs a reply, whatever its deadline; Infinity if unlimited. */
export const getReplyLimitMs = (limits: RequestLimits): number => {
	const seconds = chooseRequestTimeoutS(limits);
	return seconds === 0 ? Infinity : Math.max(KERNEL_CHECK_INTERVAL_S, seconds) * 1000 * DEADLINE_FRACTION;
};

interface DeadlineOptions {
	/** The default for all opcodes. */
	readonly deadlineMs: number;
	/** Overrides by opcode; 0 disables the deadline. */
	readonly deadlinesMs?: Readonly<Partial<Record<OpcodeName, number>>>;
	readonly requestLimits: RequestLimits;
}

/** Opcodes that get no reply. */
const NO_REPLY_OPCODES: readonly number[] = [OPCODE.FORGET, OPCODE.BATCH_FORGET];
/** An opcode whose only deadline is that for the kernel's timeout. */
export const UNLIMITED_OPCODE = OPCODE.RELEASE;
/** Opcodes without a default deadline: lock waits, and requests for which no client waits. */
const NO_DEADLINE: readonly number[] = [
	OPCODE.SETLKW,
	OPCODE.RELEASE,
	OPCODE.RELEASEDIR,
	...NO_REPLY_OPCODES,
];

/**
 * Computes the deadline of each opcode. If the kernel has a timeout, all deadlines are shorter, so a client that waits
 * for a lock gets ETIMEDOUT and the mount survives.
 * @returns Milliseconds, indexed by opcode; 0 means no deadline.
 */
export const computeDeadlines = ({
	deadlineMs,
	deadlinesMs = {},
	requestLimits,
}: DeadlineOptions): readonly number[] => {
	const result = Array.from({length: OPCODE_LIMIT}, (_, opcode) =>
		NO_DEADLINE.includes(opcode) ? 0 : deadlineMs,
	);
	for (const [name, ms] of Object.entries(deadlinesMs)) result[OPCODE[name as OpcodeName]] = ms;
	const longestMs = getReplyLimitMs(requestLimits);
	if (longestMs === Infinity) return result;
	return result.map((ms, opcode) =>
		NO_REPLY_OPCODES.includes(opcode) ? 0 : ms === 0 ? longestMs : Math.min(ms, longestMs),
	);
};

/**
 * Explains the effect of the kernel's FUSE request timeouts, which abort a connection whose request takes too long.
 * @returns One message per effect; empty if the timeouts do not affect this node.
 */
export const describeFuseTimeouts = (
	{defaultS, maxS}: RequestLimits,
	backend: 'gluster' | 'local',
): readonly string[] => {
	const settings = [
		...(defaultS > 0 ? [`fs.fuse.default_request_timeout = ${defaultS}`] : []),
		...(maxS > 0 ? [`fs.fuse.max_request_timeout = ${maxS}`] : []),
	].join(', ');
	return [
		...(backend === 'gluster' && settings !== ''
			? [
					`${settings}: the kernel aborts the private GlusterFS mount if a request takes longer; hekafsd remounts within seconds, but operations in progress may fail`,
				]
			: []),
		...(maxS > 0
			? [`fs.fuse.max_request_timeout = ${maxS}: waits for a file lock fail with ETIMEDOUT before this limit`]
			: []),
	];
};

/** Affects only mounts that are created afterwards. */
export const DISABLE_FUSE_TIMEOUTS =
	'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0';
