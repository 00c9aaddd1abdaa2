/** Lists the file locks of this node's clients for `hfs_config locks`, from the handle table and the waiting requests. */
import {type LockWaiter} from '../../fuse/lock-waits.ts';
import {F, LOCK as FLOCK_OPERATION} from '../../system/posix/locks.ts';
import {
	BLOCK,
	FLOCK,
	HANDLE_KINDS,
	type HandleBuffers,
	KIND,
	LENGTH,
	LOCK,
	LOCKER_PID,
	LOCKER_UID,
	NODEID,
	OPENER,
	LOCK_EPOCH,
	STATE,
	STATE_OPEN,
	UNKNOWN_UID,
	HIGH_WATER,
	WORDS,
} from '../tables/handle-layout.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {Slab} from '../tables/slab.ts';
import {decodeLocks} from './lock-ranges.ts';

/** A lock that a client on this node holds or waits for. */
export interface LocalLock {
	/** Relative to the root of the filesystem; null if the file has no name. */
	readonly path: Uint8Array | null;
	readonly kind: 'flock' | 'posix';
	readonly mode: 'shared' | 'exclusive';
	/** `lost`: the bricks may have granted the lock to another client (ADR-0070). */
	readonly state: 'held' | 'lost' | 'waiting';
	/** Thread or process IDs that may own the lock, best first. Empty for a client in another PID namespace. */
	readonly pids: readonly number[];
	/** Null if the lock was taken under a version that did not record the user. */
	readonly uid: number | null;
}

type InodeLock = Omit<LocalLock, 'path'> & {readonly nodeid: number};

const toLockMode = (type: number): LocalLock['mode'] => (type === F.WRLCK ? 'exclusive' : 'shared');

/** Reads the table under its mutex instead of pinning handles: unpinning may have to close a descriptor, which can hang. */
const listGrantedLocks = (buffers: HandleBuffers): InodeLock[] => {
	const shared = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const locks: InodeLock[] = [];
	new SharedLock(shared, LOCK).run(() => {
		for (let at = WORDS; at < shared[HIGH_WATER]! * WORDS; at += WORDS) {
			if (shared[at + STATE] !== STATE_OPEN) continue;
			const uid = shared[at + LOCKER_UID]! >>> 0;
			const common = {
				nodeid: shared[at + NODEID]!,
				state: shared[at + LOCK_EPOCH]! < 0 ? 'lost' : 'held',
				uid: uid === UNKNOWN_UID ? null : uid,
			} as const;
			if (shared[at + FLOCK] !== 0) {
				const mode = shared[at + FLOCK] === FLOCK_OPERATION.EX ? 'exclusive' : 'shared';
				locks.push({...common, kind: 'flock', mode, pids: [shared[at + OPENER]!, shared[at + LOCKER_PID]!]});
			}
			if (shared[at + KIND] !== HANDLE_KINDS.lock || shared[at + BLOCK] === 0) continue;
			const {ranges} = decodeLocks(Buffer.from(texts.view(shared[at + BLOCK]!, shared[at + LENGTH]!)));
			for (const {type, pid} of ranges)
				locks.push({...common, kind: 'posix', mode: toLockMode(type), pids: [pid]});
		}
	});
	return locks;
};

/**
 * Lists granted locks, then waiting ones. Locks that differ only in their byte range or descriptor appear once. Makes no system calls.
 * @param pathOf Returns the path of an inode relative to the root, or null if it has none.
 */
export const listLocks = (
	buffers: HandleBuffers,
	waiters: readonly LockWaiter[],
	pathOf: (nodeid: number) => Uint8Array | null,
): LocalLock[] => {
	const waiting = waiters.map(({nodeid, flock, type, pid, uid}): InodeLock => ({
		nodeid,
		state: 'waiting',
		uid,
		kind: flock ? 'flock' : 'posix',
		mode: toLockMode(type),
		pids: [pid],
	}));
	const distinct = new Map(
		[...listGrantedLocks(buffers), ...waiting].map(lock => [JSON.stringify(lock), lock]),
	);
	return [...distinct.values()].map(({nodeid, pids, ...lock}) => ({
		...lock,
		path: pathOf(nodeid),
		pids: pids.filter(pid => pid > 0),
	}));
};
