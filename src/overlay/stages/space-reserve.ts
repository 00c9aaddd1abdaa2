/** Keeps clients out of the reserve on the config servers' disks (ADR-0089). */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type GateReader} from '../../membership/gate.ts';
import {LAST_RESERVE_BYTES, RESERVE_BYTES, SAVE_BYTES, USERS_RESERVE_BYTES} from '../../membership/space.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {opensForWriting} from '../mutating.ts';
import {checkXattrName} from '../passthrough/attributes.ts';
import {FREES_SPACE} from '../passthrough/data.ts';
import {type Saves} from './saves.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

/** Smaller requests skip the statfs(2) call: each waits for the disks, which limits their rate enough. */
const BULK_BYTES = 32 << 10;
/** A full server is known on an active node within 10 s, which is a third of the reserve at this rate. */
const THROTTLED_BYTES_PER_MS = 2 << 10;
/** The largest request that is throttled instead of refused. The wait must stay below the request deadline. */
const THROTTLED_MAX_BYTES = 4 << 20;
/** Not even root can use the last 16 MiB of ext4, which `bfree` includes. */
const UNUSABLE_BYTES = 16 << 20;

/** Dependencies of `withSpaceReserve`. */
export interface SpaceReserveParts {
	readonly gate: Pick<GateReader, 'hasNoSpace' | 'hasNoSpaceForUsers'>;
	readonly saves: Pick<Saves, 'getFormerSize' | 'findRemoved' | 'findRecreated'>;
	/** Whether the backing filesystem is a GlusterFS mount. A local directory has no reserve. */
	readonly isCluster: () => boolean;
	/** Whether the request may have taken effect before a crash, or restores a former content. It is then not refused. */
	readonly isExempt: () => boolean;
	/** Blocks the calling thread. */
	readonly pause: (ms: number) => void;
}

/**
 * Stage that fails requests for new data with ENOSPC while no quorum of the servers has space for the caller. That
 * includes opening for writing, so O_TRUNC destroys nothing. Removals, renames, changes of owner and mode, and the
 * completion of a save pass.
 *
 * The gate follows the servers' reports, which lag by seconds. Bulk writes are therefore throttled near the reserve of
 * any server; otherwise they could fill the disks completely, which stops the bricks.
 */
export const withSpaceReserve = (
	ops: FilesystemOps,
	{gate, saves, isCluster, isExempt, pause}: SpaceReserveParts,
): FilesystemOps => {
	const isRefused = ({uid}: Caller): boolean =>
		(uid === 0 ? gate.hasNoSpace : gate.hasNoSpaceForUsers) && !isExempt();
	const isNameRefused = (caller: Caller, parent: number, name: Buffer): boolean =>
		isRefused(caller) && saves.findRemoved(caller, parent, name) === undefined;
	const isFileRefused = (caller: Caller, nodeid: number): boolean =>
		isRefused(caller) && saves.findRecreated(caller, nodeid) === undefined;
	const addsName =
		<A extends readonly unknown[], T>(
			operation: (caller: Caller, parent: number, name: Buffer, ...rest: A) => T,
		) =>
		(caller: Caller, parent: number, name: Buffer, ...rest: A): T | Errno =>
			isNameRefused(caller, parent, name) ? Errno.ENOSPC : operation(caller, parent, name, ...rest);

	/** AFR returns the statistics of the fullest connected brick (`afr_statfs_cbk`). */
	const hasLessThan = (caller: Caller, field: 'bavail' | 'bfree', bytes: number): boolean => {
		const disk = ops.statfs(caller, ROOT_NODEID);
		return !isErrno(disk) && Number(disk[field]) * disk.frsize < bytes;
	};

	const isNearReserve = (caller: Caller, bytes: number): boolean =>
		bytes >= BULK_BYTES &&
		isCluster() &&
		!isExempt() &&
		hasLessThan(caller, 'bavail', bytes + (caller.uid === 0 ? RESERVE_BYTES : USERS_RESERVE_BYTES));

	/** Whether a write that ends at this offset is refused. A replacement may use the reserve, except for its last part. */
	const isDataRefused = (caller: Caller, fh: number, end: number): boolean => {
		if (!isRefused(caller)) return false;
		const formerSize = saves.getFormerSize(fh) ?? 0;
		if (end <= formerSize || (caller.uid === 0 && end <= SAVE_BYTES)) return false;
		if (formerSize === 0 && end > SAVE_BYTES) return true;
		return hasLessThan(caller, 'bfree', LAST_RESERVE_BYTES + UNUSABLE_BYTES);
	};

	const admitData = (caller: Caller, fh: number, offset: bigint, bytes: number): 0 | Errno => {
		if (isDataRefused(caller, fh, Number(offset) + bytes)) return Errno.ENOSPC;
		if (!isNearReserve(caller, bytes)) return 0;
		if (bytes > THROTTLED_MAX_BYTES) return Errno.ENOSPC;
		pause(bytes / THROTTLED_BYTES_PER_MS);
		return 0;
	};

	return {
		...ops,
		create: addsName(ops.create),
		mknod: addsName(ops.mknod),
		mkdir: addsName(ops.mkdir),
		symlink: addsName(ops.symlink),
		link: (caller, nodeid, parent, name) =>
			isNameRefused(caller, parent, name) ? Errno.ENOSPC : ops.link(caller, nodeid, parent, name),
		tmpfile: (caller, ...rest) => (isRefused(caller) ? Errno.ENOSPC : ops.tmpfile(caller, ...rest)),
		// install(1) and mv(1) set an ACL, and fall back to chmod(2) only after EOPNOTSUPP.
		setxattr: (caller, nodeid, name, ...rest) =>
			checkXattrName(name) === 0 && isFileRefused(caller, nodeid)
				? Errno.ENOSPC
				: ops.setxattr(caller, nodeid, name, ...rest),
		open(caller, nodeid, flags, kill) {
			const truncates = (flags & O.TRUNC) !== 0;
			const isDenied = truncates
				? isRefused(caller)
				: opensForWriting(flags) && isFileRefused(caller, nodeid);
			return isDenied ? Errno.ENOSPC : ops.open(caller, nodeid, flags, kill);
		},
		write: (caller, nodeid, fh, offset, flags, data, kill) =>
			admitData(caller, fh, offset, data.length) || ops.write(caller, nodeid, fh, offset, flags, data, kill),
		fallocate: (caller, nodeid, fh, mode, offset, length) =>
			((mode & FREES_SPACE) === 0 ? admitData(caller, fh, offset, Number(length)) : 0) ||
			ops.fallocate(caller, nodeid, fh, mode, offset, length),
		copyFileRange(caller, from, to, length) {
			// cp(1) requests far more than the source holds, so only the bytes actually copied can be accounted for.
			if (isDataRefused(caller, to.fh, Number(to.offset))) return Errno.ENOSPC;
			const copied = ops.copyFileRange(caller, from, to, length);
			if (isNearReserve(caller, copied)) pause(copied / THROTTLED_BYTES_PER_MS);
			return copied;
		},
	};
};
