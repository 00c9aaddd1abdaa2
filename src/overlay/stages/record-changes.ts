/**
 * Reports each change before the client gets its reply: its path to the mirror, the request to the journal, and its
 * result to the history (ADR-0091).
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type Entry, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {type GateReader} from '../../membership/gate.ts';
import {type HistoryChange, type RecordedChanges} from '../../store/history/events.ts';
import {type Operation} from '../../store/journal/format.ts';
import {isScriptLockRecord} from '../../store/journal/log.ts';
import {mayHaveTakenEffect} from '../../store/journal/rename-tracking.ts';
import {type NameReport} from '../../store/mirror/dirty-queue.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {RENAME} from '../../system/posix/names.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ThreadContext} from '../context.ts';
import {type ChangeTarget, type JournalRecorder, toInode} from '../recorder.ts';
import {type DirtyHandles} from '../tables/dirty-handles.ts';
import {type InodeLocation} from '../tables/inode-table.ts';
import {ChangeDescriber} from './change-describer.ts';

/** Dependencies of `withRecording`. */
export interface RecordingParts {
	readonly ctx: ThreadContext;
	readonly gate: Pick<GateReader, 'isHealed'>;
	readonly recorder: Pick<JournalRecorder, 'pathOf' | 'record' | 'countWrite' | 'recordWrites' | 'getAuthor'>;
	readonly dirty: DirtyHandles;
	/** Like `ctx.inoOf`, but also maps the root. */
	readonly inoOf: (nodeid: number) => bigint;
	/** Blocks until `Journal.flushForRequest` has written all records so far, or for RECORD_WAIT_MS. */
	readonly flushJournal?: () => void;
	/** `send` calls `History.record`. The content of a file above the limit is not read. Undefined disables the history. */
	readonly history: {readonly fileLimitBytes: number; send(recorded: RecordedChanges): void} | undefined;
}

/** The changes of a request: undefined if there are none, and an empty list if they are unknown. */
type RequestChanges = readonly HistoryChange[] | undefined;
/** A name in a directory, and its path before the request. */
type ResolvedName = Required<InodeLocation> & {readonly path: Buffer | null; readonly directory: bigint};

/** After an append to a smaller file, the whole file is recorded. That costs no more, and depends on no earlier version. */
const APPEND_MIN_OFFSET = 1024;

/** Stage that reports each change. An O_TMPFILE file reaches the journal and the mirror when it is linked. */
export const withRecording = (ops: FilesystemOps, parts: RecordingParts): FilesystemOps => {
	const changes = new ChangeReporter(parts);
	// The FUSE layer calls this at the start of each request.
	const isLocal: FilesystemOps['isLocal'] = (opcode, nodeid, fh, name) => {
		changes.startMs = monotonicMs();
		return ops.isLocal(opcode, nodeid, fh, name);
	};
	return {
		...ops,
		...creations(ops, changes, parts),
		...removals(ops, changes, parts),
		...fileOperations(ops, changes),
		isLocal,
	};
};

const creations = (
	ops: FilesystemOps,
	changes: ChangeReporter,
	{ctx, flushJournal}: RecordingParts,
): Partial<FilesystemOps> => {
	const {describer} = changes;
	const make =
		<A extends readonly unknown[]>(
			operation: Operation,
			run: (caller: Caller, parent: number, name: Buffer, ...rest: A) => Entry | Errno,
			getTarget?: (...rest: A) => Buffer,
		) =>
		(caller: Caller, parent: number, name: Buffer, ...rest: A): Entry | Errno => {
			const at = changes.resolve(parent, name);
			const result = run(caller, parent, name, ...rest);
			changes.noteName(result, at, {seen: 'present'});
			return changes.report(caller, operation, at, result, entry => [
				{...describer.describeNew(entry), target: getTarget && toBytePath(getTarget(...rest))},
				describer.describeName(at, null, describer.identify(entry.nodeid)),
			]);
		};
	return {
		mkdir: make('mkdir', ops.mkdir),
		mknod: make('mknod', ops.mknod),
		symlink: make('symlink', ops.symlink, target => target),
		create(caller, parent, name, flags, ...rest) {
			const at = changes.resolve(parent, name);
			const result = ops.create(caller, parent, name, flags, ...rest);
			changes.noteName(result, at, {seen: 'present'});
			return changes.report(caller, 'create', at, result, ({entry, open}) => {
				const created = describer.describeNew(entry, open.fh);
				if (ctx.isNewFile) return [created, describer.describeName(at, null, created.inode)];
				// Another node has created the file first, and records it.
				return (flags & O.TRUNC) === 0 ? undefined : [describer.describeEmptied(entry.nodeid, open.fh)];
			});
		},
		tmpfile(caller, ...rest) {
			const result = ops.tmpfile(caller, ...rest);
			if (!isErrno(result)) changes.send(caller, [describer.describeNew(result.entry, result.open.fh)]);
			return result;
		},
		link(caller, nodeid, parent, name) {
			const [source, at] = [changes.locate(nodeid), changes.resolve(parent, name)];
			const result = ops.link(caller, nodeid, parent, name);
			// The link count has changed under the file's other names too.
			if (result !== Errno.EROFS) ctx.dirtyQueue.noteFile(source.file, null);
			changes.noteName(result, at, {seen: 'present'});
			changes.report(caller, 'link', {...source, to: at.path, toDirectory: at.directory}, result, () => [
				describer.describeName(at, null, describer.identify(nodeid)),
			]);
			// Only the record distinguishes the link from a resurrected name (GLUSTER.md G20).
			if (!isErrno(result)) flushJournal?.();
			return result;
		},
	};
};

const removals = (
	ops: FilesystemOps,
	changes: ChangeReporter,
	{ctx, gate, flushJournal}: RecordingParts,
): Partial<FilesystemOps> => {
	const {describer} = changes;
	/** Runs an operation that may remove one of a file's links. `file` is that file if it has other links. */
	const unlinking = (run: () => 0 | Errno): {readonly result: 0 | Errno; readonly file: bigint} => {
		[ctx.unlinkedIno, ctx.replacedIno, ctx.moved] = [0n, 0n, null];
		const [result, file] = [run(), ctx.unlinkedIno];
		if (file !== 0n) ctx.dirtyQueue.noteFile(file, null);
		return {result, file};
	};
	/**
	 * While a server is down, GlusterFS may resurrect a removed name, and only the journal proves the removal (GLUSTER.md
	 * G19). The record must therefore survive a power failure of this node. Resurrected lock files are not repaired.
	 */
	const reportRemoval: ChangeReporter['report'] = (caller, operation, target, result, describe) => {
		changes.report(caller, operation, target, result, describe);
		if (!isErrno(result) && !gate.isHealed && !isScriptLockRecord({to: null, ...target})) flushJournal?.();
		return result;
	};
	const remove = (operation: 'unlink' | 'rmdir') => (caller: Caller, parent: number, name: Buffer) => {
		const at = changes.resolve(parent, name);
		const {result, file} = unlinking(() => ops[operation](caller, parent, name));
		changes.noteName(result, at, {seen: 'absent'});
		// If GlusterFS resurrects the file, the inode number identifies it, and a directory gets its mode back.
		return reportRemoval(caller, operation, {...at, file, before: ctx.removed}, result, () => {
			const inode = ctx.removed?.ino ?? toInode(file);
			return inode === null ? [] : [describer.describeName(at, inode, null)];
		});
	};
	return {
		unlink: remove('unlink'),
		rmdir: remove('rmdir'),
		rename(caller, parent, name, newParent, newName, flags) {
			const [from, to] = [changes.resolve(parent, name), changes.resolve(newParent, newName)];
			const {result, file} = unlinking(() => ops.rename(caller, parent, name, newParent, newName, flags));
			const isExchange = (flags & RENAME.EXCHANGE) !== 0;
			changes.noteName(result, to, {isRenamed: true, seen: 'present'});
			changes.noteName(result, from, {isRenamed: true, seen: isExchange ? 'present' : 'absent'});
			const [before, replaced] = [ctx.moved, isExchange ? 0n : ctx.replacedIno];
			const target = {...from, to: to.path, toDirectory: to.directory, file, replaced, before};
			return reportRemoval(caller, isExchange ? 'exchange' : 'rename', target, result, () => {
				const other = toInode(ctx.replacedIno);
				if (before === null) return [];
				// rename(2) does nothing for two links to one file.
				if (before.ino === other) return undefined;
				return [
					describer.describeName(from, before.ino, isExchange ? other : null),
					describer.describeName(to, other, before.ino),
				];
			});
		},
	};
};

const fileOperations = (ops: FilesystemOps, changes: ChangeReporter): Partial<FilesystemOps> => {
	const {describer} = changes;
	return {
		open(caller, nodeid, flags, killSuidgid) {
			const result = ops.open(caller, nodeid, flags, killSuidgid);
			if ((flags & O.TRUNC) === 0) return result;
			return changes.report(caller, 'truncate', changes.noteFile(result, nodeid), result, ({fh}) => [
				describer.describeEmptied(nodeid, fh),
			]);
		},
		write(caller, nodeid, fh, offset, flags, ...rest) {
			const isAppend = (flags & O.APPEND) !== 0 && offset >= APPEND_MIN_OFFSET;
			const result = ops.write(caller, nodeid, fh, offset, flags, ...rest);
			return changes.reportWrite(caller, 'write', {nodeid, fh}, result, isAppend ? Number(offset) : 0);
		},
		fallocate: (caller, nodeid, fh, ...rest) =>
			changes.reportWrite(caller, 'write', {nodeid, fh}, ops.fallocate(caller, nodeid, fh, ...rest)),
		copyFileRange(caller, from, to, length) {
			const result = ops.copyFileRange(caller, from, to, length);
			// The kernel falls back to read and write.
			return result === Errno.EOPNOTSUPP ? result : changes.reportWrite(caller, 'write', to, result);
		},
		flush(caller, nodeid, fh, owner) {
			changes.reportClose(caller, nodeid, fh);
			return ops.flush(caller, nodeid, fh, owner);
		},
		release(caller, nodeid, fh, owner) {
			changes.reportClose(caller, nodeid, fh);
			ops.release(caller, nodeid, fh, owner);
		},
		setattr(caller, nodeid, change) {
			const result = ops.setattr(caller, nodeid, change);
			if (change.size !== undefined && change.fh !== undefined)
				return changes.reportWrite(caller, 'truncate', {nodeid, fh: change.fh}, result);
			const file = changes.noteFile(result, nodeid);
			return changes.report(caller, classifySetattr(change), file, result, ({statx}) => [
				describer.describeSetattr(nodeid, change, statx),
			]);
		},
		setxattr(caller, nodeid, name, value, flags) {
			const result = ops.setxattr(caller, nodeid, name, value, flags);
			return changes.report(caller, 'setxattr', changes.noteFile(result, nodeid), result, () => [
				{kind: 'inode', inode: describer.identify(nodeid), xattr: [toBytePath(name), toBytePath(value)]},
			]);
		},
		removexattr(caller, nodeid, name) {
			const result = ops.removexattr(caller, nodeid, name);
			return changes.report(caller, 'removexattr', changes.noteFile(result, nodeid), result, () => [
				{kind: 'inode', inode: describer.identify(nodeid), xattr: [toBytePath(name), null]},
			]);
		},
	};
};

/** Passes the changes of one worker thread to the mirror, the journal and the history. */
class ChangeReporter {
	/** When the current request began, as `monotonicMs`. */
	startMs = 0;
	readonly describer: ChangeDescriber;
	readonly #parts: RecordingParts;

	constructor(parts: RecordingParts) {
		this.#parts = parts;
		this.describer = new ChangeDescriber(parts.ctx, parts.history?.fileLimitBytes ?? 0);
	}

	resolve(nodeid: number, name: Buffer): ResolvedName {
		const {recorder, inoOf} = this.#parts;
		return {nodeid, name, path: recorder.pathOf({nodeid, name}), directory: inoOf(nodeid)};
	}

	locate(nodeid: number): {readonly path: Buffer | null; readonly file: bigint} {
		return {path: this.#parts.recorder.pathOf({nodeid}), file: this.#parts.inoOf(nodeid)};
	}

	/** Queues a name for the mirror. A failed request may have had an effect too, unless the gate has refused it. */
	noteName(result: unknown, {path, directory}: ResolvedName, {isRenamed = false, seen}: NameReport): void {
		if (isErrno(result) && (result === Errno.EROFS || path === null)) return;
		const report = {isRenamed, directory, seen: isErrno(result) ? undefined : seen};
		this.#parts.ctx.dirtyQueue.noteName(path, report);
	}

	/** Like `noteName` for a file, and returns the result of `locate`. */
	noteFile(result: unknown, nodeid: number): ChangeTarget {
		const target = this.locate(nodeid);
		if (result !== Errno.EROFS)
			this.#parts.ctx.dirtyQueue.noteFile(target.file, target.path, !isErrno(result));
		return target;
	}

	/**
	 * Records a completed request in the journal and the history, and returns its result.
	 * @param describe Called if the request has succeeded.
	 */
	report<T>(
		caller: Caller,
		operation: Operation,
		target: ChangeTarget,
		result: T | Errno,
		describe: (result: T) => RequestChanges,
	): T | Errno {
		const atMs = monotonicMs();
		const counter = this.#parts.recorder.record(caller, operation, isErrno(result) ? result : 0, target);
		if (this.#parts.history === undefined) return result;
		if (!isErrno(result)) this.send(caller, describe(result), counter, atMs);
		else if (mayHaveTakenEffect({errno: Math.abs(result)})) this.send(caller, [], counter);
		return result;
	}

	/**
	 * Like `report`, for a change of the content through a handle. The history gets the content when the file is closed,
	 * and the journal gets one record for all successful writes.
	 * @param offset The content before it is unchanged.
	 */
	reportWrite<T>(
		caller: Caller,
		operation: 'write' | 'truncate',
		{nodeid, fh}: {readonly nodeid: number; readonly fh: number},
		result: T | Errno,
		offset = 0,
	): T | Errno {
		const {recorder, dirty, history} = this.#parts;
		const target = this.noteFile(result, nodeid);
		const counter =
			operation === 'write' && !isErrno(result)
				? recorder.countWrite(caller, nodeid, fh, Number(result))
				: recorder.record(caller, operation, isErrno(result) ? result : 0, target);
		// Even a write that fails can change the file, unless it was refused.
		if (history === undefined || result === Errno.EROFS || result === Errno.EOPNOTSUPP) return result;
		dirty.mark(fh, offset);
		if (dirty.claimReport(fh))
			this.send(caller, [{kind: 'inode', inode: this.describer.identify(nodeid), opens: fh}], counter);
		return result;
	}

	/** Call before a close(2) releases the locks, after which another process may change the file. */
	reportClose(caller: Caller, nodeid: number, fh: number): void {
		const {recorder, dirty} = this.#parts;
		// The time precedes the read, so the latest event of a file has its latest content.
		const [offset, atMs] = [dirty.take(fh), monotonicMs()];
		const closed = offset === undefined ? undefined : this.describer.describeClosed(nodeid, fh, offset);
		const counter = recorder.recordWrites(nodeid, fh, closed?.state);
		this.send(caller, closed && [closed.change], counter, atMs);
	}

	/**
	 * Passes changes to the history. Unknown changes become a gap since the start of the request.
	 * @param counter Of the request's journal record.
	 */
	send(caller: Caller, changes: RequestChanges, counter?: number, atMs = monotonicMs()): void {
		const {dirty, history, recorder} = this.#parts;
		if (changes === undefined || history === undefined) return;
		const uid = recorder.getAuthor(caller);
		dirty.countMessage();
		history.send({atMs: changes.length === 0 ? this.startMs : atMs, uid, counter, changes});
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
