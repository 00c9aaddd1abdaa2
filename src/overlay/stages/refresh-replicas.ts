/**
 * Keeps reads through a descriptor off a brick that has missed a change (GLUSTER.md G50). AFR caches for each inode which
 * bricks it may read, and a change that misses one of them causes no event here. Only a lease excludes such a
 * change, so an inode is refreshed once in each `Lease.period`, and before every read without a lease.
 */
import {type FilesystemOps} from '../../fuse/filesystem.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {lseek} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {STATX, STATX_SIZE, S_IFDIR} from '../../system/posix/statx.ts';
import {getxattr} from '../../system/posix/xattr.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {newIdentity, readIdentity} from '../tables/identity.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

const {ENOENT, ENOTCONN, ESTALE} = Errno;

const SEEK_DATA = 3;
const BEYOND_ANY_END = 1n << 62n;
/** A brick rejects a namespace without a name with EINVAL. AFR would accept ENODATA as an answer. */
const INVALID_XATTR = cstring('user.');
/** linux/limits.h */
const PATH_MAX = 4096;

/** Allocates a word for each node ID: the `Lease.period` of its last refresh. */
export const createRefreshBuffer = (inodesMax: number): SharedArrayBuffer =>
	new SharedArrayBuffer(inodesMax * Int32Array.BYTES_PER_ELEMENT);

class ReplicaRefresher {
	readonly #ctx: ThreadContext;
	readonly #periods: Int32Array;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	readonly #path = Buffer.alloc(PATH_MAX);

	constructor(ctx: ThreadContext, periods: Int32Array) {
		this.#ctx = ctx;
		this.#periods = periods;
	}

	/**
	 * Makes AFR ask all bricks which of them are current for an inode, unless the request's lease makes that unnecessary.
	 * @returns 0; -ENOENT for a removed directory, which a stale brick may still have; an error of `Guard.read`.
	 */
	refresh(nodeid: number): 0 | Errno {
		const {guard, handles, inodes, lease} = this.#ctx;
		const period = lease.getPeriod(nodeid);
		if (period !== 0 && this.#periods[nodeid] === period) return 0;
		const isDirectory = nodeid === ROOT_NODEID || inodes.getType(nodeid) === S_IFDIR;
		// A file that is not open is looked up by each request, or once in each period by `KnownNames`.
		if (!isDirectory && !handles.isOpen(nodeid)) return 0;
		const result = guard.read(generation =>
			isDirectory ? this.#refreshDirectory(nodeid, generation) : this.#refreshFile(nodeid, generation),
		);
		if (result === 0) this.#periods[nodeid] = period;
		return result;
	}

	/** Errors are left to the read: after the loss of a brick, AFR refreshes the inode by itself. */
	#refreshFile(nodeid: number, generation: number): 0 {
		const {handles, reopener} = this.#ctx;
		const pinned = handles.pinAll(nodeid, 'file');
		// Any other handle is reopened by name.
		const fd = pinned.find(handle => handle.generation === generation && handle.fd >= 0)?.fd;
		// AFR refreshes an inode after a failed read, which needs no name but twice as many requests.
		if (fd !== undefined && this.#revalidate(nodeid, generation, fd) !== 0)
			lseek(fd, BEYOND_ANY_END, SEEK_DATA);
		for (const handle of pinned) reopener.unpinAfter(handle, () => undefined);
		return 0;
	}

	#refreshDirectory(nodeid: number, generation: number): 0 | Errno {
		const {guard, resolver} = this.#ctx;
		const result = resolver.inDirectory(nodeid, generation, (fd): 0 | Errno => {
			// GlusterFS turns a STAT of the root into a LOOKUP.
			if (nodeid === ROOT_NODEID) return statDescriptor(fd, this.#statx, true);
			const found = this.#revalidate(nodeid, generation, fd);
			if (found === 0) return 0;
			const failed = getxattr(procFdPath(fd), INVALID_XATTR, this.#path);
			if (failed !== ENOENT && failed !== ESTALE) return 0;
			// Too few bricks have the directory. A heal may yet create it on the others (GLUSTER.md G27).
			if (found === ENOTCONN) return ENOTCONN;
			return guard.isMountUsable ? ENOENT : 0;
		});
		return result === ENOENT || result === ENOTCONN ? result : 0;
	}

	/**
	 * Looks up the name under which the private mount knows a descriptor. The first LOOKUP of another name would not do,
	 * because GlusterFS records its result in a temporary inode.
	 * @returns 0; -ESTALE if the file has lost that name; another negative errno of the lookup.
	 */
	#revalidate(nodeid: number, generation: number, fd: number): 0 | Errno {
		const {inodes, resolver} = this.#ctx;
		const dentry = inodes.getDentry(nodeid);
		if (dentry === undefined) return ESTALE;
		const result = resolver.inDirectory(dentry.parent, generation, directory =>
			this.#readPath(fd) === `${this.#readPath(directory)}/${toBytePath(dentry.name)}`
				? resolver.statName(directory, dentry.name, this.#statx)
				: ESTALE,
		);
		if (isErrno(result)) return result;
		return inodes.isSameFile(nodeid, readIdentity(this.#statx, newIdentity())) ? 0 : ESTALE;
	}

	/** Returns the path of a descriptor, without a request; an empty string if it exceeds PATH_MAX. */
	#readPath(fd: number): string {
		const length = readlinkat(AT_FDCWD, procFdPath(fd), this.#path);
		return this.#path.toString('latin1', 0, Math.max(0, length));
	}
}

/**
 * Stage that precedes the reads of open files and of directories with a refresh.
 * @param periods See `createRefreshBuffer`.
 */
export const withRefreshedReplicas = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	periods: Int32Array,
): FilesystemOps => {
	const refresher = new ReplicaRefresher(ctx, periods);
	const afterRefresh = <T>(nodeid: number, read: (isRemoved: boolean) => T): T | Errno => {
		const result = ctx.root.isFuse ? refresher.refresh(nodeid) : 0;
		return result === 0 || result === ENOENT ? read(result === ENOENT) : result;
	};
	return {
		...ops,
		getattr(caller, nodeid, fh) {
			// The root's attributes always come from memory (invariant P5).
			if (nodeid === ROOT_NODEID) return ops.getattr(caller, nodeid, fh);
			return afterRefresh(nodeid, isRemoved => {
				const reply = ops.getattr(caller, nodeid, fh);
				if (isRemoved && !isErrno(reply)) reply.statx.writeUInt32LE(0, STATX.nlink);
				return reply;
			});
		},
		read: (caller, nodeid, ...rest) => afterRefresh(nodeid, () => ops.read(caller, nodeid, ...rest)),
		lseek: (caller, nodeid, ...rest) => afterRefresh(nodeid, () => ops.lseek(caller, nodeid, ...rest)),
		getxattr: (caller, nodeid, ...rest) => afterRefresh(nodeid, () => ops.getxattr(caller, nodeid, ...rest)),
		listxattr: (caller, nodeid, into) => afterRefresh(nodeid, () => ops.listxattr(caller, nodeid, into)),
		readdir(caller, nodeid, fh, offset, sink) {
			const list = (): 0 | Errno => ops.readdir(caller, nodeid, fh, offset, sink);
			// A listing stays with the brick on which it has started.
			return offset === 0n ? afterRefresh(nodeid, isRemoved => (isRemoved ? 0 : list())) : list();
		},
		copyFileRange(caller, from, to, length) {
			// A refresh fails only if the mount is unavailable, and the gate then decides about the change.
			if (ctx.root.isFuse && ctx.guard.view().state === 'open') refresher.refresh(from.nodeid);
			return ops.copyFileRange(caller, from, to, length);
		},
	};
};
