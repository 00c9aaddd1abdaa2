/**
 * Chooses where each read goes (ADR-0017): to the mirror under a lease if it is proved current, to the mirror without
 * quorum, and otherwise to the servers.
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type FilesystemOps, type Caller} from '../../fuse/filesystem.ts';
import {type LeaseTable} from '../../store/lease/table.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {F} from '../../system/posix/locks.ts';
import {type ThreadContext} from '../context.ts';
import {isLost} from '../guard.ts';
import {opensForWriting} from '../mutating.ts';
import {LEASED_MIRROR, mirrorSerial, USE_MIRROR} from '../tables/current-root.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type MirrorOperations} from './mirror-reads.ts';

/** Number of switches that one request follows. Each takes seconds. */
const TRIES = 4;

/** Errors that describe the file. After any other error of the mirror, the servers are asked. */
const FINAL_ERRORS = new Set<unknown>([Errno.ENOENT, Errno.ENODATA, Errno.ERANGE, Errno.ENAMETOOLONG]);

type ReadHandler<A extends readonly unknown[], T> = (...args: A) => T | Errno;

/** Stage that sends each read to the mount or to the mirror. */
export const withReadSource = (
	mount: FilesystemOps,
	mirror: MirrorOperations,
	ctx: Pick<ThreadContext, 'root' | 'lease' | 'guard' | 'mirrorReplies'>,
	counts: Pick<LeaseTable, 'countRead' | 'noteOpen'>,
): FilesystemOps => {
	const {root, lease, guard} = ctx;

	/** Uses the mirror while it has replaced the mount, and retries on the other side if a switch interrupts the read. */
	const byQuorum =
		<A extends readonly unknown[], T>(
			fromMount: ReadHandler<A, T>,
			fromMirror: ReadHandler<A, T>,
		): ReadHandler<A, T> =>
		(...args) => {
			for (let tries = 0; tries < TRIES; tries++) {
				const serving = root.generation;
				if (mirrorSerial(serving) !== 0) {
					const result = fromMirror(...args);
					// The mirror failed, but the mount has come back meanwhile.
					if (isErrno(result) && root.generation !== serving) continue;
					return result;
				}
				const result = fromMount(...args);
				if (result !== USE_MIRROR) return result;
			}
			return Errno.EIO;
		};

	/** Like `byQuorum`, but prefers the mirror whenever a lease shows that it is current. */
	const byLease = <A extends readonly [Caller, number, ...unknown[]], T>(
		fromMount: ReadHandler<A, T>,
		fromMirror: ReadHandler<A, T>,
		findTopDirectory?: (...args: A) => Buffer | undefined,
	): ReadHandler<A, T> => {
		const otherwise = byQuorum(fromMount, fromMirror);
		return (...args) => {
			if (guard.memoryOnly) return otherwise(...args);
			const topDirectory = findTopDirectory?.(...args);
			const source = lease.acquire(args[1], topDirectory);
			// The name may have changed its type, and so its scope, during the check.
			if (source === 'mirror' && topDirectory === findTopDirectory?.(...args)) {
				const result = fromMirror(...args);
				if (!isErrno(result) || FINAL_ERRORS.has(result)) {
					counts.countRead(source);
					ctx.mirrorReplies++;
					return result;
				}
			}
			if (mirrorSerial(root.generation) === 0) counts.countRead(source === 'mirror' ? 'lease' : source);
			return otherwise(...args);
		};
	};

	/** Like `byLease`. Writers wait for a handle from the mirror to get its descriptor on the servers. */
	const openByLease = <A extends readonly [Caller, number, ...unknown[]], T>(
		fromMount: ReadHandler<A, T>,
		fromMirror: ReadHandler<A, T>,
	): ReadHandler<A, T> => {
		const open = byLease(fromMount, fromMirror);
		return (...args) => {
			counts.noteOpen();
			return open(...args);
		};
	};

	const getattr = byLease(mount.getattr, mirror.getattr);
	const openForReading = openByLease(mount.open, mirror.open);
	const startListing = byLease(mount.readdir, mirror.readdir);
	const continueListing = byQuorum(mount.readdir, mirror.readdir);
	return {
		...mount,
		lookup: byLease(mount.lookup, mirror.lookup, (_caller, parent, name) =>
			parent === ROOT_NODEID && mirror.hasTopDirectory(name) ? name : undefined,
		),
		// The root's attributes always come from memory (invariant P5).
		getattr: (caller, nodeid, fh) => (nodeid === ROOT_NODEID ? mount.getattr : getattr)(caller, nodeid, fh),
		readlink: byLease(mount.readlink, mirror.readlink),
		statfs: byQuorum(mount.statfs, mirror.statfs),
		open: (caller, nodeid, flags, kill) =>
			(opensForWriting(flags) ? mount.open : openForReading)(caller, nodeid, flags, kill),
		read: byLease(mount.read, mirror.read),
		lseek: byQuorum(mount.lseek, mirror.lseek),
		// Always goes to the mount, to release locks. Earlier writes have already reached the servers or failed.
		flush(...args) {
			const result = mount.flush(...args);
			return result === USE_MIRROR ? 0 : result;
		},
		fsync: byQuorum(mount.fsync, mirror.fsync),
		fsyncdir: byQuorum(mount.fsyncdir, mirror.fsyncdir),
		opendir: openByLease(mount.opendir, mirror.opendir),
		readdir(caller, nodeid, fh, offset, sink) {
			if (offset === 0n) return startListing(caller, nodeid, fh, offset, sink);
			// A listing need not show the changes made after its start (readdir(3)), so it stays with its source.
			const isDone =
				mirror.getListingSource(fh) === LEASED_MIRROR &&
				mirror.readdir(caller, nodeid, fh, offset, sink) === 0;
			return isDone ? 0 : continueListing(caller, nodeid, fh, offset, sink);
		},
		getxattr: byLease(mount.getxattr, mirror.getxattr),
		listxattr: byLease(mount.listxattr, mirror.listxattr),
		getlk: byQuorum(mount.getlk, mirror.getlk),
		setlk: byQuorum((caller, nodeid, lock) => {
			const result = mount.setlk(caller, nodeid, lock);
			// A lock that is released while the servers are down must not be reclaimed when they return.
			return lock.type === F.UNLCK && isLost(result) ? mirror.setlk(caller, nodeid, lock) : result;
		}, mirror.setlk),
	};
};
