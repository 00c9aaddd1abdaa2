/**
 * Detects attributes from a brick that has missed a chmod, chown or utimes. A LOOKUP avoids such a brick, but the first
 * STAT after it does not (GLUSTER.md G37, findings/gluster-stat-ignores-metadata-blame.sh).
 */
import {STATX} from '../system/posix/statx.ts';

/** How often a STAT is sent at most. The second is right, unless another LOOKUP has come in between. */
export const STAT_ATTEMPTS = 3;

/**
 * Whether a STAT must be repeated because it has gone back in time. A change by a node whose clock is behind leaves the
 * ctime as it was, so the other attributes decide then.
 * @param cached The `struct statx` that the kernel had before the STAT.
 */
export const mayBeStale = (cached: Buffer, fetched: Buffer): boolean => {
	const advance =
		Number(fetched.readBigInt64LE(STATX.ctimeSec) - cached.readBigInt64LE(STATX.ctimeSec)) ||
		fetched.readUInt32LE(STATX.ctimeNsec) - cached.readUInt32LE(STATX.ctimeNsec);
	const differs = (start: number, end: number): boolean =>
		cached.compare(fetched, start, end, start, end) !== 0;
	return (
		advance < 0 ||
		(advance === 0 && (differs(STATX.uid, STATX.ino) || differs(STATX.mtimeSec, STATX.mtimeNsec + 4)))
	);
};
