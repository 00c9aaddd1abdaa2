/**
 * Undoes a save that a limit has cut short, if the history may lack the former content (ADR-0089).
 *
 * The size of a save is unknown when it discards that content, and a removal cannot be refused. So the content is copied
 * into memory first, and written back if the file is closed without the data that a limit has refused.
 */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type GateReader} from '../../membership/gate.ts';
import {QUOTA_WARNING_SHARE} from '../../membership/space.ts';
import {type TreeQuota} from '../../store/mirror/quota.ts';
import {getSize} from '../../store/mirror/record.ts';
import {closeAfter, reopen} from '../../system/posix/blocking.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, O, openat} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {getFileType, S_IFREG, STATX_SIZE} from '../../system/posix/statx.ts';
import {readUserXattrs} from '../../system/posix/xattr.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ThreadContext} from '../context.ts';
import {statCached, statDescriptor} from '../inode-resolver.ts';
import {opensForWriting} from '../mutating.ts';
import {COPY_MAX_BYTES} from '../passthrough/data.ts';
import {type InodeLocation, resolvePath} from '../tables/inode-table.ts';
import {type ReplacedNames} from '../tables/replaced-names.ts';
import {type RestoredFiles} from '../tables/restored-files.ts';
import {type StagingTable} from '../tables/staging-table.ts';
import {type ValidatorPatterns} from '../tables/validator-patterns.ts';
import {decodeAttributes} from '../validation/read-content.ts';
import {DAEMON, EMPTY_SETATTR, identifyCaller, markRemoved, Restorer} from '../validation/restorer.ts';
import {forEachChunk, FormerContents, hasExpired, type HeldSave} from './former-contents.ts';

/** EFBIG is the size limit of validated files. */
const LIMIT_ERRORS: ReadonlySet<Errno> = new Set([Errno.EDQUOT, Errno.ENOSPC, Errno.EFBIG]);

/** Threads share a slot if their IDs differ by a multiple of this. */
const THREAD_SLOTS = 1 << 16;

/**
 * Allocates a flag for each client thread: whether the last regular file that it has looked up is too large for the
 * history. The kernel looks up a name before each open(2) and unlink(2), so these need no request for the size.
 */
export const createLargeFileBuffer = (): SharedArrayBuffer => new SharedArrayBuffer(THREAD_SLOTS);

/** Dependencies of `withUndoneSaves`. */
export interface UndoParts {
	readonly ctx: ThreadContext;
	readonly tables: {
		readonly gate: GateReader;
		readonly quota: TreeQuota;
		readonly patterns: ValidatorPatterns;
		readonly staging: StagingTable;
		readonly replaced: ReplacedNames;
		readonly restored: RestoredFiles;
		readonly largeFiles: Uint8Array;
	};
	/** The history lacks the content of a larger file. */
	readonly fileLimitBytes: number;
	/** Invalidates the kernel's cached attributes of an inode. Never blocks. */
	readonly invalidateAttributes: (nodeid: number) => void;
}

/** A copy in memory that no save owns yet. */
interface Copy extends Pick<HeldSave, 'size' | 'mtime' | 'removed'> {
	readonly fd: number;
}

/** Copies the content that a request is about to discard. */
class SaveStarter {
	readonly #ctx: ThreadContext;
	readonly #parts: UndoParts;
	readonly #contents: FormerContents;
	readonly #statx = Buffer.alloc(STATX_SIZE);

	constructor(parts: UndoParts, contents: FormerContents) {
		this.#ctx = parts.ctx;
		this.#parts = parts;
		this.#contents = contents;
	}

	/** The error of the limit that is near, if any. Even a small file then gets a copy: the history records it only later. */
	get nearLimit(): Errno | undefined {
		const {gate, quota} = this.#parts.tables;
		if (gate.hasNoSpaceForUsers) return Errno.ENOSPC;
		const isNear = (quota.usedBytes ?? 0) >= (quota.limitBytes ?? Infinity) * QUOTA_WARNING_SHARE;
		return isNear ? Errno.EDQUOT : undefined;
	}

	/** Whether a file needs a copy. A validated one does not, because its new content is staged. */
	needsCopy(location: InodeLocation, isLarge: boolean): boolean {
		const {guard, inodes} = this.#ctx;
		const {quota, patterns} = this.#parts.tables;
		if (quota.limitBytes === undefined || (!isLarge && this.nearLimit === undefined)) return false;
		return !guard.memoryOnly && !guard.refusing && !patterns.match(resolvePath(inodes, location));
	}

	/** Returns the size of a handle's file without a request to the servers; 0 if it is unknown. */
	getCachedSize(fh: number): number {
		const {handles, reopener} = this.#ctx;
		const handle = handles.pin(fh);
		const result = handle && reopener.unpinAfter(handle, () => statCached(handle.fd, this.#statx));
		return result === 0 ? getSize(this.#statx) : 0;
	}

	/** Copies a file before it is truncated. Returns undefined if it is empty, or as `FormerContents.copy`. */
	copyInode({uid}: Caller, nodeid: number): Copy | Errno | undefined {
		const {guard, resolver} = this.#ctx;
		return guard.readForChange(generation =>
			closeAfter(resolver.open(nodeid, generation, O.RDONLY), fd => this.#copy(fd, uid)),
		);
	}

	/**
	 * Runs `remove` with the file open, so that the servers retain it for some seconds. Most removals begin no save, so
	 * only `copyRemoved` reads the file.
	 */
	holdAndRemove(caller: Caller, parent: number, name: Buffer, remove: () => 0 | Errno): 0 | Errno {
		const {guard, resolver, handles, root, inodes} = this.#ctx;
		const hold = (generation: number): number =>
			resolver.inDirectory(parent, generation, directory =>
				closeAfter(openat(directory, name, O.PATH | O.NOFOLLOW | O.CLOEXEC), found => {
					const isFile = statCached(found, this.#statx) === 0 && getFileType(this.#statx) === S_IFREG;
					const fd = isFile && getSize(this.#statx) > 0 ? reopen(found, O.RDONLY) : Errno.EINVAL;
					if (isErrno(fd)) return fd;
					const fh = handles.openRetired({nodeid: 0, fd, generation, flags: O.RDONLY});
					if (fh === 0) close(fd);
					return fh;
				}),
			);
		const held = handles.isFullForUsers ? 0 : guard.readForChange(hold);
		// The read has already waited for the gate.
		if (held === Errno.EROFS) return Errno.EROFS;
		const result = remove();
		if (held <= 0) return result;
		root.wake();
		const path = result === 0 ? resolvePath(inodes, {nodeid: parent, name}) : null;
		if (path !== null) this.#parts.tables.replaced.recordHeld(caller.uid, path, identifyCaller(caller), held);
		return result;
	}

	/** Copies the file that the caller has just removed from the name of an empty file. */
	copyRemoved(caller: Caller, nodeid: number, fh: number): Copy | Errno | undefined {
		const {handles, inodes, reopener} = this.#ctx;
		if (!handles.hasRetired) return undefined;
		const [dentry, path] = [inodes.getDentry(nodeid), resolvePath(inodes, {nodeid})];
		if (dentry === undefined || path === null) return undefined;
		const held = handles.pin(this.#parts.tables.replaced.getHeld(caller.uid, path, identifyCaller(caller)));
		if (held === undefined) return undefined;
		return reopener.unpinAfter(held, () => {
			if (held.kind !== 'retired' || held.nodeid !== 0 || this.getCachedSize(fh) > 0) return undefined;
			// The new content may need the disk space.
			handles.close(held.fh);
			const copy = this.#copy(held.fd, caller.uid);
			if (copy === undefined || isErrno(copy)) return copy;
			const file = {...decodeAttributes(this.#statx), xattrs: readUserXattrs(held.fd)};
			return {...copy, removed: {...dentry, path, attributes: markRemoved(caller, file)}};
		});
	}

	/** Gives a copy to the save through a handle, or frees it if there is no handle. */
	begin({uid}: Caller, nodeid: number, fh: number | undefined, copy: Copy | Errno | undefined): void {
		if (copy === undefined || isErrno(copy)) return;
		const {fd, ...former} = copy;
		if (fh === undefined) close(fd);
		else this.#contents.add(nodeid, fd, {...former, fh, isRoot: uid === 0, startMs: monotonicMs()});
	}

	#copy(source: number, uid: number): Copy | Errno | undefined {
		const result = statDescriptor(source, this.#statx, true);
		if (isErrno(result)) return result;
		const size = getSize(this.#statx);
		if (size === 0) return undefined;
		const fd = this.#contents.copy(source, size, uid === 0);
		return isErrno(fd) ? fd : {fd, size, mtime: decodeAttributes(this.#statx).mtime};
	}
}

/** The requests that can begin a save. */
const startHandlers = (
	ops: FilesystemOps,
	parts: UndoParts,
	contents: FormerContents,
): Partial<FilesystemOps> => {
	const {tables, fileLimitBytes} = parts;
	const starter = new SaveStarter(parts, contents);
	const noteSize = ({pid}: Caller, reply: {readonly statx: Buffer}): void => {
		if (getFileType(reply.statx) === S_IFREG)
			tables.largeFiles[pid % THREAD_SLOTS] = Number(getSize(reply.statx) > fileLimitBytes);
	};
	const needsCopy = ({pid}: Caller, location: InodeLocation): boolean =>
		starter.needsCopy(location, tables.largeFiles[pid % THREAD_SLOTS] === 1);

	return {
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			if (!isErrno(entry) && entry.nodeid !== 0) noteSize(caller, entry);
			return entry;
		},
		// A bind-mounted file is opened without a lookup.
		getattr(caller, nodeid, fh) {
			const reply = ops.getattr(caller, nodeid, fh);
			if (!isErrno(reply)) noteSize(caller, reply);
			return reply;
		},
		unlink(caller, parent, name) {
			const remove = (): 0 | Errno => ops.unlink(caller, parent, name);
			// Processes outside the daemon's PID namespace cannot be told apart.
			return caller.pid !== 0 && needsCopy(caller, {nodeid: parent, name})
				? starter.holdAndRemove(caller, parent, name, remove)
				: remove();
		},
		create(caller, ...rest) {
			const result = ops.create(caller, ...rest);
			if (isErrno(result)) return result;
			const [{nodeid}, {fh}] = [result.entry, result.open];
			starter.begin(caller, nodeid, fh, starter.copyRemoved(caller, nodeid, fh));
			return result;
		},
		open(caller, nodeid, flags, kill) {
			if (!opensForWriting(flags)) return ops.open(caller, nodeid, flags, kill);
			const truncates = (flags & O.TRUNC) !== 0;
			const copy = truncates && needsCopy(caller, {nodeid}) ? starter.copyInode(caller, nodeid) : undefined;
			// The read has already waited for the gate.
			if (copy === Errno.EROFS) return copy;
			const refusal = copy === Errno.EFBIG ? starter.nearLimit : undefined;
			const result = refusal ?? ops.open(caller, nodeid, flags, kill);
			if (isErrno(result)) starter.begin(caller, nodeid, undefined, copy);
			// `tar --xattrs` creates a file with mknod(2), and only then opens it.
			else starter.begin(caller, nodeid, result.fh, copy ?? starter.copyRemoved(caller, nodeid, result.fh));
			return result;
		},
		setattr(caller, nodeid, change) {
			const {fh} = change;
			const size = change.size === 0n && fh !== undefined ? starter.getCachedSize(fh) : 0;
			if (size === 0 || fh === undefined) return ops.setattr(caller, nodeid, change);
			// Content that no limit has cut short is the former content of the next save.
			const isRetry = contents.withSave(nodeid, fh, (save, _fd, update) => {
				update(save.refusal && {...save, refusal: undefined});
				return save.refusal !== undefined;
			});
			const isNeeded = isRetry !== true && starter.needsCopy({nodeid}, size > fileLimitBytes);
			// Unlike O_TRUNC, this proceeds without a copy, so that any file can be emptied.
			const copy = isNeeded ? starter.copyInode(caller, nodeid) : undefined;
			const result = ops.setattr(caller, nodeid, change);
			starter.begin(caller, nodeid, isErrno(result) ? undefined : fh, copy);
			return result;
		},
	};
};

/** Creates a function that writes a save's former content back, from the descriptor of its copy. */
const createUndo = (ops: FilesystemOps, {ctx, tables, invalidateAttributes}: UndoParts) => {
	const {inodes, guard} = ctx;
	const restorer = new Restorer({ops, inodes, guard, restored: tables.restored});
	return (caller: Caller, nodeid: number, {size, mtime, removed}: HeldSave, copy: number): void => {
		const fill = (file: number, fh: number): 0 | Errno => {
			const written = forEachChunk(copy, size, (offset, data) => restorer.write(file, fh, offset, data));
			// The content may end with a hole.
			const result = written || ops.setattr(DAEMON, file, {...EMPTY_SETATTR, fh, size: BigInt(size)});
			return isErrno(result) ? result : 0;
		};
		if (removed === undefined) {
			restorer.rewriteFile(caller, nodeid, mtime, fill);
			invalidateAttributes(nodeid);
			return;
		}
		const [{parent, path, attributes}, name] = [removed, cstring(removed.name)];
		if (resolvePath(inodes, {nodeid: parent, name})?.equals(path) !== true) return;
		const entry = ops.lookup(DAEMON, parent, name);
		if (isErrno(entry)) return;
		if (entry.nodeid !== 0) ops.forget(entry.nodeid, 1);
		// The program may have removed its output already. Any other file keeps the name.
		if (entry.nodeid === nodeid) restorer.complete(() => ops.unlink(DAEMON, parent, name));
		restorer.createFile({parent, name}, attributes, fill);
	};
};

/** Stage that undoes a save which the next stages have cut short at a limit. */
export const withUndoneSaves = (next: FilesystemOps, parts: UndoParts): FilesystemOps => {
	const {staging} = parts.tables;
	const contents = new FormerContents(parts.ctx);
	const ops = {...next, ...startHandlers(next, parts, contents)};
	const undo = createUndo(next, parts);
	const readSize = (nodeid: number, fh: number): number => {
		const reply = next.getattr(DAEMON, nodeid, fh);
		return isErrno(reply) ? reply : getSize(reply.statx);
	};

	/** Runs a request that needs the file to reach a size. After an undo, it would damage the former content. */
	const extend = <T>(nodeid: number, fh: number, neededSize: bigint, run: () => T | Errno): T | Errno => {
		const undone = contents.withSave(nodeid, fh, (save, _fd, update) => {
			if (hasExpired(save)) update(undefined);
			return save.isUndone === true ? save.refusal?.errno : undefined;
		});
		if (undone !== undefined) return undone;
		const result = run();
		if (!isErrno(result) || !LIMIT_ERRORS.has(result)) return result;
		// Staged content has not touched the file, and only needs to be discarded.
		const staged = staging.get(fh);
		if (staged?.replaced === true) staging.withSlotLock(fh, () => staged.refuse());
		contents.withSave(nodeid, fh, (save, _fd, update) => {
			const refusal = {errno: result, size: readSize(nodeid, fh), neededSize: Number(neededSize)};
			update({...save, refusal});
		});
		return result;
	};

	/**
	 * Undoes a save that is still incomplete. With another size, it has continued or another client has saved the file.
	 * @param isFinal Whether a complete save ends. After close(2) it may continue through a duplicate descriptor.
	 * @returns The limit's error if the save is undone, otherwise 0.
	 */
	const settle = (caller: Caller, nodeid: number, fh: number, isFinal: boolean): 0 | Errno =>
		contents.withSave(nodeid, fh, (save, copy, update) => {
			const {refusal} = save;
			if (refusal !== undefined && save.isUndone === true) return refusal.errno;
			const size = refusal === undefined || hasExpired(save) ? -1 : readSize(nodeid, fh);
			if (refusal === undefined || size < Math.max(0, refusal.size) || size >= refusal.neededSize) {
				if (isFinal) update(undefined);
				return 0;
			}
			update({...save, isUndone: true});
			undo(caller, nodeid, save, copy);
			return refusal.errno;
		}) ?? 0;

	return {
		...ops,
		write: (caller, nodeid, fh, offset, flags, data, kill) =>
			extend(nodeid, fh, offset + BigInt(data.length), () =>
				ops.write(caller, nodeid, fh, offset, flags, data, kill),
			),
		fallocate: (caller, nodeid, fh, mode, offset, length) =>
			extend(nodeid, fh, offset + length, () => ops.fallocate(caller, nodeid, fh, mode, offset, length)),
		copyFileRange: (caller, from, to, length) =>
			extend(to.nodeid, to.fh, to.offset + (length < COPY_MAX_BYTES ? length : COPY_MAX_BYTES), () =>
				ops.copyFileRange(caller, from, to, length),
			),
		setattr(caller, nodeid, change) {
			const {size, fh} = change;
			const run = () => ops.setattr(caller, nodeid, change);
			return size === undefined || fh === undefined ? run() : extend(nodeid, fh, size, run);
		},
		flush(caller, nodeid, fh, owner) {
			const settled = settle(caller, nodeid, fh, false);
			// Flush in any case, because it releases locks.
			const result = ops.flush(caller, nodeid, fh, owner);
			return settled || result;
		},
		fsync: (caller, nodeid, fh, dataOnly) =>
			settle(caller, nodeid, fh, true) || ops.fsync(caller, nodeid, fh, dataOnly),
		release(caller, nodeid, fh, owner) {
			settle(caller, nodeid, fh, true);
			contents.withSave(nodeid, fh, (_save, _fd, update) => update(undefined));
			ops.release(caller, nodeid, fh, owner);
		},
		undo(granted) {
			const nodeid = granted.fh === undefined ? undefined : parts.ctx.handles.peek(granted.fh)?.nodeid;
			if (granted.fh !== undefined && nodeid !== undefined)
				contents.withSave(nodeid, granted.fh, (_save, _fd, update) => update(undefined));
			ops.undo(granted);
		},
	};
};
