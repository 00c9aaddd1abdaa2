/** Reports the result of each change to the history, including the content of each file that is closed (ADR-0091). */
import {type Caller, type Entry, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {
	describeContent,
	EMPTY_CONTENT,
	type HistoryChange,
	type InodeChange,
	type InodeId,
	type EntryChange,
	readAttributes,
	type RecordedChanges,
	ROOT_INODE,
} from '../../store/history/events.ts';
import {formatIno} from '../../system/backing/files.ts';
import {reopen} from '../../system/posix/blocking.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, O, pread} from '../../system/posix/files.ts';
import {RENAME} from '../../system/posix/names.ts';
import {decodeStatx, STATX, STATX_SIZE} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ThreadContext} from '../context.ts';
import {statCached, statDescriptor} from '../inode-resolver.ts';
import {type JournalRecorder} from '../recorder.ts';
import {type DirtyHandles} from '../tables/dirty-handles.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

/** Dependencies of `withHistory`. */
export interface HistoryStageParts {
	readonly ctx: ThreadContext;
	readonly dirty: DirtyHandles;
	/** The recorder of the next stage. */
	readonly recorder: Pick<JournalRecorder, 'takeCounter'>;
	/** The content of a larger file is not read. */
	readonly fileLimitBytes: number;
	/** Passes the changes of a request to `History.record`. */
	readonly send: (recorded: RecordedChanges) => void;
}

/** After these errors, the request may have had an effect. */
const UNCERTAIN_ERRORS = new Set<unknown>([Errno.EIO, Errno.ENOTCONN, Errno.ECONNABORTED, Errno.ETIMEDOUT]);
/** After an append to a smaller file, the whole file is recorded. That costs no more, and depends on no earlier version. */
const APPEND_MIN_OFFSET = 1024;

/** Stage that records each change in the history. */
export const withHistory = (ops: FilesystemOps, parts: HistoryStageParts): FilesystemOps => {
	const history = new HistoryReporter(parts);
	// The FUSE layer calls this at the start of each request.
	const isLocal: FilesystemOps['isLocal'] = (opcode, nodeid, fh, name) => {
		history.startMs = monotonicMs();
		return ops.isLocal(opcode, nodeid, fh, name);
	};
	return {...ops, ...nameOperations(ops, history, parts.ctx), ...fileOperations(ops, history), isLocal};
};

const nameOperations = (
	ops: FilesystemOps,
	history: HistoryReporter,
	ctx: ThreadContext,
): Partial<FilesystemOps> => {
	const remove = (caller: Caller, parent: number, name: Buffer, result: 0 | Errno): 0 | Errno =>
		history.report(caller, result, () => {
			const inode = ctx.removed?.ino ?? toInode(ctx.unlinkedIno);
			return inode === null ? [] : [history.describeName(parent, name, inode, null)];
		});
	const create = (caller: Caller, parent: number, name: Buffer, result: Entry | Errno, target?: Buffer) =>
		history.report(caller, result, entry => [
			{...history.describeNew(entry), target: target && toBytePath(target)},
			history.describeName(parent, name, null, history.identify(entry.nodeid)),
		]);
	return {
		mkdir: (caller, parent, name, ...rest) =>
			create(caller, parent, name, ops.mkdir(caller, parent, name, ...rest)),
		mknod: (caller, parent, name, ...rest) =>
			create(caller, parent, name, ops.mknod(caller, parent, name, ...rest)),
		symlink: (caller, parent, name, target) =>
			create(caller, parent, name, ops.symlink(caller, parent, name, target), target),
		create: (caller, parent, name, flags, ...rest) =>
			history.report(caller, ops.create(caller, parent, name, flags, ...rest), ({entry, open}) => {
				const created = history.describeNew(entry, open.fh);
				// Another node has created the file first, and records it.
				if (!ctx.isNewFile)
					return (flags & O.TRUNC) === 0 ? undefined : [history.describeEmptied(entry.nodeid, open.fh)];
				return [created, history.describeName(parent, name, null, created.inode)];
			}),
		tmpfile: (caller, ...rest) =>
			history.report(caller, ops.tmpfile(caller, ...rest), ({entry, open}) => [
				history.describeNew(entry, open.fh),
			]),
		link: (caller, nodeid, parent, name) =>
			history.report(caller, ops.link(caller, nodeid, parent, name), () => [
				history.describeName(parent, name, null, history.identify(nodeid)),
			]),
		unlink: (caller, parent, name) => remove(caller, parent, name, ops.unlink(caller, parent, name)),
		rmdir: (caller, parent, name) => remove(caller, parent, name, ops.rmdir(caller, parent, name)),
		rename: (caller, parent, name, newParent, newName, flags) =>
			history.report(caller, ops.rename(caller, parent, name, newParent, newName, flags), () => {
				const [moved, replaced] = [ctx.moved?.ino, toInode(ctx.replacedIno)];
				if (moved === undefined) return [];
				// rename(2) does nothing for two links to one file.
				if (moved === replaced) return undefined;
				return [
					history.describeName(parent, name, moved, (flags & RENAME.EXCHANGE) === 0 ? null : replaced),
					history.describeName(newParent, newName, replaced, moved),
				];
			}),
	};
};

const fileOperations = (ops: FilesystemOps, history: HistoryReporter): Partial<FilesystemOps> => ({
	open(caller, nodeid, flags, killSuidgid) {
		const result = ops.open(caller, nodeid, flags, killSuidgid);
		if ((flags & O.TRUNC) === 0) return result;
		return history.report(caller, result, ({fh}) => [history.describeEmptied(nodeid, fh)]);
	},
	write(caller, nodeid, fh, offset, flags, ...rest) {
		const isAppend = (flags & O.APPEND) !== 0 && offset >= APPEND_MIN_OFFSET;
		const result = ops.write(caller, nodeid, fh, offset, flags, ...rest);
		return history.reportWrite(caller, {nodeid, fh}, result, isAppend ? Number(offset) : 0);
	},
	fallocate: (caller, nodeid, fh, ...rest) =>
		history.reportWrite(caller, {nodeid, fh}, ops.fallocate(caller, nodeid, fh, ...rest)),
	copyFileRange: (caller, from, to, length) =>
		history.reportWrite(caller, to, ops.copyFileRange(caller, from, to, length)),
	flush: (caller, nodeid, fh, owner) =>
		history.reportClose(caller, {nodeid, fh}, () => ops.flush(caller, nodeid, fh, owner)),
	release: (caller, nodeid, fh, owner) =>
		history.reportClose(caller, {nodeid, fh}, () => ops.release(caller, nodeid, fh, owner)),
	setattr(caller, nodeid, change) {
		const result = ops.setattr(caller, nodeid, change);
		if (change.size !== undefined && change.fh !== undefined)
			return history.reportWrite(caller, {nodeid, fh: change.fh}, result);
		return history.report(caller, result, ({statx}) => [history.describeSetattr(nodeid, change, statx)]);
	},
	setxattr: (caller, nodeid, name, value, flags) =>
		history.report(caller, ops.setxattr(caller, nodeid, name, value, flags), () => [
			{kind: 'inode', inode: history.identify(nodeid), xattr: [toBytePath(name), toBytePath(value)]},
		]),
	removexattr: (caller, nodeid, name) =>
		history.report(caller, ops.removexattr(caller, nodeid, name), () => [
			{kind: 'inode', inode: history.identify(nodeid), xattr: [toBytePath(name), null]},
		]),
});

const toInode = (ino: bigint): InodeId | null => (ino === 0n ? null : formatIno(ino));

interface OpenFile {
	readonly nodeid: number;
	readonly fh: number;
}

type FileSnapshot = Pick<InodeChange, 'attributes' | 'content'>;

/** Reads from an offset to the expected end. The result is not in Node's pool, which a message would copy whole. */
const readTail = (fd: number, offset: number, size: number): Buffer | Errno => {
	const data = Buffer.allocUnsafeSlow(size - offset);
	for (let at = 0; at < data.length;) {
		const got = pread(fd, data.subarray(at), BigInt(offset + at));
		if (isErrno(got)) return got;
		if (got === 0) return Buffer.from(data.subarray(0, at));
		at += got;
	}
	return data;
};

/** Describes the changes of one worker thread, and sends them to the main thread. */
class HistoryReporter {
	/** When the current request began, as `monotonicMs`. */
	startMs = 0;
	readonly #parts: HistoryStageParts;
	/** The reply's attributes are in `ThreadContext.statx`, so this stage needs its own. */
	readonly #statx = Buffer.alloc(STATX_SIZE);

	constructor(parts: HistoryStageParts) {
		this.#parts = parts;
	}

	identify(nodeid: number): InodeId {
		return nodeid === ROOT_NODEID ? ROOT_INODE : formatIno(this.#parts.ctx.inoOf(nodeid));
	}

	/**
	 * Records a completed request, and returns its result.
	 * @param describe Returns the changes of a successful request: undefined if there are none, and an empty list if they
	 *   are unknown.
	 */
	report<T>(
		caller: Caller,
		result: T | Errno,
		describe: (result: T) => readonly HistoryChange[] | undefined,
	): T | Errno {
		const atMs = monotonicMs();
		const failure = UNCERTAIN_ERRORS.has(result) ? [] : undefined;
		const changes = isErrno(result) ? failure : describe(result);
		this.#send(caller, changes?.length === 0 ? this.startMs : atMs, changes);
		return result;
	}

	/** @param offset The content before it is unchanged. */
	reportWrite<T>(caller: Caller, {nodeid, fh}: OpenFile, result: T, offset = 0): T {
		const {dirty} = this.#parts;
		// Even a write that fails can change the file, unless it was refused.
		if (result === Errno.EROFS || result === Errno.EOPNOTSUPP) return result;
		dirty.mark(fh, offset);
		const isFirst = dirty.claimReport(fh);
		this.#send(
			caller,
			monotonicMs(),
			isFirst ? [{kind: 'inode', inode: this.identify(nodeid), opens: fh}] : undefined,
		);
		return result;
	}

	/** Reads the file before `run` releases its locks, after which another process may change it. */
	reportClose<T>(caller: Caller, {nodeid, fh}: OpenFile, run: () => T): T {
		const {ctx, dirty} = this.#parts;
		const offset = dirty.take(fh);
		ctx.closed = null;
		if (offset === undefined) return run();
		// The time precedes the read, so the latest event of a file has its latest content.
		const atMs = monotonicMs();
		const inode = this.identify(nodeid);
		const snapshot = this.#snapshot(generation =>
			ctx.reopener.withHandleUnchecked(fh, generation, ({fd}) => this.#read(fd, offset)),
		);
		const isLinked = snapshot.attributes !== undefined && this.#statx.readUInt32LE(STATX.nlink) > 0;
		ctx.closed = isLinked ? decodeStatx(this.#statx) : null;
		const result = run();
		this.#send(caller, atMs, [{kind: 'inode', inode, ...snapshot, closes: fh}]);
		return result;
	}

	describeName(parent: number, name: Buffer, before: InodeId | null, after: InodeId | null): EntryChange {
		return {kind: 'name', directory: this.identify(parent), name: toBytePath(name), before, after};
	}

	/** @param fh The handle that was opened together with the creation. */
	describeNew({nodeid, statx}: Entry, fh?: number): InodeChange {
		const [attributes, content] = [readAttributes(statx), {...EMPTY_CONTENT, emptiedBy: fh}];
		return {
			kind: 'inode',
			inode: this.identify(nodeid),
			attributes,
			content,
			xattrs: [],
			writers: [],
			isCreation: true,
		};
	}

	/** Describes an open(2) with O_TRUNC, without a request to the servers. */
	describeEmptied(nodeid: number, fh: number): InodeChange {
		const {guard, reopener} = this.#parts.ctx;
		const result = guard.read(generation =>
			reopener.withHandleUnchecked(fh, generation, ({fd}) => statCached(fd, this.#statx)),
		);
		const attributes = isErrno(result) ? undefined : {...readAttributes(this.#statx), size: 0};
		return {
			kind: 'inode',
			inode: this.identify(nodeid),
			attributes,
			content: {...EMPTY_CONTENT, emptiedBy: fh},
		};
	}

	describeSetattr(nodeid: number, {size}: SetAttr, statx: Buffer): InodeChange {
		const {resolver} = this.#parts.ctx;
		const change = {kind: 'inode', inode: this.identify(nodeid), attributes: readAttributes(statx)} as const;
		if (size === undefined) return change;
		return {
			...change,
			...this.#snapshot(generation => resolver.withFile(nodeid, generation, fd => this.#read(fd, 0))),
		};
	}

	#snapshot(read: (generation: number) => FileSnapshot | Errno): FileSnapshot {
		const result = this.#parts.ctx.guard.read(read);
		return isErrno(result) ? {content: 'unrecorded'} : result;
	}

	/** @param unchanged The number of leading bytes that need not be read. */
	#read(fd: number, unchanged: number): FileSnapshot | Errno {
		const result = statDescriptor(fd, this.#statx, true);
		if (isErrno(result)) return result;
		const attributes = readAttributes(this.#statx);
		if (attributes.size > this.#parts.fileLimitBytes) return {attributes, content: 'too-large'};
		const keep = unchanged < attributes.size ? unchanged : 0;
		let data = readTail(fd, keep, attributes.size);
		// The descriptor is not open for reading, or needs aligned buffers.
		if (data === Errno.EBADF || data === Errno.EINVAL) {
			const readable = reopen(fd, O.RDONLY);
			if (isErrno(readable)) return readable;
			data = readTail(readable, keep, attributes.size);
			close(readable);
		}
		return isErrno(data) ? data : {attributes, content: describeContent(data, keep)};
	}

	#send({uid}: Caller, atMs: number, changes: readonly HistoryChange[] | undefined): void {
		const {dirty, recorder, send} = this.#parts;
		const counter = recorder.takeCounter();
		if (changes === undefined) return;
		dirty.countMessage();
		send({atMs, uid, counter, changes});
	}
}
