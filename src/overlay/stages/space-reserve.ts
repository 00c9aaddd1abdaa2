/** Keeps clients out of the reserve on the config servers' disks (ADR-0089). */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type GateReader} from '../../membership/gate.ts';
import {RESERVE_BYTES} from '../../membership/space.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {opensForWriting} from '../mutating.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

/** A file that is already open may grow to this size without space, so that a save in progress completes. */
const SAVE_MAX_BYTES = 1n << 20n;
/** Smaller requests skip the statfs(2) call: each waits for the disks, which limits their rate enough. */
const BULK_BYTES = 32 << 10;
/** A full server is known on an active node within 10 s, which is a third of the reserve at this rate. */
const THROTTLED_BYTES_PER_MS = 2 << 10;
/** The largest request that is throttled instead of refused. The wait must stay below the request deadline. */
const THROTTLED_MAX_BYTES = 4 << 20;
/** FALLOC_FL_PUNCH_HOLE and FALLOC_FL_COLLAPSE_RANGE (linux/falloc.h). */
const FREES_SPACE = 0x02 | 0x08;

/** Dependencies of `withSpaceReserve`. */
export interface SpaceReserveParts {
	readonly gate: Pick<GateReader, 'hasNoSpace'>;
	/** Whether the backing filesystem is a GlusterFS mount. A local directory has no reserve. */
	readonly isCluster: () => boolean;
	/** As in `GuardOptions`. Such a request may have taken effect, so it is not refused. */
	readonly isResent: () => boolean;
	/** Blocks the calling thread. */
	readonly pause: (ms: number) => void;
}

/**
 * Stage that fails requests for new data with ENOSPC while no quorum of the servers has space. That includes every open
 * for writing, so O_TRUNC destroys nothing. Removals, renames and attribute changes pass.
 *
 * The gate follows the servers' reports, which lag by seconds. Bulk writes are therefore throttled near the reserve of
 * any server; otherwise they could fill the disks completely, which stops the bricks.
 */
export const withSpaceReserve = (
	ops: FilesystemOps,
	{gate, isCluster, isResent, pause}: SpaceReserveParts,
): FilesystemOps => {
	const isRefused = (): boolean => gate.hasNoSpace && !isResent();
	const needsSpace =
		<A extends readonly unknown[], T>(operation: (...args: A) => T) =>
		(...args: A): T | Errno =>
			isRefused() ? Errno.ENOSPC : operation(...args);

	const isNearReserve = (caller: Caller, bytes: number): boolean => {
		if (bytes < BULK_BYTES || !isCluster() || isResent()) return false;
		// AFR returns the statistics of the fullest connected brick (`afr_statfs_cbk`).
		const disk = ops.statfs(caller, ROOT_NODEID);
		return !isErrno(disk) && Number(disk.bavail) * disk.frsize - bytes < RESERVE_BYTES;
	};

	const admitData = (caller: Caller, offset: bigint, bytes: number): 0 | Errno => {
		if (isRefused() && offset + BigInt(bytes) > SAVE_MAX_BYTES) return Errno.ENOSPC;
		if (!isNearReserve(caller, bytes)) return 0;
		if (bytes > THROTTLED_MAX_BYTES) return Errno.ENOSPC;
		pause(bytes / THROTTLED_BYTES_PER_MS);
		return 0;
	};

	return {
		...ops,
		create: needsSpace(ops.create),
		tmpfile: needsSpace(ops.tmpfile),
		mknod: needsSpace(ops.mknod),
		mkdir: needsSpace(ops.mkdir),
		symlink: needsSpace(ops.symlink),
		link: needsSpace(ops.link),
		setxattr: needsSpace(ops.setxattr),
		open: (caller, nodeid, flags, kill) =>
			opensForWriting(flags) && isRefused() ? Errno.ENOSPC : ops.open(caller, nodeid, flags, kill),
		write: (caller, nodeid, fh, offset, flags, data, kill) =>
			admitData(caller, offset, data.length) || ops.write(caller, nodeid, fh, offset, flags, data, kill),
		fallocate: (caller, nodeid, fh, mode, offset, length) =>
			((mode & FREES_SPACE) === 0 ? admitData(caller, offset, Number(length)) : 0) ||
			ops.fallocate(caller, nodeid, fh, mode, offset, length),
		copyFileRange(caller, from, to, length) {
			// cp(1) requests far more than the source holds, so only the bytes actually copied can be accounted for.
			if (isRefused() && to.offset > SAVE_MAX_BYTES) return Errno.ENOSPC;
			const copied = ops.copyFileRange(caller, from, to, length);
			if (isNearReserve(caller, copied)) pause(copied / THROTTLED_BYTES_PER_MS);
			return copied;
		},
	};
};
