/** Keeps the tree within its quota (ADR-0089). */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {getUsersLimit, SAVE_BYTES} from '../../membership/space.ts';
import {type TreeQuota} from '../../store/mirror/quota.ts';
import {countLinks, getSize} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {RENAME} from '../../system/posix/names.ts';
import {type ThreadContext} from '../context.ts';
import {statCached} from '../inode-resolver.ts';
import {opensForWriting} from '../mutating.ts';
import {COPY_MAX_BYTES, FREES_SPACE} from '../passthrough/data.ts';
import {type Saves} from './saves.ts';
import {resolvePath} from '../tables/inode-table.ts';
import {type StagingTable} from '../tables/staging-table.ts';

/** FALLOC_FL_KEEP_SIZE. */
const KEEP_SIZE = 0x01;

/** A file that a request changes, with the handle if the request has one. */
interface ResizedFile {
	readonly nodeid: number;
	readonly fh?: number | undefined;
	/** Set if the request adds a name. `formerSize` is that of a file which has just had the name. */
	readonly link?: {readonly formerSize: number | undefined};
}

/** The mirror has a copy for each name, so a file uses the product of these. */
interface FileUsage {
	readonly size: number;
	readonly links: number;
}

const toUsage = (statx: Buffer): FileUsage => ({size: getSize(statx), links: Math.max(1, countLinks(statx))});

/**
 * Stage that fails growth beyond the quota with EDQUOT, tracks the `Saves`, and shows the quota in statfs(2).
 *
 * The size of a save is unknown when it begins, so a save may exceed the quota: see `mayComplete`. A full quota admits
 * few saves. It refuses new files unless they replace one, and O_TRUNC of a file below SAVE_BYTES.
 */
export const withQuota = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	{quota, staging}: {readonly quota: TreeQuota; readonly staging: StagingTable},
	saves: Saves,
): FilesystemOps => {
	const {guard, handles, reopener, statx} = ctx;
	/** At a refusing gate, EROFS takes precedence. */
	const isEnforced = (): boolean => quota.limitBytes !== undefined && !guard.refusing && !guard.memoryOnly;
	const mayRefuse = (): boolean => isEnforced() && !guard.isResent() && !guard.isCompleting;
	const isFull = ({uid}: Caller): boolean => mayRefuse() && !quota.hasRoomFor(1, uid);

	/** @param isCached Whether to use the handle's last known attributes, which need no request to the servers. */
	const readUsage = (caller: Caller, {nodeid, fh}: ResizedFile, isCached = true): FileUsage | Errno => {
		const staged = fh === undefined ? undefined : staging.get(fh);
		const handle = fh === undefined || !isCached ? undefined : handles.pin(fh);
		if (handle && reopener.unpinAfter(handle, () => statCached(handle.fd, statx)) === 0)
			return {...toUsage(statx), ...(staged?.hasContent === true && {size: staged.size})};
		const reply = ops.getattr(caller, nodeid, fh);
		return isErrno(reply) ? reply : toUsage(reply.statx);
	};

	/** Whether a save may take its file to `size` although the quota has no room for the `growth`. */
	const mayComplete = ({uid}: Caller, file: ResizedFile, size: number, growth: number): boolean => {
		const formerSize = file.link === undefined ? saves.getFormerSize(file.fh) : file.link.formerSize;
		if (formerSize === undefined) return false;
		if (size <= formerSize) return true;
		const isSmall = size <= formerSize + SAVE_BYTES;
		// A user could otherwise take root's reserve with many small saves.
		if (uid !== 0) return isSmall && quota.overdraw(Math.min(growth, size - formerSize));
		return isSmall || (formerSize > 0 && size <= quota.limitBytes! && quota.hasRoomToReplace(growth));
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
		const difference = after * (usage.links + (file.link === undefined ? 0 : 1)) - before * usage.links;
		const growth = Math.max(0, difference);
		const fits =
			guard.isCompleting ||
			(after <= quota.limitBytes! && (guard.isResent() || quota.hasRoomFor(growth, caller.uid)));
		// Another node may have extended the file since its size was cached.
		if (growth > 0 && !fits && !mayComplete(caller, file, after, growth))
			return isCached ? change(caller, file, resize, run, false) : Errno.EDQUOT;
		quota.add(growth);
		const result = run();
		quota.add(isErrno(result) ? -growth : Math.min(0, difference));
		if (after < before && file.fh !== undefined && !isErrno(result)) saves.begin(file.fh, before);
		return result;
	};
	const extendTo = (end: bigint) => (size: number) => Math.max(size, Number(end));

	/**
	 * Runs a request that creates a name. A name that the caller has just removed is always admitted.
	 * @param run Receives the size of the removed file.
	 * @param needsBytes Whether the new entry is useless without room for content.
	 */
	const addName = <T>(
		[caller, parent, name]: readonly [Caller, number, Buffer, ...unknown[]],
		run: (formerSize: number | undefined) => T | Errno,
		needsBytes = false,
	): T | Errno => {
		if (quota.limitBytes === undefined) return run(undefined);
		const formerSize = saves.findRemoved(caller, parent, name);
		const hasNoRoom =
			(mayRefuse() && !quota.hasRoomForEntries(1, caller.uid)) || (needsBytes && isFull(caller));
		if (hasNoRoom && formerSize === undefined) return Errno.EDQUOT;
		const result = run(formerSize);
		if (isErrno(result)) return result;
		quota.add(0, 1);
		if (formerSize !== undefined) saves.recordCreation(caller, parent, name);
		return result;
	};

	const removeName =
		(remove: FilesystemOps['unlink']): FilesystemOps['unlink'] =>
		(caller, parent, name) => {
			ctx.formerSize = 0;
			const result = remove(caller, parent, name);
			if (isErrno(result) || quota.limitBytes === undefined) return result;
			quota.add(-ctx.formerSize, -1);
			saves.recordRemoval(caller, parent, name, ctx.formerSize);
			return result;
		};

	const openTruncating: FilesystemOps['open'] = (caller, nodeid, flags, kill) => {
		const before = isFull(caller) ? readUsage(caller, {nodeid}) : undefined;
		if (isErrno(before)) return before;
		if (before !== undefined && before.size < SAVE_BYTES) return Errno.EDQUOT;
		const result = ops.open(caller, nodeid, flags, kill);
		if (isErrno(result)) return result;
		const {formerSize} = ctx;
		const after = readUsage(caller, {nodeid, fh: result.fh});
		quota.add(-formerSize * (isErrno(after) ? 1 : after.links));
		saves.begin(result.fh, formerSize);
		return result;
	};

	return {
		...ops,
		create(...args) {
			const run = (formerSize = 0): ReturnType<FilesystemOps['create']> => {
				const result = ops.create(...args);
				if (!isErrno(result)) saves.begin(result.open.fh, formerSize);
				return result;
			};
			return addName(args, run, true);
		},
		symlink: (...args) => addName(args, () => ops.symlink(...args), true),
		mknod: (...args) => addName(args, () => ops.mknod(...args)),
		mkdir: (...args) => addName(args, () => ops.mkdir(...args)),
		link: (caller, nodeid, parent, name) =>
			addName([caller, parent, name], formerSize =>
				change(caller, {nodeid, link: {formerSize}}, extendTo(0n), () =>
					ops.link(caller, nodeid, parent, name),
				),
			),
		unlink: removeName(ops.unlink),
		rmdir: removeName(ops.rmdir),
		rename(...args) {
			[ctx.formerSize, ctx.replacedIno] = [0, 0n];
			const result = ops.rename(...args);
			const hasReplaced = ctx.replacedIno !== 0n && (args[5] & RENAME.EXCHANGE) === 0;
			if (hasReplaced && !isErrno(result)) quota.add(-ctx.formerSize, -1);
			return result;
		},
		open(caller, nodeid, flags, kill) {
			if ((flags & O.TRUNC) !== 0) return openTruncating(caller, nodeid, flags, kill);
			const result = ops.open(caller, nodeid, flags, kill);
			if (isErrno(result) || !opensForWriting(flags)) return result;
			const formerSize = saves.findRecreated(caller, nodeid);
			if (formerSize !== undefined) saves.begin(result.fh, formerSize);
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
			const [disk, usage] = [ops.statfs(caller, nodeid), quota.report()];
			if (isErrno(disk) || usage?.usedBytes == null) return disk;
			const {usedBytes, limitBytes, usedEntries, limitEntries} = usage;
			const countBlocksUpTo = (bytes: number): bigint =>
				BigInt(Math.floor(Math.max(0, bytes - usedBytes) / disk.frsize));
			const [bfree, bavail] = [countBlocksUpTo(limitBytes), countBlocksUpTo(getUsersLimit(limitBytes))];
			const files = Math.max(limitEntries, usedEntries!);
			return {
				...disk,
				blocks: BigInt(Math.ceil(usedBytes / disk.frsize)) + bfree,
				bfree,
				bavail: bavail < disk.bavail ? bavail : disk.bavail,
				files: BigInt(files),
				ffree: BigInt(files - usedEntries!),
			};
		},
	};
};
