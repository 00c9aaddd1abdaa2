/** Forwards flock and POSIX locks to the backing filesystem, so that they apply across nodes. */
import {type Caller, type FilesystemOps, type LockRequest} from '../../fuse/filesystem.ts';
import {close, dup, O} from '../../system/posix/files.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {type ByteLock, F, flock, LOCK, ofdGetLock, ofdSetLock} from '../../system/posix/locks.ts';
import {mapReconnectError} from '../reopen-handles.ts';
import {type ThreadContext} from '../context.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {applyLock, conflicts, decodeLocks, encodeLocks, overlaps} from '../locks/lock-ranges.ts';

type LockOperations = Pick<FilesystemOps, 'getlk' | 'setlk'>;

const {EAGAIN, EACCES, EBADF, EBADFD, ENOLCK, ESTALE} = Errno;

const FLOCK_OPERATIONS = new Map<number, number>([
	[F.RDLCK, LOCK.SH],
	[F.WRLCK, LOCK.EX],
	[F.UNLCK, LOCK.UN],
]);

/**
 * Whether a failed lock request may also have released the owner's earlier lock. If AFR acquires a lock on fewer
 * bricks than a quorum, it releases it on the others, even where it was already held (ADR-0070).
 */
const wasRolledBack = (result: number): boolean => mapReconnectError(result) === Errno.ENOTCONN;

/** Creates the GETLK and SETLK handlers. Neither waits for a conflicting lock; the FUSE layer retries SETLKW. */
export const lockOperations = (ctx: ThreadContext): LockOperations => {
	const {guard, resolver, handles, held, reopener, connections, root} = ctx;

	/**
	 * Locks or unlocks through a handle. If the handle has lost a lock, this fails with EBADFD. An unlock fails that way
	 * too, but makes the handle usable again.
	 * @param change Makes the system call. Returns its result and whether the handle still holds a lock.
	 */
	const changeLock = (
		fh: number,
		generation: number,
		{uid}: Caller,
		{type, request, undoes, pid}: LockRequest,
		change: (fd: number) => readonly [result: 0 | 1 | Errno, locked: boolean],
	): 0 | 1 | Errno => {
		// During a change of the server set, another node may still hold the lock: it may be partitioned, or may not have
		// reclaimed the lock on the new servers yet.
		const endMs = performance.now() + guard.waitMs;
		const remainingMs = (): number => Math.max(0, endMs - performance.now());
		if (type !== F.UNLCK && !(guard.awaitSwitch() && root.awaitLocks(generation, remainingMs())))
			return root.generation === generation ? EAGAIN : ESTALE;
		return reopener.withHandleUnchecked(fh, generation, handle =>
			held.exclusively(fh, () => {
				// The handle has moved to another generation meanwhile: a lock on this descriptor would protect nothing.
				const bound = reopener.getDescriptor(fh, generation) ?? ESTALE;
				if (isErrno(bound)) return bound;
				if (undoes === true && held.lockedBy(fh) !== request) return 0;
				const isLost = held.isLost(fh);
				if (isLost && type !== F.UNLCK) return EBADFD;
				// Read the epoch before locking, so that a brick restart in between is detected.
				const epoch = type === F.UNLCK ? 0 : connections.poll(generation);
				if (isErrno(epoch)) return epoch;
				const relatedBefore = reopener.relatedHandles(handle);
				const [result, locked] = change(handle.fd);
				const relatedAfter = locked ? reopener.relatedHandles(handle) : [];
				for (const each of relatedBefore) if (!relatedAfter.includes(each)) held.markReleased(each);
				if (isErrno(result)) return mapReconnectError(result);
				if (type !== F.UNLCK) {
					held.setLockedBy(fh, request);
					held.setLocker(fh, pid, uid);
				}
				if (!isLost) for (const each of relatedAfter) held.markAcquired(each, epoch);
				if (locked && held.startMonitoring()) root.wake();
				return isLost ? EBADFD : result;
			}),
		);
	};

	const setFlock = (caller: Caller, lock: LockRequest): 0 | 1 | Errno => {
		const {fh} = lock;
		const operation = FLOCK_OPERATIONS.get(lock.type) ?? LOCK.UN;
		// A repeated request only confirms the lock. It must not wait for a grace period, or fail and release the lock.
		if (handles.peek(fh)?.flock === operation) {
			ctx.onLockConfirmation?.();
			return guard.read(generation => {
				const confirmed = reopener.confirmLocks(fh, generation);
				if (confirmed === 0) held.setLockedBy(fh, lock.request);
				return confirmed || 1;
			});
		}
		return guard.read(generation =>
			changeLock(fh, generation, caller, lock, fd => {
				const before = held.getFlock(fh);
				const result = flock(fd, operation | LOCK.NB);
				if (result === 0) held.setFlock(fh, operation === LOCK.UN ? 0 : operation);
				// flock(2) drops the shared lock when an upgrade fails. Otherwise two processes that both upgrade would
				// deadlock.
				else if (result === EAGAIN && held.getFlock(fh) === LOCK.SH && flock(fd, LOCK.UN) === 0)
					held.setFlock(fh, 0);
				else if (before !== 0 && operation !== LOCK.UN && wasRolledBack(result)) held.markLost(fh);
				const replaces = result === 0 && before !== 0 && operation !== LOCK.UN;
				return [replaces ? 1 : result, held.getFlock(fh) !== 0];
			}),
		);
	};

	/**
	 * Opens a descriptor for an owner's locks, since each owner needs its own open file description. GlusterFS cannot
	 * reopen an unlinked file, so that case uses dup(2) of the client's descriptor. Processes that share that descriptor
	 * then count as one owner.
	 */
	const openOwnerDescriptor = (nodeid: number, via: number, generation: number): number => {
		const fd = resolver.open(nodeid, generation, O.RDWR);
		return fd === ESTALE ? reopener.withHandle(via, generation, handle => dup(handle.fd)) : fd;
	};

	/** Creates and pins the handle for an owner's locks. */
	const openLock = (nodeid: number, {owner, fh: via}: LockRequest, generation: number): Handle | Errno => {
		const fd = openOwnerDescriptor(nodeid, via, generation);
		if (isErrno(fd)) return fd;
		const handle = handles.openLock(
			{kind: 'lock', nodeid, fd, generation, flags: O.RDWR, owner},
			// Releasing the file handle must also close this one, even if it never got a lock.
			encodeLocks({via, ranges: []}),
		);
		if (handle?.fd !== fd) {
			close(fd);
			return handle ?? ENOLCK;
		}
		if (reopener.getDescriptor(via, generation) !== EBADF) return handle;
		// The client was killed while this thread opened the file, and its RELEASE missed the new handle.
		handles.close(handle.fh);
		return reopener.unpinAfter(handle, () => EBADF);
	};

	const setPosixLock = (caller: Caller, nodeid: number, lock: LockRequest): 0 | 1 | Errno =>
		guard.read(generation => {
			let owned = handles.pinLockHandle(nodeid, lock.owner);
			if (owned === undefined) {
				if (lock.type === F.UNLCK) return 0;
				const opened = openLock(nodeid, lock, generation);
				if (isErrno(opened)) return opened;
				owned = opened;
			}
			const lockHandle = owned;
			const {fh} = lockHandle;
			return reopener.unpinAfter(owned, () =>
				changeLock(fh, generation, caller, lock, fd => {
					const {ranges} = decodeLocks(handles.getPayload(fh));
					const result = ofdSetLock(fd, lock.type, lock.start, lock.end);
					// POSIX allows EACCES and EAGAIN; Linux gives EAGAIN.
					if (result < 0) {
						const isLost =
							lock.type !== F.UNLCK && ranges.some(range => overlaps(range, lock)) && wasRolledBack(result);
						if (isLost) reopener.markLost(lockHandle);
						return [result === EACCES ? EAGAIN : result, ranges.length > 0];
					}
					// An unrecorded lock would be lost at the next switch, so unlock if there is no space to record it.
					const after = applyLock(ranges, lock);
					if (handles.setPayload(fh, encodeLocks({via: lock.fh, ranges: after})))
						return [ranges.some(range => overlaps(range, lock)) ? 1 : result, after.length > 0];
					ofdSetLock(fd, F.UNLCK, lock.start, lock.end);
					return [ENOLCK, ranges.length > 0];
				}),
			);
		});

	/**
	 * Finds the PID that holds a conflicting lock, which the backing filesystem cannot report because it sees only
	 * hekafsd's descriptors. Returns 0 if the holder is on another node.
	 */
	const findHolderPid = (nodeid: number, wanted: ByteLock): number => {
		let pid = 0;
		for (const handle of handles.pinAll(nodeid, 'lock'))
			reopener.unpinAfter(handle, () => {
				const {ranges} = decodeLocks(handles.getPayload(handle.fh));
				pid ||= ranges.find(range => conflicts(range, wanted))?.pid ?? 0;
			});
		return pid;
	};

	return {
		getlk: (_caller, nodeid, lock) =>
			guard.read(generation => {
				// Test through the owner's own descriptor: its own locks must not conflict.
				const handle = handles.pinLockHandle(nodeid, lock.owner) ?? handles.pin(lock.fh);
				if (handle === undefined) return EBADF;
				return reopener.unpinAfter(handle, () =>
					reopener.withHandle(handle.fh, generation, ({fd}): LockRequest | Errno => {
						const found = ofdGetLock(fd, lock.type, lock.start, lock.end);
						if (isErrno(found)) return found;
						const pid = found.pid > 0 || found.type === F.UNLCK ? found.pid : findHolderPid(nodeid, found);
						return {...lock, ...found, pid: Math.max(0, pid)};
					}),
				);
			}),

		setlk: (caller, nodeid, lock) =>
			lock.flock ? setFlock(caller, lock) : setPosixLock(caller, nodeid, lock),
	};
};
