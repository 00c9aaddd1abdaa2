/**
 * Reports each change to this node's caches (ADR-0040, ADR-0071), the journal and the mirror before the client gets
 * its reply.
 */
import {type ChangedRing, type NameReport} from '../../mirror/dirty-queue.ts';
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {type FileState, type Operation} from '../../journal/format.ts';
import {isOfLocks} from '../../journal/log.ts';
import {ERRNO} from '../../posix/errno.ts';
import {O} from '../../posix/files.ts';
import {F} from '../../posix/locks.ts';
import {RENAME} from '../../posix/names.ts';
import {type Freshness} from '../caches/freshness.ts';
import {type Recorder} from '../recorder.ts';

/** The consumers of change events, and the state that reporting depends on. */
export interface Listeners {
	readonly freshness: Pick<Freshness, 'invalidateAfterLock' | 'nameMade'>;
	/** Called after `invalidateAfterLock` for each name that was created exclusively. */
	readonly nameTaken: (parent: number, name: Buffer) => void;
	readonly recorder: Pick<Recorder, 'pathOf' | 'record' | 'wrote' | 'closed' | 'bringToServers'>;
	readonly copy: Pick<ChangedRing, 'noteName' | 'noteFile'>;
	/** Inode number on the servers. */
	readonly inoOf: (nodeid: number) => bigint;
	/**
	 * Attributes of the file that `unlink` or `rmdir` has just removed. Null if there was none or it has another link.
	 */
	readonly stateRemoved: () => FileState | null;
	/** Whether a server may be down or in need of healing. */
	readonly isUnhealed: () => boolean;
	/** Whether the file that was just opened has been unchanged for a while. */
	readonly hasRested: (nodeid: number) => boolean;
}

/** Stage that reports each change to the listeners. An O_TMPFILE file is reported when it is linked. */
export const withChanges = (ops: FilesystemOps, listeners: Listeners): FilesystemOps => {
	const changes = new ChangeNotifier(listeners);
	return {...ops, ...names(ops, changes), ...contents(ops, changes), ...attributes(ops, changes)};
};

const names = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	lookup: (...request) => changes.answered(ops.lookup(...request)),
	mkdir: (caller, parent, name, ...rest) =>
		changes.made(caller, 'mkdir', [parent, name], true, () => ops.mkdir(caller, parent, name, ...rest)),
	symlink: (caller, parent, name, target) =>
		changes.made(caller, 'symlink', [parent, name], true, () => ops.symlink(caller, parent, name, target)),
	mknod: (caller, parent, name, ...rest) =>
		changes.made(caller, 'mknod', [parent, name], true, () => ops.mknod(caller, parent, name, ...rest)),
	create: (caller, parent, name, flags, ...rest) =>
		changes.made(caller, 'create', [parent, name], (flags & O.EXCL) !== 0, () =>
			ops.create(caller, parent, name, flags, ...rest),
		),
	unlink: (caller, parent, name) =>
		changes.removed(caller, 'unlink', parent, name, () => ops.unlink(caller, parent, name)),
	rmdir: (caller, parent, name) =>
		changes.removed(caller, 'rmdir', parent, name, () => ops.rmdir(caller, parent, name)),

	rename(caller, parent, name, newParent, newName, flags) {
		const paths = {path: changes.pathAt(parent, name), to: changes.pathAt(newParent, newName)};
		const result = changes.locked(ops.rename(caller, parent, name, newParent, newName, flags));
		changes.invalidateIfUnknown(result);
		changes.record(caller, (flags & RENAME.EXCHANGE) === 0 ? 'rename' : 'exchange', result, paths);
		changes.copyName(result, paths.to, {isRenamed: true, isMade: true});
		changes.copyName(result, paths.path, {isRenamed: true});
		changes.gone(result, paths);
		return result;
	},

	link(caller, nodeid, newParent, newName) {
		const paths = {path: changes.pathOf(nodeid), to: changes.pathAt(newParent, newName)};
		const result = changes.locked(ops.link(caller, nodeid, newParent, newName));
		changes.record(caller, 'link', errnoOf(result), paths);
		changes.copyName(result, paths.to, {isMade: true});
		// The file's link count has changed.
		if (paths.path !== null) changes.copyName(result, paths.path, {isMade: true});
		changes.copyLinked(result, nodeid);
		return result;
	},
});

const {EEXIST, EISDIR, ENOENT, ENOTDIR, EOPNOTSUPP, ESTALE} = ERRNO;

const contents = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	open(caller, nodeid, flags, killSuidgid) {
		const result = ops.open(caller, nodeid, flags, killSuidgid);
		const isTruncated = (flags & O.TRUNC) !== 0;
		if (isTruncated) changes.record(caller, 'truncate', errnoOf(result), {path: changes.pathOf(nodeid)});
		changes.opened(result, nodeid, isTruncated);
		return result;
	},
	write: (caller, nodeid, fh, ...rest) =>
		changes.wrote(caller, nodeid, fh, ops.write(caller, nodeid, fh, ...rest)),
	fallocate: (caller, nodeid, fh, ...rest) =>
		changes.wrote(caller, nodeid, fh, ops.fallocate(caller, nodeid, fh, ...rest)),
	copyFileRange(caller, from, to, length) {
		const result = ops.copyFileRange(caller, from, to, length);
		// The kernel falls back to read and write.
		return result === -EOPNOTSUPP ? result : changes.wrote(caller, to.nodeid, to.fh, result);
	},
	flush(caller, nodeid, fh, owner) {
		const result = ops.flush(caller, nodeid, fh, owner);
		changes.closed(nodeid, fh);
		return result;
	},
	release(caller, nodeid, fh, flockOwner) {
		changes.closed(nodeid, fh);
		ops.release(caller, nodeid, fh, flockOwner);
	},
	setlk(caller, nodeid, lock) {
		const result = ops.setlk(caller, nodeid, lock);
		return lock.type === F.UNLCK ? result : changes.locked(result);
	},
});

const attributes = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	setattr: (caller, nodeid, change) =>
		changes.attributes(caller, settingOf(change), nodeid, ops.setattr(caller, nodeid, change)),
	setxattr: (caller, nodeid, ...rest) =>
		changes.attributes(caller, 'setxattr', nodeid, ops.setxattr(caller, nodeid, ...rest)),
	removexattr: (caller, nodeid, name) =>
		changes.attributes(caller, 'removexattr', nodeid, ops.removexattr(caller, nodeid, name)),
});

/**
 * The kernel looks up a name before creating, removing or renaming it. If the servers then return one of these errors,
 * another node has made a change since, and this node's caches are stale (ADR-0071).
 */
const CONTRADICTIONS = new Set<unknown>([-ENOENT, -EEXIST, -ENOTDIR, -EISDIR, -ESTALE]);

/** Translates the results of operations into calls to the listeners. */
class ChangeNotifier {
	readonly #l: Listeners;

	constructor(listeners: Listeners) {
		this.#l = listeners;
	}

	/**
	 * The inode table stores one name per file. If that name is removed, the mirror must find the other links by inode
	 * number.
	 */
	copyLinked(result: unknown, nodeid: number): void {
		if (isDone(result)) this.#l.copy.noteFile(this.#l.inoOf(nodeid), null);
	}

	/** @param isExclusive Whether only one of several clients can create the name. */
	made<T>(
		caller: Caller,
		operation: Operation,
		[parent, name]: readonly [number, Buffer],
		isExclusive: boolean,
		make: () => T,
	): T {
		const path = this.pathAt(parent, name);
		const result = make();
		if (isExclusive) {
			this.locked(result);
			if (isDone(result)) this.#l.nameTaken(parent, name);
		} else {
			this.#l.freshness.nameMade();
			this.answered(result);
		}
		this.record(caller, operation, errnoOf(result), {path});
		this.copyName(result, path, {isMade: true});
		return result;
	}

	/**
	 * The client has acquired a lock, or done something that scripts use as one. The previous holder may have changed
	 * any file.
	 */
	locked<T>(result: T): T {
		if (isDone(result)) this.#l.freshness.invalidateAfterLock();
		return this.answered(result);
	}

	/**
	 * The journal stores the attributes of a removed file, which cannot be read later. If GlusterFS resurrects the file,
	 * the inode number identifies it, and a directory gets its mode back.
	 */
	removed(
		caller: Caller,
		operation: 'unlink' | 'rmdir',
		parent: number,
		name: Buffer,
		remove: () => number,
	): number {
		const path = this.pathAt(parent, name);
		const result = this.answered(remove());
		this.record(caller, operation, result, {path, before: this.#l.stateRemoved()});
		this.copyName(result, path);
		this.gone(result, {path, to: null});
		return result;
	}

	pathAt(nodeid: number, name: Buffer): Buffer | null {
		return this.#l.recorder.pathOf({nodeid, name});
	}

	/** The client's next lookup must be consistent with the error that the servers have just returned. */
	answered<T>(result: T): T {
		if (CONTRADICTIONS.has(result)) this.#l.freshness.invalidateAfterLock();
		return result;
	}

	/** After EIO the change may have happened, so cached dentries may be wrong. */
	invalidateIfUnknown(result: number): void {
		if (result === -ERRNO.EIO) this.#l.freshness.invalidateAfterLock();
	}

	/** A failed operation may have had a partial effect, which the mirror's next full scan picks up. */
	copyName(result: unknown, path: Buffer | null, change?: NameReport): void {
		if (isDone(result)) this.#l.copy.noteName(path, change);
	}

	/**
	 * Call after removing a name. Lock files are exempt because their resurrection is not repaired
	 * (src/journal/rename-tracking.ts).
	 */
	gone(result: number, paths: {readonly path: Buffer | null; readonly to: Buffer | null}): void {
		if (result >= 0 && this.#l.isUnhealed() && !isOfLocks(paths)) this.#l.recorder.bringToServers();
	}

	/** Successful writes are counted and recorded when the file is closed, failed ones at once. */
	wrote(caller: Caller, nodeid: number, fh: number, result: number): number {
		if (result >= 0) this.#l.recorder.wrote(caller, nodeid, fh, result);
		else this.record(caller, 'write', result, {path: this.pathOf(nodeid)});
		this.copyFile(result, nodeid);
		return result;
	}

	closed(nodeid: number, fh: number): void {
		this.#l.recorder.closed(nodeid, fh);
	}

	attributes<T>(caller: Caller, operation: Operation, nodeid: number, result: T): T {
		this.record(caller, operation, errnoOf(result), {path: this.pathOf(nodeid)});
		this.copyFile(result, nodeid);
		return result;
	}

	record(...record: Parameters<Recorder['record']>): void {
		this.#l.recorder.record(...record);
	}

	/**
	 * The mirror must have what this client is about to read, and may not have caught up with a recent remote change
	 * (P5).
	 */
	opened(result: unknown, nodeid: number, isTruncated: boolean): void {
		if (isTruncated || !this.#l.hasRested(nodeid)) this.copyFile(result, nodeid);
	}

	copyFile(result: unknown, nodeid: number): void {
		if (isDone(result)) this.#l.copy.noteFile(this.#l.inoOf(nodeid), this.pathOf(nodeid));
	}

	pathOf(nodeid: number): Buffer | null {
		return this.#l.recorder.pathOf({nodeid});
	}
}

const isDone = (result: unknown): boolean => typeof result !== 'number' || result >= 0;

/** Returns the negative errno, or 0 on success. */
const errnoOf = (result: unknown): number => (typeof result === 'number' && result < 0 ? result : 0);

/** Chooses the journal operation for a SETATTR. If it sets several attributes, the first match wins. */
const settingOf = ({size, uid, gid, mode, atime, mtime}: SetAttr): Operation => {
	if (size !== undefined) return 'truncate';
	if (uid !== undefined || gid !== undefined) return 'chown';
	if (mode !== undefined) return 'chmod';
	// chown(-1, -1) sets nothing.
	return atime === undefined && mtime === undefined ? 'chown' : 'utimes';
};
