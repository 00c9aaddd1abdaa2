/** Reports each change to the journal and the mirror before the client gets its reply. */
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {type FileState, type Operation} from '../../store/journal/format.ts';
import {isScriptLockRecord} from '../../store/journal/log.ts';
import {type DirtyQueue, type NameReport} from '../../store/mirror/dirty-queue.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {RENAME} from '../../system/posix/names.ts';
import {type ChangeTarget, type JournalRecorder} from '../recorder.ts';

/** The consumers of change events, and the state that reporting depends on. */
export interface ChangeListeners {
	readonly recorder: Pick<JournalRecorder, 'pathOf' | 'record' | 'countWrite' | 'recordWrites' | 'flush'>;
	readonly dirtyQueue: Pick<DirtyQueue, 'noteName' | 'noteFile'>;
	/** Inode number on the servers. */
	readonly inoOf: (nodeid: number) => bigint;
	/** What the last removal, rename or close did to its file; see `ThreadContext`. */
	readonly effects: {
		removed: FileState | null;
		closed: FileState | null;
		moved: FileState | null;
		unlinkedIno: bigint;
		replacedIno: bigint;
	};
	/** Whether a server may be down or in need of healing. */
	readonly isUnhealed: () => boolean;
	/** Whether a link waits for its record, which distinguishes it from a resurrected name (GLUSTER.md G20). */
	readonly flushesLinks: boolean;
}

/** Stage that reports each change to the listeners. An O_TMPFILE file is reported when it is linked. */
export const withChangeEvents = (ops: FilesystemOps, listeners: ChangeListeners): FilesystemOps => {
	const changes = new ChangeNotifier(listeners);
	return {...ops, ...nameEvents(ops, changes), ...fileEvents(ops, changes)};
};

const nameEvents = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	mkdir: (caller, parent, name, ...rest) =>
		changes.reportCreate(caller, 'mkdir', [parent, name], () => ops.mkdir(caller, parent, name, ...rest)),
	symlink: (caller, parent, name, target) =>
		changes.reportCreate(caller, 'symlink', [parent, name], () => ops.symlink(caller, parent, name, target)),
	mknod: (caller, parent, name, ...rest) =>
		changes.reportCreate(caller, 'mknod', [parent, name], () => ops.mknod(caller, parent, name, ...rest)),
	create: (caller, parent, name, ...rest) =>
		changes.reportCreate(caller, 'create', [parent, name], () => ops.create(caller, parent, name, ...rest)),
	unlink: (caller, parent, name) =>
		changes.reportRemove(caller, 'unlink', [parent, name], () => ops.unlink(caller, parent, name)),
	rmdir: (caller, parent, name) =>
		changes.reportRemove(caller, 'rmdir', [parent, name], () => ops.rmdir(caller, parent, name)),
	rename: (caller, parent, name, newParent, newName, flags) =>
		changes.reportRename(
			caller,
			(flags & RENAME.EXCHANGE) === 0 ? 'rename' : 'exchange',
			[parent, name],
			[newParent, newName],
			() => ops.rename(caller, parent, name, newParent, newName, flags),
		),
	link: (caller, nodeid, newParent, newName) =>
		changes.reportLink(caller, nodeid, [newParent, newName], () =>
			ops.link(caller, nodeid, newParent, newName),
		),
});

const fileEvents = (ops: FilesystemOps, changes: ChangeNotifier): Partial<FilesystemOps> => ({
	open(caller, nodeid, flags, killSuidgid) {
		const result = ops.open(caller, nodeid, flags, killSuidgid);
		return (flags & O.TRUNC) === 0 ? result : changes.reportFile(caller, 'truncate', nodeid, result);
	},
	write: (caller, nodeid, fh, ...rest) =>
		changes.reportWrite(caller, nodeid, fh, ops.write(caller, nodeid, fh, ...rest)),
	fallocate: (caller, nodeid, fh, ...rest) =>
		changes.reportWrite(caller, nodeid, fh, ops.fallocate(caller, nodeid, fh, ...rest)),
	copyFileRange(caller, from, to, length) {
		const result = ops.copyFileRange(caller, from, to, length);
		// The kernel falls back to read and write.
		return result === Errno.EOPNOTSUPP ? result : changes.reportWrite(caller, to.nodeid, to.fh, result);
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
	setattr: (caller, nodeid, change) =>
		changes.reportFile(caller, classifySetattr(change), nodeid, ops.setattr(caller, nodeid, change)),
	setxattr: (caller, nodeid, ...rest) =>
		changes.reportFile(caller, 'setxattr', nodeid, ops.setxattr(caller, nodeid, ...rest)),
	removexattr: (caller, nodeid, name) =>
		changes.reportFile(caller, 'removexattr', nodeid, ops.removexattr(caller, nodeid, name)),
});

/** A directory's node ID and a name in it. */
type EntryKey = readonly [parent: number, name: Buffer];

/** A name as the journal and the mirror identify it. */
interface ResolvedName {
	readonly path: Buffer | null;
	readonly directory: bigint;
}

/**
 * Translates the results of operations into calls to the listeners. Each method returns the operation's result. A
 * request that failed is queued for the mirror too, because it may have had an effect, unless the gate refused it.
 */
class ChangeNotifier {
	readonly #listeners: ChangeListeners;

	constructor(listeners: ChangeListeners) {
		this.#listeners = listeners;
	}

	reportCreate<T>(caller: Caller, operation: Operation, entry: EntryKey, create: () => T): T {
		const name = this.#resolve(entry);
		const result = create();
		this.#record(caller, operation, result, name);
		this.#noteName(result, name, {seen: 'present'});
		return result;
	}

	/**
	 * The journal stores the attributes of a removed file, which cannot be read later. If GlusterFS resurrects the file,
	 * the inode number identifies it, and a directory gets its mode back.
	 */
	reportRemove(caller: Caller, operation: Operation, entry: EntryKey, remove: () => 0 | Errno): 0 | Errno {
		const name = this.#resolve(entry);
		const {result, file} = this.#unlinking(remove);
		this.#record(caller, operation, result, {...name, file, before: this.#listeners.effects.removed});
		this.#noteName(result, name, {seen: 'absent'});
		this.#flushJournalIfUnhealed(result, {path: name.path, to: null});
		return result;
	}

	reportRename(
		caller: Caller,
		operation: Operation,
		from: EntryKey,
		to: EntryKey,
		rename: () => 0 | Errno,
	): 0 | Errno {
		const [source, target] = [this.#resolve(from), this.#resolve(to)];
		const {result, file} = this.#unlinking(rename);
		const {moved: before, replacedIno} = this.#listeners.effects;
		const replaced = operation === 'rename' ? replacedIno : 0n;
		const paths = {...source, to: target.path, toDirectory: target.directory, file, replaced, before};
		this.#record(caller, operation, result, paths);
		this.#noteName(result, target, {isRenamed: true, seen: 'present'});
		this.#noteName(result, source, {isRenamed: true, seen: operation === 'rename' ? 'absent' : 'present'});
		this.#flushJournalIfUnhealed(result, paths);
		return result;
	}

	reportLink<T>(caller: Caller, nodeid: number, to: EntryKey, link: () => T): T {
		const [source, target] = [this.#identify(nodeid), this.#resolve(to)];
		const result = link();
		this.#record(caller, 'link', result, {...source, to: target.path, toDirectory: target.directory});
		// The link count has changed under the file's other names too.
		if (result !== Errno.EROFS) this.#listeners.dirtyQueue.noteFile(source.file, null);
		this.#noteName(result, target, {seen: 'present'});
		if (!isErrno(result) && this.#listeners.flushesLinks) this.#listeners.recorder.flush();
		return result;
	}

	/** Successful writes are counted and recorded when the file is closed, failed ones at once. */
	reportWrite<T extends number>(caller: Caller, nodeid: number, fh: number, result: T): T {
		if (result < 0) return this.reportFile(caller, 'write', nodeid, result);
		this.#listeners.recorder.countWrite(caller, nodeid, fh, result);
		this.#noteFile(result, this.#identify(nodeid));
		return result;
	}

	reportClose(nodeid: number, fh: number): void {
		this.#listeners.recorder.recordWrites(nodeid, fh, this.#listeners.effects.closed);
	}

	reportFile<T>(caller: Caller, operation: Operation, nodeid: number, result: T): T {
		const target = this.#identify(nodeid);
		this.#record(caller, operation, result, target);
		this.#noteFile(result, target);
		return result;
	}

	/** Runs an operation that may remove one of a file's links. `file` is that file if it has other links. */
	#unlinking(run: () => 0 | Errno): {readonly result: 0 | Errno; readonly file: bigint} {
		const {effects, dirtyQueue} = this.#listeners;
		effects.unlinkedIno = 0n;
		effects.replacedIno = 0n;
		effects.moved = null;
		const result = run();
		const file = effects.unlinkedIno;
		if (file !== 0n) dirtyQueue.noteFile(file, null);
		return {result, file};
	}

	#resolve([nodeid, name]: EntryKey): ResolvedName {
		return {path: this.#listeners.recorder.pathOf({nodeid, name}), directory: this.#listeners.inoOf(nodeid)};
	}

	#identify(nodeid: number): {readonly path: Buffer | null; readonly file: bigint} {
		return {path: this.#listeners.recorder.pathOf({nodeid}), file: this.#listeners.inoOf(nodeid)};
	}

	#record(caller: Caller, operation: Operation, result: unknown, target: ChangeTarget): void {
		this.#listeners.recorder.record(caller, operation, isErrno(result) ? result : 0, target);
	}

	#noteName(result: unknown, {path, directory}: ResolvedName, {isRenamed = false, seen}: NameReport): void {
		if (isErrno(result) && (result === Errno.EROFS || path === null)) return;
		this.#listeners.dirtyQueue.noteName(path, {
			isRenamed,
			directory,
			seen: isErrno(result) ? undefined : seen,
		});
	}

	#noteFile(result: unknown, {path, file}: {readonly path: Buffer | null; readonly file: bigint}): void {
		if (result !== Errno.EROFS) this.#listeners.dirtyQueue.noteFile(file, path, !isErrno(result));
	}

	/**
	 * Call after removing a name. Lock files are exempt because their resurrection is not repaired
	 * (src/store/journal/rename-tracking.ts).
	 */
	#flushJournalIfUnhealed(
		result: number,
		paths: {readonly path: Buffer | null; readonly to: Buffer | null},
	): void {
		if (result >= 0 && this.#listeners.isUnhealed() && !isScriptLockRecord(paths))
			this.#listeners.recorder.flush();
	}
}

/** Chooses the journal operation for a SETATTR. If it sets several attributes, the first match wins. */
const classifySetattr = ({size, uid, gid, mode, atime, mtime}: SetAttr): Operation => {
	if (size !== undefined) return 'truncate';
	if (uid !== undefined || gid !== undefined) return 'chown';
	if (mode !== undefined) return 'chmod';
	// chown(-1, -1) sets nothing.
	return atime === undefined && mtime === undefined ? 'chown' : 'utimes';
};
