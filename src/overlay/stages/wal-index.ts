/**
 * Confines an SQLite database in WAL mode to one node at a time. Its processes share the WAL index by mapping the file
 * `NAME-shm`, and the mappings of two nodes are not coherent. FUSE does not report mmap(2), so the evidence is a lock.
 *
 * Each of those processes holds a shared lock on one byte, the "dead man switch". The first gets it by downgrading an
 * exclusive lock, under which it resets the index. A node therefore grants the shared lock only while one of its clients
 * holds that byte. SQLite retries for 10 s, and then fails with SQLITE_PROTOCOL.
 * @see unixLockSharedMemory in SQLite's os_unix.c, and https://www.sqlite.org/walformat.html
 */
import {type FilesystemOps, type LockRequest} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {F} from '../../system/posix/locks.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {decodeLocks, overlaps} from '../locks/lock-ranges.ts';

const DEAD_MAN_SWITCH = {start: 128n, end: 128n};
const INDEX_SUFFIX = '-shm';

/** Stage that refuses the lock of a WAL index with EAGAIN while another node uses that index. */
export const withExclusiveWalIndex = (ops: FilesystemOps, ctx: ThreadContext): FilesystemOps => {
	const {guard, handles, held, inodes, reopener, root} = ctx;

	const isJoining = (nodeid: number, {type, start, end}: LockRequest): boolean => {
		if (type !== F.RDLCK || start !== DEAD_MAN_SWITCH.start || end !== DEAD_MAN_SWITCH.end) return false;
		const name = inodes.getDentry(nodeid)?.name;
		return root.isFuse && name !== undefined && toBytePath(name).endsWith(INDEX_SUFFIX);
	};

	/** The mutex makes this wait for an unlock in progress. */
	const holdsSwitch = (fh: number): boolean =>
		held.exclusively(
			fh,
			() =>
				handles.peek(fh) !== undefined &&
				decodeLocks(handles.getPayload(fh)).ranges.some(range => overlaps(range, DEAD_MAN_SWITCH)),
		);

	/** Whether the servers still have the lock. A partition may have freed it for another node. */
	const isConfirmed = (fh: number): boolean =>
		guard.read(generation => reopener.confirmLocks(fh, generation)) === 0;

	return {
		...ops,
		setlk(caller, nodeid, lock) {
			if (!isJoining(nodeid, lock)) return ops.setlk(caller, nodeid, lock);
			const pinned = handles.pinAll(nodeid, 'lock');
			try {
				const holders = pinned.map(({fh}) => fh).filter(holdsSwitch);
				if (holders.length === 0) return Errno.EAGAIN;
				const result = ops.setlk(caller, nodeid, lock);
				// Only a lock that was held before and after the grant has kept all other nodes out.
				if (isErrno(result) || holders.some(fh => holdsSwitch(fh) && isConfirmed(fh))) return result;
				ops.setlk(caller, nodeid, {...lock, type: F.UNLCK});
				return Errno.EAGAIN;
			} finally {
				for (const handle of pinned) reopener.unpinAfter(handle, () => undefined);
			}
		},
	};
};
