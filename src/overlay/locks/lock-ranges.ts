/**
 * Tracks the POSIX byte-range locks of one owner on one file, so that they can be reacquired in another generation. No
 * I/O.
 */
import {F} from '../../system/posix/locks.ts';

/** One byte-range lock. */
export interface LockRange {
	/** F.RDLCK or F.WRLCK. */
	readonly type: number;
	readonly start: bigint;
	/** The last byte, inclusive. */
	readonly end: bigint;
	/** Process that took the lock, for F_GETLK. */
	readonly pid: number;
}

/** All locks of one owner on one file. */
export interface OwnedLocks {
	/**
	 * File handle through which the last lock was acquired. Releasing it releases all of these locks, regardless of
	 * owner.
	 */
	readonly via: number;
	readonly ranges: readonly LockRange[];
}

/** `via`, s32, and padding. */
const HEADER_BYTES = 8;
/** Bytes of one range: type s32, pid s32, start u64, end u64. */
const RANGE_BYTES = 24;

/**
 * Returns the locks after `change`, which replaces the overlapping ranges or, with F.UNLCK, removes them. See
 * fcntl(2).
 */
export const applyLock = (held: readonly LockRange[], change: LockRange): LockRange[] => {
	const after: LockRange[] = [];
	for (const range of held) {
		if (range.start < change.start)
			after.push({...range, end: range.end < change.start ? range.end : change.start - 1n});
		if (range.end > change.end)
			after.push({...range, start: range.start > change.end ? range.start : change.end + 1n});
	}
	if (change.type !== F.UNLCK) {
		const {type, start, end, pid} = change;
		after.push({type, start, end, pid});
	}
	return after;
};

type Range = Pick<LockRange, 'start' | 'end'>;
/** Whether two inclusive ranges share a byte. */
export const overlaps = (one: Range, other: Range): boolean =>
	one.start <= other.end && other.start <= one.end;

/** Whether the held lock prevents the wanted one. */
export const conflicts = (held: LockRange, wanted: Range & Pick<LockRange, 'type'>): boolean =>
	(held.type === F.WRLCK || wanted.type === F.WRLCK) && overlaps(held, wanted);

/** Encodes locks for storage in the handle table. */
export const encodeLocks = ({via, ranges}: OwnedLocks): Buffer => {
	const out = Buffer.alloc(HEADER_BYTES + ranges.length * RANGE_BYTES);
	out.writeInt32LE(via, 0);
	for (const [i, {type, pid, start, end}] of ranges.entries()) {
		const at = HEADER_BYTES + i * RANGE_BYTES;
		out.writeInt32LE(type, at);
		out.writeInt32LE(pid, at + 4);
		out.writeBigUInt64LE(start, at + 8);
		out.writeBigUInt64LE(end, at + 16);
	}
	return out;
};

/** Decodes the output of `encodeLocks`. An empty buffer means no locks. */
export const decodeLocks = (bytes: Buffer): OwnedLocks => ({
	via: bytes.length < HEADER_BYTES ? 0 : bytes.readInt32LE(0),
	ranges: Array.from(
		{length: Math.max(0, Math.floor((bytes.length - HEADER_BYTES) / RANGE_BYTES))},
		(_, i) => {
			const at = HEADER_BYTES + i * RANGE_BYTES;
			return {
				type: bytes.readInt32LE(at),
				pid: bytes.readInt32LE(at + 4),
				start: bytes.readBigUInt64LE(at + 8),
				end: bytes.readBigUInt64LE(at + 16),
			};
		},
	),
});
