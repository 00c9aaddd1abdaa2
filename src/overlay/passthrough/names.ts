/** LOOKUP, and the operations other than CREATE that create, rename and remove names on the backing filesystem. */
import {type Caller, type Entry, type FilesystemOps} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O, openat} from '../../system/posix/files.ts';
import {AT, EMPTY_PATH} from '../../system/posix/libc.ts';
import {linkat, mkdirat, mknodat, RENAME, renameat2, symlinkat, unlinkat} from '../../system/posix/names.ts';
import {decodeStatx, STATX, type StatxSummary, S_IFDIR, getFileType} from '../../system/posix/statx.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {asCaller} from '../as-caller.ts';
import {type ThreadContext} from '../context.ts';
import {checkName} from '../virtual/reserved-names.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {isLost, type MutationOutcome, NOT_DONE, OUTCOME_UNKNOWN} from '../guard.ts';
import {type Dentry, ROOT_NODEID} from '../tables/inode-layout.ts';
import {type RunningNameChange} from '../tables/name-table.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {withClusterLock, withNameLock} from './cluster-lock.ts';

const DIRECTORY_ONLY = O.PATH | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC;

const createLookup = (ctx: ThreadContext): FilesystemOps['lookup'] => {
	const {guard, resolver, inodes, names} = ctx;

	const askServers = (caller: Caller, directory: number, {parent, name}: Dentry): Entry | Errno => {
		const entry = ctx.lookUpEntry(directory, parent, name, caller);
		if (isErrno(entry)) return entry === Errno.ENOENT ? ctx.negativeEntry() : entry;
		// These can be the times of a replaced file (GLUSTER.md G40), so the kernel must get them with GETATTR.
		const mayBeWrong = entry.attrTimeoutMs > 0 && inodes.getType(entry.nodeid) !== S_IFDIR;
		return mayBeWrong ? {...entry, attrTimeoutMs: 0} : entry;
	};

	const inDirectory = (caller: Caller, generation: number, parent: number, name: Buffer): Entry | Errno =>
		resolver.inDirectory(parent, generation, (directory): Entry | Errno => {
			if (ctx.root.stale) ctx.directoryChanged(parent, directory, generation);
			const dentry = {parent, name};
			const known = names.stat(dentry, generation, ctx.statx);
			if (known !== undefined) return known === 0 ? ctx.entry(parent, name, caller) : ctx.negativeEntry();
			return names.lookUp(dentry, generation, () => askServers(caller, directory, dentry));
		});

	/**
	 * For a directory that another node has replaced or removed: whether the name is also absent from the replacement.
	 */
	const isAbsentEverywhere = (generation: number, parent: number, name: Buffer): boolean => {
		const dentry = inodes.getDentry(parent);
		if (dentry === undefined) return false;
		const found = resolver.inDirectory(dentry.parent, generation, parentFd => {
			const directory = openat(parentFd, dentry.name, DIRECTORY_ONLY);
			if (isErrno(directory)) return resolver.confirmEnoent(directory, parentFd, dentry.name);
			return closeAfter(directory, fd => resolver.statName(fd, name, ctx.statx));
		});
		// The parent is gone too. The name is absent if its directory is.
		return found === Errno.ESTALE
			? isAbsentEverywhere(generation, dentry.parent, dentry.name)
			: found === Errno.ENOENT;
	};

	return (caller, parent, name) =>
		guard.read(generation => {
			const entry = inDirectory(caller, generation, parent, name);
			ctx.isParentStale = entry === Errno.ESTALE;
			// After ESTALE the kernel repeats the path walk, except for the lookup before mkdir(2) or symlink(2), which
			// would fail. So report the name as absent. The create request then gets ESTALE, after which the kernel does
			// repeat the walk.
			return entry === Errno.ESTALE && isAbsentEverywhere(generation, parent, name)
				? ctx.negativeEntry()
				: entry;
		});
};

/**
 * Works around a GlusterFS defect in renaming a directory over an empty one. A badly timed LOOKUP can leave a brick's
 * inode table with a different directory than its disk. That brick rejects the rename (posix_rename: EEXIST) while the
 * others perform it. The name then has two gfids and permanently returns EIO on all nodes.
 * So the empty directory is removed first, and directory renames are serialized across the cluster (GLUSTER.md G7).
 * @param same Whether both names refer to the same directory, in which case rename(2) does nothing.
 * @returns 0, -ENOTEMPTY, or another negative errno from rmdir(2).
 */
const removeRenameTarget = (root: CurrentRoot, directory: number, name: Buffer, same: boolean): 0 | Errno =>
	same || !root.isFuse ? 0 : unlinkat(directory, name, AT.REMOVEDIR);

type NameOperations = Pick<
	FilesystemOps,
	'lookup' | 'symlink' | 'mknod' | 'mkdir' | 'unlink' | 'rmdir' | 'rename' | 'link'
>;

/** The file at a name that is about to change. */
interface FileAtName {
	/** 0 if the name does not exist. */
	readonly ino: bigint;
	/** 0 if the file is not in the inode table. */
	readonly nodeid: number;
	readonly isDirectory: boolean;
	/** Whether this is the file's last link. */
	readonly last: boolean;
}

/** The files at the two names of a rename. */
interface RenameFiles {
	readonly source: FileAtName;
	readonly target: FileAtName;
	/** Absent if the source does not exist, or is known only from a crashed process. */
	readonly sourceAttributes?: StatxSummary | undefined;
}

/**
 * Whether a rename completed on only some servers and GlusterFS merged the directories, leaving the file with both
 * names. rename(2) does nothing for two links to one file, and a later write to the old name would change the renamed
 * file (GLUSTER.md G18).
 * @param first The files before the first attempt.
 */
const isHalfDone = (first: RenameFiles, now: RenameFiles): boolean =>
	now.source.ino !== 0n &&
	now.source.ino === now.target.ino &&
	now.source.ino === first.source.ino &&
	now.source.ino !== first.target.ino;

const hasMoved = (before: RenameFiles, now: RenameFiles): boolean =>
	before.source.ino !== 0n && now.target.ino === before.source.ino;

/** Creates the handlers for LOOKUP and for namespace changes. */
export const nameOperations = (ctx: ThreadContext): NameOperations => {
	const {guard, resolver, inodes, names} = ctx;
	/**
	 * Returns the file that a crashed process had recorded under the name. The kernel looked it up before sending the
	 * request.
	 */
	const recordedFile = (parent: number, name: Buffer): FileAtName => {
		const nodeid = inodes.findByName(parent, name);
		const isDirectory = nodeid !== 0 && inodes.getType(nodeid) === S_IFDIR;
		return {ino: nodeid === 0 ? 0n : ctx.inoOf(nodeid), nodeid, isDirectory, last: isDirectory};
	};

	const createName = (
		caller: Caller,
		parent: number,
		name: Buffer,
		create: (directory: number) => 0 | Errno,
	): Entry | Errno => {
		const checked = checkName(parent, name);
		if (isErrno(checked)) return checked;
		using _change = names.beginChange({parent, name});
		const done = {made: false, tried: guard.isResent()};
		const run = (generation: number): Entry | Errno =>
			resolver.inDirectory(parent, generation, (directory): Entry | Errno => {
				if (ctx.existsBelowQuorum(directory, name)) return Errno.ENOTCONN;
				const result = withNameLock(ctx, {parent, name}, 'shared', generation, () => {
					done.tried = true;
					return ctx.checkXattrBudget(directory) || asCaller(caller, directory, () => create(directory));
				});
				if (isErrno(result)) return result;
				done.made = true;
				ctx.directoryChanged(parent, directory, generation);
				return ctx.lookUpEntry(directory, parent, name);
			});
		const inspect = (generation: number): MutationOutcome<Entry> =>
			resolver.inDirectory(parent, generation, directory => {
				if (done.made) return ctx.lookUpEntry(directory, parent, name);
				if (!done.tried) return NOT_DONE;
				// Another node may have created the existing file, and only one of several callers may succeed.
				const found = resolver.statName(directory, name, ctx.statx);
				return found === 0 ? OUTCOME_UNKNOWN : found === Errno.ENOENT ? NOT_DONE : found;
			});
		const result = guard.mutate(run, inspect);
		// The file was created, but the following stat failed because a server died. A retry succeeds shortly.
		return done.made && isLost(result)
			? guard.readWithRetry(generation =>
					resolver.inDirectory(parent, generation, directory => ctx.lookUpEntry(directory, parent, name)),
				)
			: result;
	};

	/**
	 * Describes the file in `ctx.statx`, for updating the inode table and recognizing the file later. Sets
	 * `ctx.formerSize`.
	 * @param found Result of the stat that filled `ctx.statx`. Any error but -ENOENT is returned unchanged.
	 */
	const describeFile = (found: 0 | Errno): FileAtName | Errno => {
		if (isErrno(found) && found !== Errno.ENOENT) return found;
		ctx.formerSize = 0;
		if (found < 0) return {ino: 0n, nodeid: 0, isDirectory: false, last: false};
		const isDirectory = getFileType(ctx.statx) === S_IFDIR;
		if (!isDirectory) ctx.formerSize = Number(ctx.statx.readBigUInt64LE(STATX.size));
		return {
			ino: ctx.statx.readBigUInt64LE(STATX.ino),
			nodeid: ctx.findNodeid(),
			isDirectory,
			last: isDirectory || ctx.statx.readUInt32LE(STATX.nlink) <= 1,
		};
	};

	const announceLinks = ({ino, nodeid, last}: FileAtName): 0 | Errno =>
		ino === 0n || last ? 0 : ctx.lease.announceLinked(nodeid);

	const remove = (parent: number, name: Buffer, flags: number): 0 | Errno => {
		const checked = checkName(parent, name);
		if (isErrno(checked)) return checked;
		using change = names.beginChange({parent, name});
		ctx.removed = null;
		let isFromCrash = guard.isResent();
		let tried: FileAtName | undefined = isFromCrash ? recordedFile(parent, name) : undefined;
		return guard.mutate<0 | Errno>(
			generation =>
				resolver.inDirectory(parent, generation, directory => {
					const victim = describeFile(resolver.statName(directory, name, ctx.statx));
					if (isErrno(victim)) return victim;
					tried = victim;
					isFromCrash = false;
					ctx.removed = victim.last ? decodeStatx(ctx.statx) : null;
					ctx.unlinkedIno = victim.last ? 0n : victim.ino;
					const result =
						announceLinks(victim) || ctx.checkXattrBudget(directory) || unlinkat(directory, name, flags);
					if (result === Errno.ENOENT) tried = undefined;
					if (result < 0) return resolver.confirmEnoent(result, directory, name);
					if (victim.nodeid !== 0) inodes.recordUnlink(victim.nodeid, parent, name, victim.last);
					names.noteRemoval(change);
					ctx.directoryChanged(parent, directory, generation);
					return 0;
				}),
			generation =>
				resolver.inDirectory(parent, generation, directory => {
					if (tried === undefined) return NOT_DONE;
					const now = describeFile(resolver.statName(directory, name, ctx.statx));
					if (isErrno(now)) return now;
					// The crashed process had removed the file and recorded that.
					if (isFromCrash && tried.ino === 0n && now.ino === 0n) return 0;
					// If the file is gone, another node may have removed it. Scripts claim work with unlink(2), so only one
					// caller may succeed.
					return now.ino !== 0n && now.ino === tried.ino ? NOT_DONE : OUTCOME_UNKNOWN;
				}),
		);
	};

	const renameBetween = (from: Dentry, to: Dentry, flags: number): 0 | Errno => {
		using fromChange = names.beginChange(from);
		using toChange = names.beginChange(to);
		const isExclusive = flags === RENAME.NOREPLACE;
		const backingFlags = isExclusive && ctx.root.isFuse ? 0 : flags;
		let isFromCrash = guard.isResent();
		let tried: RenameFiles | undefined = isFromCrash
			? {source: recordedFile(from.parent, from.name), target: recordedFile(to.parent, to.name)}
			: undefined;
		let first = tried;
		let sawSuspectEnoent = false;
		/**
		 * Servers that lack the file return ENOENT even if another server has renamed it. Treat that as a lost reply
		 * (GLUSTER.md G27).
		 */
		const mapSuspectEnoent = (result: 0 | Errno, {source}: RenameFiles): 0 | Errno => {
			if (
				!resolver.enoentMayBeSpurious ||
				source.ino === 0n ||
				(result !== Errno.ENOENT && result !== Errno.ESTALE)
			)
				return result;
			sawSuspectEnoent = true;
			return Errno.ENOTCONN;
		};
		/** Whether a crashed process had completed and recorded the rename. Undefined if unknown. */
		const wasRecorded = ({source, target}: RenameFiles): boolean | undefined => {
			if (!isFromCrash || tried === undefined) return false;
			if ((flags & RENAME.EXCHANGE) !== 0) return undefined;
			if (tried.source.ino !== 0n) return false;
			const isAtTarget = target.ino !== 0n && target.ino === tried.target.ino;
			return source.ino === 0n && isAtTarget ? true : undefined;
		};
		const inBoth = <T>(generation: number, use: (fd: number, newFd: number) => T): T | Errno =>
			resolver.inDirectory(from.parent, generation, fd =>
				resolver.inDirectory(to.parent, generation, newFd => use(fd, newFd)),
			);
		/** @param knownIn The generation, if known names need no lookup. */
		const statBoth = (fd: number, newFd: number, knownIn?: number): RenameFiles | Errno => {
			const describe = (change: RunningNameChange, directory: number, dentry: Dentry): FileAtName | Errno => {
				const known =
					knownIn === undefined ? undefined : names.statBefore(change, dentry, knownIn, ctx.statx);
				return describeFile(known ?? resolver.statName(directory, dentry.name, ctx.statx));
			};
			const source = describe(fromChange, fd, from);
			if (isErrno(source)) return source;
			const sourceAttributes = source.ino === 0n ? undefined : decodeStatx(ctx.statx);
			const target = describe(toChange, newFd, to);
			return isErrno(target) ? target : {source, target, sourceAttributes};
		};
		const recordRename = (
			{source, target, sourceAttributes}: RenameFiles,
			generation: number,
			fd: number,
			newFd: number,
		): 0 => {
			ctx.moved = sourceAttributes ?? null;
			if ((flags & RENAME.EXCHANGE) === 0) names.noteRename(fromChange, toChange);
			// rename(2) does nothing for two links to one file.
			if (source.nodeid === 0 || source.nodeid !== target.nodeid) {
				if (target.nodeid !== 0) {
					if ((flags & RENAME.EXCHANGE) !== 0) inodes.recordMove(target.nodeid, from.parent, from.name);
					else inodes.recordUnlink(target.nodeid, to.parent, to.name, target.last);
				}
				if (source.nodeid !== 0) inodes.recordMove(source.nodeid, to.parent, to.name);
			}
			ctx.directoryChanged(from.parent, fd, generation);
			ctx.directoryChanged(to.parent, newFd, generation);
			return 0;
		};
		return guard.mutate<0 | Errno>(
			generation =>
				inBoth(generation, (fd, newFd) => {
					const rename = (before: RenameFiles | Errno): 0 | Errno => {
						if (isErrno(before)) return before;
						// Since the earlier attempt was inspected, a heal has completed it or another node has done the same
						// rename.
						if (tried !== undefined && before.source.ino === 0n && hasMoved(tried, before)) {
							sawSuspectEnoent = true;
							return Errno.ENOTCONN;
						}
						tried = before;
						isFromCrash = false;
						first ??= before;
						if ((flags & RENAME.EXCHANGE) === 0 && isHalfDone(first, before)) {
							const result = mapSuspectEnoent(unlinkat(fd, from.name, 0), before);
							return isErrno(result) ? result : recordRename(first, generation, fd, newFd);
						}
						const {source, target} = before;
						if (isExclusive && target.ino !== 0n) return source.ino === 0n ? Errno.ENOENT : Errno.EEXIST;
						const announced =
							source.isDirectory && from.parent === ROOT_NODEID
								? ctx.lease.announceTopRename()
								: announceLinks(source) || announceLinks(target);
						if (isErrno(announced)) return announced;
						ctx.unlinkedIno = target.last ? 0n : target.ino;
						ctx.replacedIno = target.ino;
						if (source.isDirectory && target.isDirectory && flags === 0) {
							const made = removeRenameTarget(ctx.root, newFd, to.name, source.ino === target.ino);
							if (isErrno(made)) return made;
						}
						const result = mapSuspectEnoent(renameat2(fd, from.name, newFd, to.name, backingFlags), before);
						return isErrno(result) ? result : recordRename(before, generation, fd, newFd);
					};
					const checked =
						ctx.checkXattrBudget(fd) ||
						ctx.checkXattrBudget(fd, from.name) ||
						(to.parent === from.parent ? 0 : ctx.checkXattrBudget(newFd));
					if (isErrno(checked)) return checked;
					return withNameLock(ctx, to, isExclusive ? 'exclusive' : 'shared', generation, () => {
						// Only the servers know the result of an earlier attempt, and may admit a RENAME_NOREPLACE.
						const isKnown =
							!isExclusive &&
							tried === undefined &&
							fromChange.before !== undefined &&
							toChange.before !== undefined;
						// The request may have waited for longer than its first lease.
						if (isKnown) ctx.lease.acquire(from.parent);
						const files = statBoth(fd, newFd, isKnown ? generation : undefined);
						return !isErrno(files) && files.source.isDirectory
							? withClusterLock(ctx, 'renames', generation, () =>
									ctx.lease.whileChangingDirectory(() => rename(statBoth(fd, newFd))),
								)
							: rename(files);
					});
				}),
			generation => {
				const outcome = inBoth(generation, (fd, newFd): MutationOutcome<0 | Errno> => {
					if (tried === undefined) return NOT_DONE;
					const now = statBoth(fd, newFd);
					if (isErrno(now)) return now;
					const recorded = wasRecorded(now);
					if (recorded !== false) return recorded === true ? 0 : OUTCOME_UNKNOWN;
					if (now.source.ino === tried.source.ino) return NOT_DONE;
					// The ENOENT may have been genuine: another node won the same rename or moved the file elsewhere.
					if (sawSuspectEnoent) return hasMoved(tried, now) ? OUTCOME_UNKNOWN : NOT_DONE;
					return hasMoved(tried, now) ? recordRename(tried, generation, fd, newFd) : OUTCOME_UNKNOWN;
				});
				// One of the directories is gone. The retry returns ESTALE too, and the kernel repeats the path walks.
				return sawSuspectEnoent && outcome === Errno.ESTALE ? NOT_DONE : outcome;
			},
		);
	};

	return {
		lookup: createLookup(ctx),

		symlink: (caller, parent, name, target) =>
			createName(caller, parent, name, directory => symlinkat(target, directory, name)),

		// The kernel has applied the caller's umask (FUSE_DONT_MASK is not negotiated).
		mknod: (caller, parent, name, mode, rdev) =>
			createName(caller, parent, name, directory => mknodat(directory, name, mode, rdev)),

		mkdir: (caller, parent, name, mode) =>
			createName(caller, parent, name, directory => mkdirat(directory, name, mode)),

		unlink: (_caller, parent, name) => remove(parent, name, 0),
		rmdir: (_caller, parent, name) =>
			ctx.lease.whileChangingDirectory(() => remove(parent, name, AT.REMOVEDIR)),

		rename(_caller, parent, name, newParent, newName, flags) {
			const checked = Math.min(checkName(parent, name), checkName(newParent, newName));
			if (isErrno(checked)) return checked;
			return renameBetween({parent, name}, {parent: newParent, name: newName}, flags);
		},

		link(_caller, nodeid, newParent, newName) {
			const checked = checkName(newParent, newName);
			if (isErrno(checked)) return checked;
			using _change = names.beginChange({parent: newParent, name: newName});
			const inBoth = <T>(generation: number, use: (fd: number, directory: number) => T): T | Errno =>
				resolver.inDirectory(newParent, generation, directory =>
					resolver.withFile(nodeid, generation, fd => use(fd, directory), true),
				);
			const recordLink = (fd: number, directory: number, generation: number): Entry | Errno => {
				// A file created with O_TMPFILE gets its first name.
				if (inodes.getDentry(nodeid) === undefined) inodes.recordMove(nodeid, newParent, newName);
				ctx.directoryChanged(newParent, directory, generation);
				const result = statDescriptor(fd, ctx.statx);
				return isErrno(result) ? result : ctx.entry(newParent, newName);
			};
			let tried = guard.isResent();
			return guard.mutate<Entry | Errno>(
				generation =>
					inBoth(generation, (fd, directory) => {
						if (ctx.existsBelowQuorum(directory, newName)) return Errno.ENOTCONN;
						const result = withNameLock(ctx, {parent: newParent, name: newName}, 'shared', generation, () => {
							tried = true;
							return (
								ctx.checkXattrBudget(directory) ||
								ctx.checkXattrBudget(fd) ||
								linkat(fd, EMPTY_PATH, directory, newName, AT.EMPTY_PATH)
							);
						});
						return isErrno(result) ? result : recordLink(fd, directory, generation);
					}),
				generation =>
					inBoth(generation, (fd, directory) => {
						// Without an earlier attempt, an existing link was created by another node.
						if (!tried) return NOT_DONE;
						const statResult = resolver.statName(directory, newName, ctx.statx);
						if (isErrno(statResult)) return statResult === Errno.ENOENT ? NOT_DONE : statResult;
						return ctx.findNodeid() === nodeid ? recordLink(fd, directory, generation) : Errno.EEXIST;
					}),
			);
		},
	};
};
