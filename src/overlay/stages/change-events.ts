/**
 * Reports each change to this node's caches (ADR-0017), the journal and the mirror before the client gets
 * its reply.
 */
import {type DirtyQueue, type NameReport} from '../../mirror/dirty-queue.ts';
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {type FileState, type Operation} from '../../journal/format.ts';
import {isScriptLockRecord} from '../../journal/log.ts';
import {Errno, isErrno} from '../../posix/errno.ts';
import {O} from '../../posix/files.ts';
import {F} from '../../posix/locks.ts';
import {RENAME} from '../../posix/names.ts';
import {type Freshness} from '../caches/freshness.ts';
import {type JournalRecorder} from '../recorder.ts';

/** The consumers of change events, and the state that reporting depends on. */
export interface ChangeListeners {
	readonly freshness: Pick<Freshness, 'invalidateAfterLock' | 'nameMade'>;
	/** Called after `invalidateAfterLock` for each name that was created exclusively. */
	readonly onExclusiveCreate: (parent: number, name: Buffer) => void;
	readonly recorder: Pick<JournalRecorder, 'pathOf' | 'record' | 'countWrite' | 'recordWrites' | 'flush'>;
	readonly dirtyQueue: Pick<DirtyQueue, 'noteName' | 'noteFile'>;
	/** Inode number on the servers. */
	readonly inoOf: (nodeid: number) => bigint;
	/**
	 * Attributes of the file that `unlink` or `rmdir` has just removed. Null if there was none or it has another link.
	 */
	readonly getRemovedState: () => FileState | null;
	/** Whether a server may be down or in need of healing. */
	readonly isUnhealed: () => boolean;
	/** Whether the file that was just opened has been unchanged for a while. */
	readonly isStable: (nodeid: number) => boolean;
}

/** Stage that reports each change to the listeners. An O_TMPFILE file is reported when it is linked. */
export const withChangeEvents = (ops: FilesystemOps, listeners: ChangeListeners): FilesystemOps => {
	const changes = new ChangeNotifier(listeners);
	return {...ops, ...nameEvents(ops, changes), ...contentEvents(ops, changes), ...attributes(ops, changes)};
};

const nameEvents = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	lookup: (...request) => changes.invalidateIfStale(ops.lookup(...request)),
	mkdir: (caller, parent, name, ...rest) =>
		changes.reportCreate(caller, 'mkdir', [parent, name], true, () =>
			ops.mkdir(caller, parent, name, ...rest),
		),
	symlink: (caller, parent, name, target) =>
		changes.reportCreate(caller, 'symlink', [parent, name], true, () =>
			ops.symlink(caller, parent, name, target),
		),
	mknod: (caller, parent, name, ...rest) =>
		changes.reportCreate(caller, 'mknod', [parent, name], true, () =>
			ops.mknod(caller, parent, name, ...rest),
		),
	create: (caller, parent, name, flags, ...rest) =>
		changes.reportCreate(caller, 'create', [parent, name], (flags & O.EXCL) !== 0, () =>
			ops.create(caller, parent, name, flags, ...rest),
		),
	unlink: (caller, parent, name) =>
		changes.reportRemove(caller, 'unlink', parent, name, () => ops.unlink(caller, parent, name)),
	rmdir: (caller, parent, name) =>
		changes.reportRemove(caller, 'rmdir', parent, name, () => ops.rmdir(caller, parent, name)),

	rename(caller, parent, name, newParent, newName, flags) {
		const paths = {path: changes.pathAt(parent, name), to: changes.pathAt(newParent, newName)};
		const result = changes.invalidateOnLock(ops.rename(caller, parent, name, newParent, newName, flags));
		changes.invalidateIfUnknown(result);
		changes.record(caller, (flags & RENAME.EXCHANGE) === 0 ? 'rename' : 'exchange', result, paths);
		changes.markNameDirty(result, paths.to, {isRenamed: true, isMade: true});
		changes.markNameDirty(result, paths.path, {isRenamed: true});
		changes.flushJournalIfUnhealed(result, paths);
		return result;
	},

	link(caller, nodeid, newParent, newName) {
		const paths = {path: changes.pathOf(nodeid), to: changes.pathAt(newParent, newName)};
		const result = changes.invalidateOnLock(ops.link(caller, nodeid, newParent, newName));
		changes.record(caller, 'link', toErrno(result), paths);
		changes.markNameDirty(result, paths.to, {isMade: true});
		// The file's link count has changed.
		if (paths.path !== null) changes.markNameDirty(result, paths.path, {isMade: true});
		changes.markLinksDirty(result, nodeid);
		return result;
	},
});

const {EEXIST, EISDIR, ENOENT, ENOTDIR, EOPNOTSUPP, ESTALE} = Errno;

const contentEvents = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	open(caller, nodeid, flags, killSuidgid) {
		const result = ops.open(caller, nodeid, flags, killSuidgid);
		const isTruncated = (flags & O.TRUNC) !== 0;
		if (isTruncated) changes.record(caller, 'truncate', toErrno(result), {path: changes.pathOf(nodeid)});
		changes.reportOpen(result, nodeid, isTruncated);
		return result;
	},
	write: (caller, nodeid, fh, ...rest) =>
		changes.reportWrite(caller, nodeid, fh, ops.write(caller, nodeid, fh, ...rest)),
	fallocate: (caller, nodeid, fh, ...rest) =>
		changes.reportWrite(caller, nodeid, fh, ops.fallocate(caller, nodeid, fh, ...rest)),
	copyFileRange(caller, from, to, length) {
		const result = ops.copyFileRange(caller, from, to, length);
		// The kernel falls back to read and write.
		return result === EOPNOTSUPP ? result : changes.reportWrite(caller, to.nodeid, to.fh, result);
	},
	flush(caller, nodeid, fh, owner) {
		const result = ops.flush(caller, nodeid, fh, owner);
		changes.reportClose(nodeid, fh);
		return result;
	},
	release(caller, nodeid, fh, flockOwner) {
		changes.reportClose(nodeid, fh);
		ops.release(caller, nodeid, fh, flockOwner);
	},
	setlk(caller, nodeid, lock) {
		const result = ops.setlk(caller, nodeid, lock);
		return lock.type === F.UNLCK ? result : changes.invalidateOnLock(result);
	},
});

const attributes = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	setattr: (caller, nodeid, change) =>
		changes.reportAttributes(caller, classifySetattr(change), nodeid, ops.setattr(caller, nodeid, change)),
	setxattr: (caller, nodeid, ...rest) =>
		changes.reportAttributes(caller, 'setxattr', nodeid, ops.setxattr(caller, nodeid, ...rest)),
	removexattr: (caller, nodeid, name) =>
		changes.reportAttributes(caller, 'removexattr', nodeid, ops.removexattr(caller, nodeid, name)),
});

/**
 * The kernel looks up a name before creating, removing or renaming it. If the servers then return one of these errors,
 * another node has made a change since, and this node's caches are stale (ADR-0017).
 */
const STALE_CACHE_ERRORS = new Set<unknown>([ENOENT, EEXIST, ENOTDIR, EISDIR, ESTALE]);

/** Translates the results of operations into calls to the listeners. */
class ChangeNotifier {
	readonly #listeners: ChangeListeners;

	constructor(listeners: ChangeListeners) {
		this.#listeners = listeners;
	}

	/**
	 * The inode table stores one name per file. If that name is removed, the mirror must find the other links by inode
	 * number.
	 */
	markLinksDirty(result: unknown, nodeid: number): void {
		if (isSuccess(result)) this.#listeners.dirtyQueue.noteFile(this.#listeners.inoOf(nodeid), null);
	}

	/** @param isExclusive Whether only one of several clients can create the name. */
	reportCreate<T>(
		caller: Caller,
		operation: Operation,
		[parent, name]: readonly [number, Buffer],
		isExclusive: boolean,
		create: () => T,
	): T {
		const path = this.pathAt(parent, name);
		const result = create();
		if (isExclusive) {
			this.invalidateOnLock(result);
			if (isSuccess(result)) this.#listeners.onExclusiveCreate(parent, name);
		} else {
			this.#listeners.freshness.nameMade();
			this.invalidateIfStale(result);
		}
		this.record(caller, operation, toErrno(result), {path});
		this.markNameDirty(result, path, {isMade: true});
		return result;
	}

	/**
	 * The client has acquired a lock, or done something that scripts use as one. The previous holder may have changed
	 * any file.
	 */
	invalidateOnLock<T>(result: T): T {
		if (isSuccess(result)) this.#listeners.freshness.invalidateAfterLock();
		return this.invalidateIfStale(result);
	}

	/**
	 * The journal stores the attributes of a removed file, which cannot be read later. If GlusterFS resurrects the file,
	 * the inode number identifies it, and a directory gets its mode back.
	 */
	reportRemove(
		caller: Caller,
		operation: 'unlink' | 'rmdir',
		parent: number,
		name: Buffer,
		remove: () => 0 | Errno,
	): 0 | Errno {
		const path = this.pathAt(parent, name);
		const result = this.invalidateIfStale(remove());
		this.record(caller, operation, result, {path, before: this.#listeners.getRemovedState()});
		this.markNameDirty(result, path);
		this.flushJournalIfUnhealed(result, {path, to: null});
		return result;
	}

	pathAt(nodeid: number, name: Buffer): Buffer | null {
		return this.#listeners.recorder.pathOf({nodeid, name});
	}

	/** The client's next lookup must be consistent with the error that the servers have just returned. */
	invalidateIfStale<T>(result: T): T {
		if (STALE_CACHE_ERRORS.has(result)) this.#listeners.freshness.invalidateAfterLock();
		return result;
	}

	/** After EIO the change may have happened, so cached dentries may be wrong. */
	invalidateIfUnknown(result: number): void {
		if (result === Errno.EIO) this.#listeners.freshness.invalidateAfterLock();
	}

	/** A failed operation may have had a partial effect, which the mirror's next full scan picks up. */
	markNameDirty(result: unknown, path: Buffer | null, change?: NameReport): void {
		if (isSuccess(result)) this.#listeners.dirtyQueue.noteName(path, change);
	}

	/**
	 * Call after removing a name. Lock files are exempt because their resurrection is not repaired
	 * (src/journal/rename-tracking.ts).
	 */
	flushJournalIfUnhealed(
		result: number,
		paths: {readonly path: Buffer | null; readonly to: Buffer | null},
	): void {
		if (result >= 0 && this.#listeners.isUnhealed() && !isScriptLockRecord(paths))
			this.#listeners.recorder.flush();
	}

	/** Successful writes are counted and recorded when the file is closed, failed ones at once. */
	reportWrite<T extends number>(caller: Caller, nodeid: number, fh: number, result: T): T {
		if (result >= 0) this.#listeners.recorder.countWrite(caller, nodeid, fh, result);
		else this.record(caller, 'write', result, {path: this.pathOf(nodeid)});
		this.markFileDirty(result, nodeid);
		return result;
	}

	reportClose(nodeid: number, fh: number): void {
		this.#listeners.recorder.recordWrites(nodeid, fh);
	}

	reportAttributes<T>(caller: Caller, operation: Operation, nodeid: number, result: T): T {
		this.record(caller, operation, toErrno(result), {path: this.pathOf(nodeid)});
		this.markFileDirty(result, nodeid);
		return result;
	}

	record(...record: Parameters<JournalRecorder['record']>): void {
		this.#listeners.recorder.record(...record);
	}

	/**
	 * The mirror must have what this client is about to read, and may not have caught up with a recent remote change
	 * (invariant P5).
	 */
	reportOpen(result: unknown, nodeid: number, isTruncated: boolean): void {
		if (isTruncated || !this.#listeners.isStable(nodeid)) this.markFileDirty(result, nodeid);
	}

	markFileDirty(result: unknown, nodeid: number): void {
		if (isSuccess(result))
			this.#listeners.dirtyQueue.noteFile(this.#listeners.inoOf(nodeid), this.pathOf(nodeid));
	}

	pathOf(nodeid: number): Buffer | null {
		return this.#listeners.recorder.pathOf({nodeid});
	}
}

const isSuccess = (result: unknown): boolean => !isErrno(result);

/** Returns the negative errno, or 0 on success. */
const toErrno = (result: unknown): 0 | Errno => (isErrno(result) ? result : 0);

/** Chooses the journal operation for a SETATTR. If it sets several attributes, the first match wins. */
const classifySetattr = ({size, uid, gid, mode, atime, mtime}: SetAttr): Operation => {
	if (size !== undefined) return 'truncate';
	if (uid !== undefined || gid !== undefined) return 'chown';
	if (mode !== undefined) return 'chmod';
	// chown(-1, -1) sets nothing.
	return atime === undefined && mtime === undefined ? 'chown' : 'utimes';
};
