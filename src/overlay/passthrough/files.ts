/** OPEN, CREATE, TMPFILE, FLUSH, RELEASE and FSYNC on the backing filesystem. */
import {
	type Caller,
	type Entry,
	type FilesystemOps,
	type OpenReply,
	type CreateReply,
} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {countLinks} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, fdatasync, fsync, O, openat} from '../../system/posix/files.ts';
import {isKernelAtLeast} from '../../system/posix/kernel.ts';
import {cstring} from '../../system/posix/libc.ts';
import {F, flock, LOCK, OFFSET_MAX, ofdSetLock} from '../../system/posix/locks.ts';
import {S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {asCaller} from '../as-caller.ts';
import {type ThreadContext} from '../context.ts';
import {checkName} from '../virtual/reserved-names.ts';
import {mapReconnectError} from '../reopen-handles.ts';
import {NOT_DONE, idempotent, OUTCOME_UNKNOWN} from '../guard.ts';
import {newIdentity, readIdentity} from '../tables/identity.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {decodeLocks} from '../locks/lock-ranges.ts';
import {opensForWriting} from '../mutating.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {reopen} from '../../system/posix/blocking.ts';
import {dropSetIds} from '../set-ids.ts';
import {withNameLock} from './cluster-lock.ts';

type FileOperations = Pick<
	FilesystemOps,
	'open' | 'create' | 'tmpfile' | 'flush' | 'release' | 'fsync' | 'fsyncdir'
>;

/** Attempts of a CREATE that races with another node creating and removing the name. */
const TRIES = 8;
const THIS_DIRECTORY = cstring('.');

/**
 * Whether the kernel splits a cached write(2) at every page of the caller's buffer that is not mapped yet, so that each
 * page costs a synchronous write on the servers. Observed on Linux 7.2 and 7.3, but not on 6.12.
 */
const SPLITS_CACHED_WRITES = isKernelAtLeast(7, 2);

/** Whether a file that is opened with these open(2) flags bypasses the page cache. */
const bypassesCache = (flags: number): boolean =>
	// An append must reach the backing filesystem in one piece. The page cache could split it and let a writer on
	// another node interleave. O_DIRECT bypasses the cache by definition.
	(flags & (O.APPEND | O.DIRECT)) !== 0 ||
	// A write-only descriptor can be neither read nor mapped, so it has no use for the cache.
	(SPLITS_CACHED_WRITES && (flags & O.ACCMODE) === O.WRONLY);

/** Creates the handlers that open, sync and close files. */
export const fileOperations = (ctx: ThreadContext): FileOperations => {
	const {guard, resolver, handles, held, reopener} = ctx;

	const operations: FileOperations = {
		open(caller, nodeid, flags, killSuidgid) {
			const run = (generation: number): OpenReply | Errno => {
				const openFlags = reopener.backingFlags(flags);
				if ((flags & O.TRUNC) !== 0) {
					const truncate = (found: number): number =>
						ctx.checkFormerNames(found, {nodeid}) ||
						ctx.checkXattrBudget(found) ||
						reopen(found, openFlags | O.TRUNC);
					const fd = resolver.withFile(nodeid, generation, truncate, true);
					if (isErrno(fd)) return fd;
					// The file is truncated already: a failure to drop the set-id bits must not fail the open.
					if (killSuidgid) dropSetIds(fd, caller);
					return openHandle(caller, nodeid, fd, flags, generation);
				}
				const fd = resolver.openFile(nodeid, generation, openFlags);
				if (isErrno(fd)) return fd;
				const checked = opensForWriting(flags) ? ctx.checkFormerNames(fd, {nodeid}) : 0;
				if (checked === 0) return openHandle(caller, nodeid, fd, flags, generation);
				close(fd);
				return checked;
			};
			const open = (generation: number): OpenReply | Errno => mapReconnectError(run(generation));
			if ((flags & O.TRUNC) !== 0) return guard.mutate(open, idempotent);
			return opensForWriting(flags) ? guard.admit(open, idempotent) : guard.read(open);
		},

		create(caller, parent, name, flags, mode) {
			const checked = checkName(parent, name);
			if (isErrno(checked)) return checked;
			using change = ctx.names.beginChange({parent, name});
			let isCreated = false;
			let wasAttempted = guard.isResent();
			return guard.mutate<CreateReply | Errno>(
				generation =>
					resolver.inDirectory(parent, generation, (directory): CreateReply | Errno => {
						if (!isCreated && ctx.existsBelowQuorum(directory, name)) return Errno.ENOTCONN;
						const dentry = {parent, name};
						const fd = isCreated
							? openExisting(caller, directory, dentry, reopener.backingFlags(flags))
							: withNameLock(ctx, dentry, 'shared', generation, () => {
									wasAttempted = true;
									return (
										ctx.checkXattrBudget(directory) || createFile(caller, directory, dentry, flags, mode)
									);
								});
						if (isErrno(fd)) return fd;
						isCreated = true;
						ctx.directoryChanged(parent, directory, generation);
						const reply = buildCreateReply(caller, fd, flags, generation, () => ctx.entry(parent, name));
						if (!isErrno(reply) && ctx.isNewFile)
							ctx.names.noteCreation(change, reply.entry.nodeid, fd, generation);
						return reply;
					}),
				generation =>
					// Without O_EXCL it does not matter which node created the file. With O_EXCL, only one caller may succeed.
					isCreated || !wasAttempted || (flags & O.EXCL) === 0
						? NOT_DONE
						: resolver.inDirectory(parent, generation, directory => {
								const found = resolver.statName(directory, name, ctx.statx);
								return found === 0 ? OUTCOME_UNKNOWN : found === Errno.ENOENT ? NOT_DONE : found;
							}),
			);
		},

		tmpfile(caller, parent, flags, mode) {
			const run = (generation: number): CreateReply | Errno =>
				resolver.inDirectory(parent, generation, (directory): CreateReply | Errno => {
					const openFlags = reopener.backingFlags(flags) | (flags & O.EXCL) | O.TMPFILE | O.CLOEXEC;
					const fd = asCaller(caller, directory, () =>
						openat(directory, THIS_DIRECTORY, openFlags, mode & 0o7777),
					);
					if (isErrno(fd)) return fd;
					return buildCreateReply(caller, fd, flags, generation, () => {
						const identity = readIdentity(ctx.statx, newIdentity());
						return ctx.buildEntry(ctx.inodes.referenceUnnamed(identity));
					});
				});
			return guard.mutate(run, idempotent);
		},

		flush(_caller, nodeid, fh, lockOwner) {
			releaseOwnerLocks(nodeid, lockOwner);
			const handle = handles.peek(fh);
			if (handle === undefined) return Errno.EBADF;
			// Each close(2) may report an error of earlier writes.
			return opensForWriting(handle.flags) ? guard.sync(generation => reopener.flush(fh, generation)) : 0;
		},

		release: (_caller, nodeid, fh, flockOwner) => {
			if (flockOwner !== undefined) releaseFlock(fh);
			// Close first: a thread that concurrently opens a lock handle through this one either sees the close, or its
			// handle is found below.
			const fd = handles.close(fh);
			releaseOfdLocks(nodeid, fh);
			if (fd >= 0) close(fd);
		},

		fsync: (_caller, _nodeid, fh, dataOnly) => sync(fh, dataOnly),
		fsyncdir: (_caller, _nodeid, fh, dataOnly) => sync(fh, dataOnly),
	};

	/** Always tries O_EXCL first, so that exactly one of several nodes creates the file. */
	const createFile = (
		caller: Caller,
		directory: number,
		dentry: Dentry,
		flags: number,
		mode: number,
	): number => {
		const openFlags = reopener.backingFlags(flags);
		for (let tries = 0; tries < TRIES; tries++) {
			const fd = asCaller(caller, directory, () =>
				openat(directory, dentry.name, openFlags | O.CREAT | O.EXCL | O.NOFOLLOW | O.CLOEXEC, mode & 0o7777),
			);
			ctx.isNewFile = fd !== Errno.EEXIST;
			if (fd !== Errno.EEXIST || (flags & O.EXCL) !== 0) return fd;
			const found = openExisting(caller, directory, dentry, openFlags | (flags & O.TRUNC));
			if (found !== Errno.ENOENT) return found;
		}
		return Errno.ESTALE;
	};

	/**
	 * Opens a file that another node created after the kernel found the name free. The kernel skips permission checks
	 * for a file that it considers new, so open(2) runs with the caller's IDs. EACCES becomes ESTALE, which makes the
	 * kernel repeat the lookup and check permissions itself.
	 */
	const openExisting = (caller: Caller, directory: number, {parent, name}: Dentry, flags: number): number => {
		const found = openat(directory, name, O.PATH | O.NOFOLLOW | O.CLOEXEC);
		if (isErrno(found)) return resolver.confirmEnoent(found, directory, name);
		const result = statDescriptor(found, ctx.statx);
		const isFile = getFileType(ctx.statx) === S_IFREG;
		// ESTALE makes the kernel repeat the lookup, which handles other file types.
		const checked =
			result ||
			(isFile ? 0 : Errno.ESTALE) ||
			(countLinks(ctx.statx) > 1 ? ctx.lease.announceLinked(ctx.findNodeid()) : 0);
		const fd =
			checked ||
			(opensForWriting(flags)
				? ctx.checkFormerNames(found, {nodeid: parent, name}) || ctx.checkXattrBudget(found)
				: 0) ||
			asCaller(caller, directory, () => reopen(found, flags));
		close(found);
		return fd === Errno.EACCES ? Errno.ESTALE : fd;
	};

	/** Builds the reply to CREATE or TMPFILE. Closes `fd` on failure. */
	const buildCreateReply = (
		caller: Caller,
		fd: number,
		flags: number,
		generation: number,
		entry: () => Entry | Errno,
	): CreateReply | Errno => {
		const result = statDescriptor(fd, ctx.statx);
		const reply = isErrno(result) ? result : entry();
		if (isErrno(reply)) {
			close(fd);
			return reply;
		}
		const open = openHandle(caller, reply.nodeid, fd, flags, generation);
		if (!isErrno(open)) return {entry: reply, open};
		ctx.inodes.forget(reply.nodeid, 1);
		return open;
	};

	/**
	 * Creates a handle for the descriptor. Closes the descriptor and returns -ENFILE if the handle table is full.
	 */
	const openHandle = (
		caller: Caller,
		nodeid: number,
		fd: number,
		flags: number,
		generation: number,
	): OpenReply | Errno => {
		const fh = handles.open({kind: 'file', nodeid, fd, generation, flags: flags & ~O.TRUNC});
		if (fh === 0) {
			close(fd);
			return Errno.ENFILE;
		}
		held.setOpener(fh, caller.pid);
		return {fh, openFlags: bypassesCache(flags) ? FOPEN.DIRECT_IO : 0};
	};

	/** POSIX: closing any descriptor of a file releases all locks that the process has on it. */
	const releaseOwnerLocks = (nodeid: number, owner: bigint): void => {
		const lock = handles.pinLockHandle(nodeid, owner);
		if (lock !== undefined) reopener.unpinAfter(lock, () => releaseLock(lock));
	};

	/** Unlocks explicitly, because close(2) on the private mount returns before the bricks have released the lock. */
	const releaseFlock = (fh: number): void =>
		held.exclusively(fh, () => {
			const handle = handles.pin(fh);
			if (handle === undefined) return;
			held.setFlock(fh, 0);
			reopener.unpinAfter(handle, () => (handle.flock === 0 ? 0 : flock(handle.fd, LOCK.UN)));
		});

	/**
	 * Releases open file description locks (F_OFD_SETLK). The kernel sends no FLUSH for their owner, only RELEASE. POSIX
	 * locks taken through this handle were already released by FLUSH.
	 */
	const releaseOfdLocks = (nodeid: number, fh: number): void => {
		for (const lock of handles.pinAll(nodeid, 'lock'))
			reopener.unpinAfter(lock, () => {
				if (decodeLocks(handles.getPayload(lock.fh)).via === fh) releaseLock(lock);
			});
	};

	/**
	 * Unlocks explicitly. For an unlinked file the descriptor may come from dup(2), and closing it would not release the
	 * lock.
	 */
	const releaseLock = (lock: Handle): void =>
		held.exclusively(lock.fh, () => {
			if (decodeLocks(handles.getPayload(lock.fh)).ranges.length > 0)
				ofdSetLock(lock.fd, F.UNLCK, 0n, OFFSET_MAX);
			// A lost lock stays marked, so that its holder gets an error from this close(2) at the latest.
			for (const each of reopener.relatedHandles(lock)) if (!held.isLost(each)) held.markReleased(each);
			handles.close(lock.fh);
		});

	const sync = (fh: number, dataOnly: boolean): 0 | Errno =>
		guard.sync(generation =>
			reopener.withHandle(fh, generation, ({fd}) => (dataOnly ? fdatasync(fd) : fsync(fd))),
		);

	return operations;
};
