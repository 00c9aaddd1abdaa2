/**
 * Lets a working directory or a directory's descriptor follow a rename on another node. A request names an inode, which
 * GlusterFS reaches only by its name or through a descriptor. If neither is left, the tree is searched for it.
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type AttrReply, type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {S_IFDIR, STATX} from '../../system/posix/statx.ts';
import {type ThreadContext} from '../context.ts';

const {ENOENT, ESTALE} = Errno;

/** Threads share a slot if their IDs differ by a multiple of this. */
const THREAD_SLOTS = 1 << 16;
/** A counter after the threads' slots: the workers that are searching. */
const SEARCHES = THREAD_SLOTS;
/** The limit for users other than root, who must not occupy all workers or load the servers. */
const SEARCHES_MAX = 3;

/** Allocates a word for each client thread: the node ID that its last request has looked up, or 0. */
export const createLookupBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((SEARCHES + 1) * Int32Array.BYTES_PER_ELEMENT);

/**
 * Stage that finds moved directories again, and answers for removed ones.
 * @param lookups See `createLookupBuffer`.
 */
export const withFollowedDirectories = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	lookups: Int32Array,
): FilesystemOps => {
	const {guard, inodes, resolver, statx} = ctx;

	const find = ({uid}: Caller, nodeid: number): 0 | Errno => {
		const isBusy = Atomics.add(lookups, SEARCHES, 1) >= SEARCHES_MAX;
		try {
			if (isBusy && uid !== 0) return ESTALE;
			return guard.read(generation => resolver.findDirectory(nodeid, generation));
		} finally {
			Atomics.sub(lookups, SEARCHES, 1);
		}
	};

	/**
	 * @param kind A change is left to the kernel to repeat, because its ESTALE may ask for a new permission check.
	 */
	const follow =
		<A extends readonly unknown[], T>(
			kind: 'read' | 'change',
			operation: (caller: Caller, nodeid: number, ...rest: A) => T | Errno,
			ifRemoved: (caller: Caller, nodeid: number) => NoInfer<T> | Errno = () => ENOENT,
		) =>
		(caller: Caller, nodeid: number, ...rest: A): T | Errno => {
			const slot = caller.pid % THREAD_SLOTS;
			// After ESTALE the kernel repeats such a path walk, which is much cheaper than a search.
			const isInPathWalk = lookups[slot] === nodeid;
			lookups[slot] = 0;
			const result = operation(caller, nodeid, ...rest);
			if (result !== ESTALE || isInPathWalk || inodes.getType(nodeid) !== S_IFDIR) return result;
			const found = find(caller, nodeid);
			if (found === ENOENT) return ifRemoved(caller, nodeid);
			return found === 0 && kind === 'read' ? operation(caller, nodeid, ...rest) : result;
		};

	/**
	 * The real attributes are lost. These let root's call go on and fail with ENOENT. They grant nothing, because a search
	 * can miss a directory that still exists.
	 */
	const statRemoved = ({uid}: Caller, nodeid: number): AttrReply | Errno => {
		if (uid !== 0) return ESTALE;
		statx.fill(0).writeUInt16LE(S_IFDIR, STATX.mode);
		statx.writeBigUInt64LE(ctx.inoOf(nodeid), STATX.ino);
		return {statx, attrTimeoutMs: 0};
	};

	return {
		...ops,
		lookup(caller, parent, name) {
			ctx.isParentStale = false;
			let entry = ops.lookup(caller, parent, name);
			// oxlint-disable-next-line typescript/no-unnecessary-condition -- the lookup sets the field
			if (ctx.isParentStale && (isErrno(entry) || entry.nodeid === 0)) {
				const found = find(caller, parent);
				if (found === 0) entry = ops.lookup(caller, parent, name);
				else if (found === ENOENT) entry = ENOENT;
			}
			lookups[caller.pid % THREAD_SLOTS] = isErrno(entry) ? 0 : entry.nodeid;
			return entry;
		},
		getattr: follow('read', ops.getattr, statRemoved),
		opendir: follow('read', ops.opendir),
		readdir: follow('read', ops.readdir),
		fsyncdir: follow('read', ops.fsyncdir),
		getxattr: follow('read', ops.getxattr),
		listxattr: follow('read', ops.listxattr),
		setattr: follow('change', ops.setattr),
		setxattr: follow('change', ops.setxattr),
		removexattr: follow('change', ops.removexattr),
		create: follow('change', ops.create),
		mkdir: follow('change', ops.mkdir),
		mknod: follow('change', ops.mknod),
		symlink: follow('change', ops.symlink),
	};
};
