/** Keeps clients out of the reserve on the config servers' disks, and the tree within its quota (ADR-0089). */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type GateReader} from '../../membership/gate.ts';
import {RESERVE_BYTES} from '../../membership/space.ts';
import {type TreeQuota} from '../../store/mirror/quota.ts';
import {countLinks, getSize} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {RENAME} from '../../system/posix/names.ts';
import {type ThreadContext} from '../context.ts';
import {statCached} from '../inode-resolver.ts';
import {opensForWriting} from '../mutating.ts';
import {COPY_MAX_BYTES} from '../passthrough/data.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {resolvePath} from '../tables/inode-table.ts';
import {type StagingTable} from '../tables/staging-table.ts';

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
/** FALLOC_FL_KEEP_SIZE. */
const KEEP_SIZE = 0x01;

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

/** A file that a request changes, with the handle if the request has one. */
interface ResizedFile {
	readonly nodeid: number;
	readonly fh?: number | undefined;
	readonly addedLinks?: number;
}

/** The mirror has a copy for each name, so a file uses the product of these. */
interface FileUsage {
	readonly size: number;
	readonly links: number;
}

const toUsage = (statx: Buffer): FileUsage => ({size: getSize(statx), links: Math.max(1, countLinks(statx))});

/**
 * Stage that fails growth beyond the quota with EDQUOT, and shows the quota in statfs(2).
 *
 * The size of a save is unknown when it begins. A handle that has created or truncated its file therefore has an
 * *allowance*, stored as its payload: it may write the file up to its former size or SAVE_MAX_BYTES, whichever is more.
 * A full quota refuses new files, and O_TRUNC unless the allowance is no more than the truncation frees.
 */
export const withQuota = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	{quota, staging}: {readonly quota: TreeQuota; readonly staging: StagingTable},
): FilesystemOps => {
	const {guard, handles, reopener, statx} = ctx;
	/** At a refusing gate, EROFS takes precedence. */
	const isEnforced = (): boolean => quota.limitBytes !== undefined && !guard.refusing && !guard.memoryOnly;
	const isFull = (): boolean => isEnforced() && !guard.isResent() && !quota.hasRoomFor(1);

	const getAllowance = (fh: number | undefined): number =>
		fh === undefined ? 0 : Number(handles.getPayload(fh).toString());
	const allow = (fh: number, formerSize: number): void => {
		const bytes = Math.max(getAllowance(fh), formerSize, Number(SAVE_MAX_BYTES));
		handles.setPayload(fh, Buffer.from(String(bytes)));
	};

	/** @param isCached Whether to use the handle's last known attributes, which need no request to the servers. */
	const readUsage = (caller: Caller, {nodeid, fh}: ResizedFile, isCached = true): FileUsage | Errno => {
		const staged = fh === undefined ? undefined : staging.get(fh);
		const handle = fh === undefined || !isCached ? undefined : handles.pin(fh);
		if (handle && reopener.unpinAfter(handle, () => statCached(handle.fd, statx)) === 0)
			return {...toUsage(statx), ...(staged?.hasContent === true && {size: staged.size})};
		const reply = ops.getattr(caller, nodeid, fh);
		return isErrno(reply) ? reply : toUsage(reply.statx);
	};

	/**
	 * Runs a request that changes the usage. Growth counts from before the request, so that concurrent ones see it.
	 * @param resize Maps the file's size to the size that it has afterwards.
	 */
	const change = <T>(
		caller: Caller,
		file: ResizedFile,
		resize: (size: number) => number,
		run: () => T | Errno,
		isCached = file.fh !== undefined,
	): T | Errno => {
		if (!isEnforced()) return run();
		const usage = readUsage(caller, file, isCached);
		if (isErrno(usage)) return usage;
		const [before, after] = [usage.size, resize(usage.size)];
		const difference = after * (usage.links + (file.addedLinks ?? 0)) - before * usage.links;
		const growth = Math.max(0, difference);
		const fits = after <= quota.limitBytes! && (guard.isResent() || quota.hasRoomFor(growth));
		// Another node may have extended the file since its size was cached.
		if (growth > 0 && !fits && after > getAllowance(file.fh))
			return isCached ? change(caller, file, resize, run, false) : Errno.EDQUOT;
		quota.add(growth);
		const result = run();
		quota.add(isErrno(result) ? -growth : Math.min(0, difference));
		if (after < before && file.fh !== undefined && !isErrno(result)) allow(file.fh, before);
		return result;
	};
	const extendTo = (end: bigint) => (size: number) => Math.max(size, Number(end));

	/** Runs a request that removes a name. */
	const discard = <T>(run: () => T): T => {
		ctx.formerSize = 0;
		const result = run();
		if (!isErrno(result)) quota.add(-ctx.formerSize);
		return result;
	};

	return {
		...ops,
		create(...args) {
			const result = isFull() ? Errno.EDQUOT : ops.create(...args);
			if (!isErrno(result)) allow(result.open.fh, 0);
			return result;
		},
		symlink: (...args) => (isFull() ? Errno.EDQUOT : ops.symlink(...args)),
		link: (caller, nodeid, ...rest) =>
			change(caller, {nodeid, addedLinks: 1}, extendTo(0n), () => ops.link(caller, nodeid, ...rest)),
		unlink: (...args) => discard(() => ops.unlink(...args)),
		rename: (...args) =>
			(args[5] & RENAME.EXCHANGE) === 0 ? discard(() => ops.rename(...args)) : ops.rename(...args),
		open(caller, nodeid, flags, kill) {
			if ((flags & O.TRUNC) === 0) return ops.open(caller, nodeid, flags, kill);
			const before = isFull() ? readUsage(caller, {nodeid}) : undefined;
			if (isErrno(before)) return before;
			if (before !== undefined && before.size < SAVE_MAX_BYTES) return Errno.EDQUOT;
			const result = ops.open(caller, nodeid, flags, kill);
			if (isErrno(result)) return result;
			const {formerSize} = ctx;
			const after = readUsage(caller, {nodeid, fh: result.fh});
			quota.add(-formerSize * (isErrno(after) ? 1 : after.links));
			allow(result.fh, formerSize);
			return result;
		},
		release(caller, nodeid, fh, owner) {
			// Rejected content has been counted, and only an update of the mirror corrects the usage.
			if (quota.limitBytes !== undefined && staging.get(fh)?.dirty === true)
				ctx.dirtyQueue.noteFile(ctx.inoOf(nodeid), resolvePath(ctx.inodes, {nodeid}));
			ops.release(caller, nodeid, fh, owner);
		},
		setattr(caller, nodeid, attributes) {
			const {size, fh} = attributes;
			const run = () => ops.setattr(caller, nodeid, attributes);
			return size === undefined ? run() : change(caller, {nodeid, fh}, () => Number(size), run);
		},
		write(caller, nodeid, fh, offset, flags, data, kill) {
			const append = (size: number): number => size + data.length;
			const resize = (flags & O.APPEND) === 0 ? extendTo(offset + BigInt(data.length)) : append;
			return change(caller, {nodeid, fh}, resize, () =>
				ops.write(caller, nodeid, fh, offset, flags, data, kill),
			);
		},
		fallocate(caller, nodeid, fh, mode, offset, length) {
			const end = (mode & (FREES_SPACE | KEEP_SIZE)) === 0 ? offset + length : 0n;
			return change(caller, {nodeid, fh}, extendTo(end), () =>
				ops.fallocate(caller, nodeid, fh, mode, offset, length),
			);
		},
		copyFileRange(caller, from, to, length) {
			// The kernel has shortened the request to the end of the source (`generic_copy_file_checks`).
			const end = to.offset + (length < COPY_MAX_BYTES ? length : COPY_MAX_BYTES);
			return change(caller, to, extendTo(end), () => ops.copyFileRange(caller, from, to, length));
		},
		statfs(caller, nodeid) {
			const [disk, {limitBytes, usedBytes}] = [ops.statfs(caller, nodeid), quota];
			if (isErrno(disk) || limitBytes === undefined || usedBytes === undefined) return disk;
			const used = BigInt(Math.ceil(usedBytes / disk.frsize));
			const bfree = BigInt(Math.floor(Math.max(0, limitBytes - usedBytes) / disk.frsize));
			return {...disk, blocks: used + bfree, bfree, bavail: bfree < disk.bavail ? bfree : disk.bavail};
		},
	};
};
