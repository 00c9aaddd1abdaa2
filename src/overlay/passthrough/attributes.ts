/** GETATTR, SETATTR, READLINK, STATFS and extended attributes on the backing filesystem. */
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {type StatfsReply} from '../../fuse/wire/reply.ts';
import {
	fchmodat,
	fchownat,
	fstatfs,
	KEEP_ID,
	STATFS,
	STATFS_SIZE,
	type TimeChange,
	utimensat,
} from '../../system/posix/attributes.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {ftruncate, O} from '../../system/posix/files.ts';
import {AT, AT_FDCWD, cstring, EMPTY_PATH} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {STATX, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {
	getxattr,
	isUserVisibleXattr,
	NEVER_STORED_XATTRS,
	listxattr,
	removexattr,
	setxattr,
	XATTR_SIZE_MAX,
} from '../../system/posix/xattr.ts';
import {type ThreadContext} from '../context.ts';
import {mapReconnectError} from '../reopen-handles.ts';
import {isLost, idempotent, NOT_DONE} from '../guard.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {statDescriptor, statCached} from '../inode-resolver.ts';
import {procFdPath, reopen, closeAfter} from '../../system/posix/blocking.ts';
import {dropSetIds, SET_ID_BITS} from '../set-ids.ts';
import {getXattrBytes, measureXattrs, XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {withClusterLock} from './cluster-lock.ts';

/** Every path walk checks the root's permissions, so the kernel caches its attributes even without a lease. */
const ROOT_ATTR_TIMEOUT_MS = 800;

/** GF_XATTR_TRIGGER_SYNC: features/changelog does not store this attribute, but writes a record synchronously. */
const SYNC_TRIGGER_XATTR = cstring('glusterfs.geo-rep.trigger-sync');
const ON = Buffer.from('1');

/**
 * Blocks until all earlier changes are on the servers' disks (ADR-0069). If a server fails meanwhile, AFR blames it
 * for this file. Does nothing on a local backing filesystem, where fsync(2) is sufficient.
 * @param fd A regular file or directory. Other file types do not support the attribute.
 * @returns 0 or an `isLost` error.
 */
const syncToDisk = ({isFuse}: ThreadContext['root'], fd: number): 0 | Errno => {
	if (!isFuse) return 0;
	const result = setxattr(procFdPath(fd), SYNC_TRIGGER_XATTR, ON);
	// Ignore ESTALE: an unlinked file does not survive a power failure anyway.
	return isLost(result) && result !== Errno.ESTALE ? result : 0;
};

const setSize = (fd: number, size: bigint, writable: boolean): 0 | Errno =>
	writable ? ftruncate(fd, size) : closeAfter(reopen(fd, O.WRONLY), tempFd => ftruncate(tempFd, size));

const toTimeChange = (time: SetAttr['atime']): TimeChange => time ?? 'omit';

/** chown(-1, -1) arrives as a SETATTR without fields. It still clears the set-id bits and updates the ctime. */
const isBareChown = ({mode, size, atime, mtime}: SetAttr): boolean =>
	mode === undefined && size === undefined && atime === undefined && mtime === undefined;

/**
 * Whether a request only repeats the mode or owner that a file has. Such a request must not update the ctime, because
 * transactions would take a hook's `chmod 600` for a conflicting change.
 * @param into Overwritten with a `struct statx`.
 */
const repeatsModeAndOwner = (
	fd: number,
	{mode, uid, gid, size, atime, mtime}: SetAttr,
	into: Buffer,
): boolean => {
	if ((size ?? atime ?? mtime) !== undefined || (mode ?? uid ?? gid) === undefined) return false;
	const isEqual = (): boolean => {
		const present = into.readUInt16LE(STATX.mode);
		// chown(2) clears set-ID bits even if the owner stays.
		if (mode === undefined ? (present & SET_ID_BITS) !== 0 : ((present ^ mode) & 0o7777) !== 0) return false;
		const [owner, group] = [into.readUInt32LE(STATX.uid), into.readUInt32LE(STATX.gid)];
		return (uid ?? owner) === owner && (gid ?? group) === group;
	};
	// The cache spares real changes a request to the servers.
	return statCached(fd, into) === 0 && isEqual() && statDescriptor(fd, into, true) === 0 && isEqual();
};

/**
 * Applies all changes except the size, stopping at the first error.
 * @param fd May be an O_PATH descriptor.
 */
const setMetadata = (fd: number, change: SetAttr): 0 | Errno => {
	// Owner before mode: chown clears the set-id bits, which a mode in the same request may set again.
	if (change.uid !== undefined || change.gid !== undefined || isBareChown(change)) {
		const result = fchownat(fd, EMPTY_PATH, change.uid ?? KEEP_ID, change.gid ?? KEEP_ID, AT.EMPTY_PATH);
		if (isErrno(result)) return result;
	}
	if (change.mode !== undefined) {
		const result = fchmodat(AT_FDCWD, procFdPath(fd), change.mode & 0o7777);
		if (isErrno(result)) return result;
	}
	if (change.atime !== undefined || change.mtime !== undefined)
		return utimensat(fd, EMPTY_PATH, toTimeChange(change.atime), toTimeChange(change.mtime), AT.EMPTY_PATH);
	return 0;
};

/** Creates the GETATTR, SETATTR, READLINK and STATFS handlers. */
export const attributeOperations = (
	ctx: ThreadContext,
): Pick<FilesystemOps, 'getattr' | 'setattr' | 'readlink' | 'statfs'> => {
	const {guard, resolver, reopener, inodes} = ctx;

	/**
	 * Reads the last attributes of a removed directory into `ctx.statx`, if a descriptor of it is left. It may be open or
	 * be a working directory, and the kernel needs them for its permission check. ESTALE would reach the process, whereas
	 * with attributes its next lookup fails with ENOENT, as on a local filesystem.
	 */
	const statRemovedDirectory = (nodeid: number): boolean => {
		if (inodes.getType(nodeid) !== S_IFDIR) return false;
		const result = guard.read(generation =>
			resolver.inDirectory(nodeid, generation, fd => statCached(fd, ctx.statx)),
		);
		ctx.statx.writeUInt32LE(0, STATX.nlink);
		return result === 0;
	};

	/** Reads an inode's attributes into `ctx.statx`. Returns as `InodeResolver.attributes`. */
	const statInode = (nodeid: number, generation: number): 0 | Errno => {
		// Directories and open files have a descriptor already.
		const needsLookup = inodes.getType(nodeid) === S_IFREG && !ctx.handles.isOpen(nodeid);
		const dentry = needsLookup ? inodes.getDentry(nodeid) : undefined;
		const isKnown =
			dentry !== undefined &&
			ctx.names.stat(dentry, generation, ctx.statx) === 0 &&
			ctx.findNodeid() === nodeid;
		return isKnown ? 0 : resolver.attributes(nodeid, generation, ctx.statx);
	};

	const resizeInode = (nodeid: number, change: SetAttr, size: bigint, generation: number): 0 | Errno => {
		const {fh} = change;
		if (fh === undefined)
			return resolver.withFile(
				nodeid,
				generation,
				fd => ctx.checkFormerNames(fd, {nodeid}) || ctx.checkXattrBudget(fd) || setSize(fd, size, false),
				true,
			);
		return reopener.withHandle(
			fh,
			generation,
			handle =>
				ctx.checkXattrBudget(handle.fd) || setSize(handle.fd, size, (handle.flags & O.ACCMODE) !== O.RDONLY),
		);
	};

	const setattr = (
		caller: Caller,
		nodeid: number,
		change: SetAttr,
		generation: number,
		isRetry: boolean,
	): 0 | Errno => {
		if (change.size !== undefined) {
			const result = resizeInode(nodeid, change, change.size, generation);
			if (isErrno(result)) return result;
		}
		return resolver.withFile(
			nodeid,
			generation,
			fd => {
				// When the owner changes, the backing filesystem drops the set-id bits itself.
				const dropResult = change.killSuidgid && change.size !== undefined ? dropSetIds(fd, caller) : 0;
				if (isErrno(dropResult)) return dropResult;
				// Linux can't change the mode of a symbolic link; fchmodat through /proc would fail as well.
				if (change.mode !== undefined && inodes.getType(nodeid) === S_IFLNK) return Errno.EOPNOTSUPP;
				// An interrupted attempt may have changed only one replica.
				const isNeeded = isRetry || !repeatsModeAndOwner(fd, change, ctx.statx);
				const set = isNeeded ? ctx.checkXattrBudget(fd) || setMetadata(fd, change) : 0;
				if (isErrno(set)) return set;
				// The private mount has cached the attributes from the reply to the change. Read them before `syncToDisk`
				// invalidates them.
				const statResult = statDescriptor(fd, ctx.statx);
				if (statResult === 0 && nodeid === ROOT_NODEID) ctx.root.store(generation, ctx.statx);
				const synced = syncToDisk(ctx.root, fd);
				return isErrno(synced) ? synced : statResult;
			},
			change.fh === undefined,
		);
	};

	const statfs: FilesystemOps['statfs'] = () => {
		const into = Buffer.alloc(STATFS_SIZE);
		const result = guard.read(generation =>
			resolver.inDirectory(ROOT_NODEID, generation, fd => fstatfs(fd, into)),
		);
		if (isErrno(result)) return result;
		const reply: StatfsReply = {
			blocks: into.readBigUInt64LE(STATFS.blocks),
			bfree: into.readBigUInt64LE(STATFS.bfree),
			bavail: into.readBigUInt64LE(STATFS.bavail),
			files: into.readBigUInt64LE(STATFS.files),
			ffree: into.readBigUInt64LE(STATFS.ffree),
			bsize: Number(into.readBigUInt64LE(STATFS.bsize)),
			namelen: Number(into.readBigUInt64LE(STATFS.namelen)),
			frsize: Number(into.readBigUInt64LE(STATFS.frsize)),
		};
		return reply;
	};

	return {
		getattr(_caller, nodeid, fh) {
			// Every access to a sentinel checks the root's permissions first, so the root is answered from memory (invariant
			// P5).
			if (nodeid === ROOT_NODEID) {
				ctx.root.refresh();
				ctx.root.read(ctx.statx);
				return {statx: ctx.statx, attrTimeoutMs: ROOT_ATTR_TIMEOUT_MS};
			}
			const result = guard.read(generation =>
				fh === undefined
					? mapReconnectError(statInode(nodeid, generation))
					: reopener.withHandle(fh, generation, ({fd}) => statDescriptor(fd, ctx.statx, true)),
			);
			if (result === Errno.ESTALE && statRemovedDirectory(nodeid))
				return {statx: ctx.statx, attrTimeoutMs: 0};
			if (isErrno(result)) return result;
			if (!ctx.root.isFuse || ctx.statx.readUInt32LE(STATX.nlink) > 0) return ctx.attrReply();
			// A write to an unlinked file can leave its mtime unchanged (GLUSTER.md G31), so its cached pages must not be
			// reused. The kernel passes a handle before a read, but not for fstat(2).
			return {statx: ctx.statx, attrTimeoutMs: 0, invalidatesPages: fh !== undefined};
		},

		setattr(caller, nodeid, change) {
			let isRetry = false;
			const result = guard.mutate(
				generation => setattr(caller, nodeid, change, generation, isRetry),
				() => {
					isRetry = true;
					return NOT_DONE;
				},
			);
			return isErrno(result) ? result : ctx.attrReply();
		},

		readlink: (_caller, nodeid, into) =>
			guard.read(generation => resolver.withFile(nodeid, generation, fd => readlinkat(fd, EMPTY_PATH, into))),

		statfs,
	};
};

type XattrOperations = Pick<FilesystemOps, 'setxattr' | 'getxattr' | 'listxattr' | 'removexattr'>;

const {ENODATA, EOPNOTSUPP, ERANGE} = Errno;

/** Returns the error of getxattr(2) for a name that cannot exist, and otherwise 0. */
export const checkXattrName = (name: Buffer): 0 | Errno => {
	if (isUserVisibleXattr(name)) return 0;
	// The kernel requests the capability on every write, and `ls -l` the label of every file.
	return NEVER_STORED_XATTRS.includes(name.toString('latin1')) ? ENODATA : EOPNOTSUPP;
};

/**
 * Removes unsupported attributes from a listxattr(2) result, in place.
 * @returns The new length in bytes.
 */
export const filterXattrNames = (list: Buffer): number => {
	let length = 0;
	for (let start = 0; start < list.length;) {
		const end = list.indexOf(0, start);
		if (end < 0) break;
		if (isUserVisibleXattr(list.subarray(start, end))) {
			list.copy(list, length, start, end + 1);
			length += end + 1 - start;
		}
		start = end + 1;
	}
	return length;
};

const nameList = Buffer.alloc(XATTR_SIZE_MAX);

/** Lists the supported attributes of a descriptor's file. Returns as `FilesystemOps.listxattr`. */
export const listSupportedXattrs = (fd: number, into: Buffer): number => {
	const result = listxattr(procFdPath(fd), nameList);
	if (result <= 0) return result;
	const size = filterXattrNames(nameList.subarray(0, result));
	if (into.length === 0) return size;
	if (size > into.length) return ERANGE;
	nameList.copy(into, 0, 0, size);
	return size;
};

/** Creates the handlers for extended attributes. */
export const xattrOperations = (ctx: ThreadContext): XattrOperations => {
	const {guard, resolver, root} = ctx;
	const syncAfter = (fd: number, result: number): 0 | Errno =>
		isErrno(result) ? result : syncToDisk(root, fd);

	/** Returns -ENOSPC unless the file stays within its budget with this attribute. Requires the cluster-wide lock. */
	const checkFits = (fd: number, name: Buffer, value: Buffer): 0 | Errno => {
		if (!root.isFuse) return 0;
		const text = name.toString('latin1');
		const others = measureXattrs(fd, text);
		if (isErrno(others)) return others;
		return others + getXattrBytes(text, value.length) > XATTR_BUDGET_BYTES ? Errno.ENOSPC : 0;
	};

	/**
	 * Updates the ctime, by setting the access time to its present value. setxattr(2) leaves the ctime as it was
	 * (GLUSTER.md G36), so the mirror of a node that is down would never find the change.
	 */
	const updateCtime = (fd: number): 0 | Errno => {
		if (!root.isFuse) return 0;
		const result = statDescriptor(fd, ctx.statx, true);
		if (isErrno(result)) return result;
		const atime = {
			sec: ctx.statx.readBigInt64LE(STATX.atimeSec),
			nsec: ctx.statx.readUInt32LE(STATX.atimeNsec),
		};
		return utimensat(fd, EMPTY_PATH, atime, 'omit', AT.EMPTY_PATH);
	};

	return {
		setxattr(_caller, nodeid, name, value, flags) {
			if (!isUserVisibleXattr(name)) return EOPNOTSUPP;
			const set = (fd: number): 0 | Errno =>
				checkFits(fd, name, value) || setxattr(procFdPath(fd), name, value, flags);
			return guard.forXattr(() =>
				guard.mutate(
					generation =>
						resolver.withFile(
							nodeid,
							generation,
							fd =>
								syncAfter(fd, withClusterLock(ctx, 'xattrs', generation, () => set(fd)) || updateCtime(fd)),
							true,
						),
					// Not idempotent with XATTR_CREATE or XATTR_REPLACE.
					flags === 0 ? idempotent : undefined,
				),
			);
		},

		getxattr(_caller, nodeid, name, into) {
			return guard.forXattr(() =>
				guard.read(generation =>
					resolver.withFile(nodeid, generation, fd => getxattr(procFdPath(fd), name, into)),
				),
			);
		},

		listxattr: (_caller, nodeid, into) =>
			guard.read(generation => resolver.withFile(nodeid, generation, fd => listSupportedXattrs(fd, into))),

		removexattr(_caller, nodeid, name) {
			if (!isUserVisibleXattr(name)) return EOPNOTSUPP;
			return guard.forXattr(() =>
				guard.mutate(generation =>
					resolver.withFile(nodeid, generation, fd => syncAfter(fd, removexattr(procFdPath(fd), name)), true),
				),
			);
		},
	};
};
