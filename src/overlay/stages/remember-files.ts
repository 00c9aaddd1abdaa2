/**
 * Remembers the content that clients write to or read from the servers, so that a file that has just changed stays
 * readable without quorum. Any content that cannot be remembered removes the entry, so reads never go back (P4).
 */
import {crc32} from 'node:zlib';
import {type FilesystemOps} from '../../fuse/filesystem.ts';
import {countLinks, getIno, getSize, normalizeStatx} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {STATX, STATX_SIZE} from '../../system/posix/statx.ts';
import {type ThreadContext} from '../context.ts';
import {statCached} from '../inode-resolver.ts';
import {LEASED_MIRROR} from '../tables/current-root.ts';
import {
	hasSameAccess,
	RECENT_MAX_BYTES,
	type RecentFile,
	type RecentFiles,
	type RecentName,
	type RecentVersion,
} from '../tables/recent-files.ts';

const EMPTY = Buffer.alloc(0);

/** Returns undefined for a file that is too large, or that can change through another name. */
const toVersion = (attributes: Buffer | undefined, content: Buffer): RecentVersion | undefined => {
	if (attributes === undefined || countLinks(attributes) !== 1 || content.length > RECENT_MAX_BYTES)
		return undefined;
	const statx = normalizeStatx(attributes);
	statx.writeBigUInt64LE(BigInt(content.length), STATX.size);
	statx.writeBigUInt64LE(BigInt(Math.ceil(content.length / 512)), STATX.blocks);
	return {statx, content, crc: crc32(content)};
};

/** Whether a local client has emptied the file and is about to write it. Its last complete version stays meanwhile. */
const isEmptied = ({writer, written}: RecentFile): boolean => writer !== 0 && written === 0;

/** Applies the results of one thread's requests to the table. */
class RecentTracker {
	/** `RecentFiles.clock` at the start of the current operation. */
	#startedAt = 0;
	readonly #ctx: ThreadContext;
	readonly #table: RecentFiles;
	readonly #statx = Buffer.alloc(STATX_SIZE);

	constructor(ctx: ThreadContext, table: RecentFiles) {
		this.#ctx = ctx;
		this.#table = table;
	}

	/** Runs an operation, and passes its result to `note` if it succeeds. */
	track<T>(run: () => T | Errno, note: (result: T) => void): T | Errno {
		this.#startedAt = this.#table.clock;
		const result = run();
		if (!isErrno(result)) note(result);
		return result;
	}

	/** Identifies an inode by its last known name, or a name in that directory. */
	#locate(nodeid: number, name?: Buffer): RecentName | undefined {
		const dentry = name === undefined ? this.#ctx.inodes.getDentry(nodeid) : {parent: nodeid, name};
		return dentry && {directory: this.#ctx.inoOf(dentry.parent), name: dentry.name};
	}

	/** Changes an existing entry. If an overlapping request has stored other content, their order is unknown. */
	#change(nodeid: number, change: (file: RecentFile) => RecentFile | undefined): void {
		const key = this.#locate(nodeid);
		if (key === undefined) return;
		this.#table.update(key, (file, changedAt) => {
			const next = file && change(file);
			if (file === undefined || next === file) return file;
			const isOrdered = ((changedAt - this.#startedAt) | 0) <= 0 || next?.version?.crc === file.version?.crc;
			return isOrdered && file.ino === this.#ctx.inoOf(nodeid) ? next : undefined;
		});
	}

	/** Returns the attributes that the kernel has cached for the private mount. */
	#stat(fh: number): Buffer | undefined {
		const handle = this.#ctx.handles.pin(fh);
		const result = handle && this.#ctx.reopener.unpinAfter(handle, () => statCached(handle.fd, this.#statx));
		return result === 0 ? this.#statx : undefined;
	}

	forget(nodeid: number, name?: Buffer): void {
		const key = this.#locate(nodeid, name);
		if (key !== undefined) this.#table.update(key, () => undefined);
	}

	/** @param writer The handle if the file is empty now, otherwise 0. */
	noteOpen(nodeid: number, writer: number): void {
		const [key, ino] = [this.#locate(nodeid), this.#ctx.inoOf(nodeid)];
		if (key === undefined) return;
		this.#table.update(key, (file, changedAt) => {
			if (file?.ino === ino && writer === 0) return file;
			const isOvertaken = file !== undefined && file.ino !== ino && ((changedAt - this.#startedAt) | 0) > 0;
			return isOvertaken ? undefined : {ino, writer, written: 0, version: file?.version};
		});
	}

	noteAttributes(nodeid: number, statx: Buffer): void {
		this.#change(nodeid, file => {
			const {version} = file;
			if (version !== undefined && !hasSameAccess(version.statx, statx)) return {...file, version: undefined};
			// The kernel sends no READ for an empty file.
			const isRead = getSize(statx) === 0 && !isEmptied(file) && version?.content.length !== 0;
			return isRead ? {...file, version: toVersion(statx, EMPTY)} : file;
		});
	}

	noteSetattr(nodeid: number, statx: Buffer): void {
		this.#change(nodeid, file => {
			const {version} = file;
			const isSameFile = version !== undefined && getIno(version.statx) === file.ino;
			// New permissions may be meant for other content, unless this version is still being written.
			const isKept =
				isSameFile && (hasSameAccess(version.statx, statx) || (file.writer !== 0 && file.written > 0));
			return {...file, version: isKept ? toVersion(statx, version.content) : undefined};
		});
	}

	noteRead(nodeid: number, fh: number, offset: number, data: Buffer, isAtEnd: boolean): void {
		const statx = offset === 0 ? this.#stat(fh) : undefined;
		const version = statx && (isAtEnd || getSize(statx) === data.length) ? toVersion(statx, data) : undefined;
		this.#change(nodeid, file => {
			const isKnown = file.version?.content
				.subarray(offset, isAtEnd ? undefined : offset + data.length)
				.equals(data);
			return version === undefined && isKnown === true ? file : {...file, version};
		});
	}

	noteWrite(nodeid: number, fh: number, offset: number, data: Buffer): void {
		const written = offset + data.length;
		const statx = written > RECENT_MAX_BYTES ? undefined : this.#stat(fh);
		this.#change(nodeid, file => {
			const head = offset === 0 ? EMPTY : file.version?.content;
			if (statx === undefined || file.writer !== fh || file.written !== offset || head?.length !== offset)
				return undefined;
			return {...file, written, version: toVersion(statx, Buffer.concat([head, data]))};
		});
	}

	/** @param isComplete False after a failed write, which leaves the last complete version. */
	endWriting(nodeid: number, fh: number, isComplete: boolean): void {
		// The open of such a handle has not reached this stage.
		if (this.#ctx.handles.peek(fh)?.generation === LEASED_MIRROR) return;
		this.#startedAt = this.#table.clock;
		this.#change(nodeid, file => {
			if (file.writer !== fh) return file;
			return {...file, writer: 0, version: isComplete && isEmptied(file) ? undefined : file.version};
		});
	}

	noteRename(parent: number, name: Buffer, newParent: number, newName: Buffer): void {
		const file = this.#table.get(this.#locate(parent, name)!);
		const moved = BigInt(`0x${this.#ctx.moved?.ino ?? 0}`);
		const isKnown = file?.version !== undefined && getIno(file.version.statx) === moved;
		this.forget(parent, name);
		this.#table.update(this.#locate(newParent, newName)!, (replaced, changedAt) => {
			// A read that overlaps with the rename may have seen a later file.
			const isOvertaken = replaced !== undefined && ((changedAt - this.#startedAt) | 0) > 0;
			return isKnown && !isOvertaken ? file : undefined;
		});
	}
}

/** Stage that maintains `RecentFiles`. It makes no request to the servers. */
export const withRecentFiles = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	table: RecentFiles,
): FilesystemOps => {
	const files = new RecentTracker(ctx, table);
	const forgetting = <T>(result: T, nodeid: number, name?: Buffer): T => {
		if (!isErrno(result)) files.forget(nodeid, name);
		return result;
	};
	return {
		...ops,
		...contentOperations(ops, files),
		lookup(caller, parent, name) {
			const entry = files.track(
				() => ops.lookup(caller, parent, name),
				({nodeid, statx}) =>
					nodeid === 0 ? files.forget(parent, name) : files.noteAttributes(nodeid, statx),
			);
			if (entry === Errno.ENOENT) files.forget(parent, name);
			return entry;
		},
		getattr: (caller, nodeid, fh) =>
			files.track(
				() => ops.getattr(caller, nodeid, fh),
				({statx}) => files.noteAttributes(nodeid, statx),
			),
		setattr: (caller, nodeid, change) =>
			files.track(
				() => ops.setattr(caller, nodeid, change),
				({statx}) => (change.size === undefined ? files.noteSetattr(nodeid, statx) : files.forget(nodeid)),
			),
		rename: (caller, parent, name, newParent, newName, flags) =>
			files.track(
				() => ops.rename(caller, parent, name, newParent, newName, flags),
				() => files.noteRename(parent, name, newParent, newName),
			),
		link(caller, nodeid, ...rest) {
			// Afterwards, the inode is known by its new name.
			files.forget(nodeid);
			return ops.link(caller, nodeid, ...rest);
		},
		unlink: (caller, parent, name) => forgetting(ops.unlink(caller, parent, name), parent, name),
		fallocate: (...args) => forgetting(ops.fallocate(...args), args[1]),
		copyFileRange: (...args) => forgetting(ops.copyFileRange(...args), args[2].nodeid),
		setxattr: (...args) => forgetting(ops.setxattr(...args), args[1]),
		removexattr: (...args) => forgetting(ops.removexattr(...args), args[1]),
	};
};

const contentOperations = (ops: FilesystemOps, files: RecentTracker): Partial<FilesystemOps> => ({
	open: (caller, nodeid, flags, kill) =>
		files.track(
			() => ops.open(caller, nodeid, flags, kill),
			({fh}) => files.noteOpen(nodeid, (flags & O.TRUNC) === 0 ? 0 : fh),
		),
	create: (...args) =>
		files.track(
			() => ops.create(...args),
			({entry, open}) => files.noteOpen(entry.nodeid, getSize(entry.statx) === 0 ? open.fh : 0),
		),
	read: (caller, nodeid, fh, offset, into) =>
		files.track(
			() => ops.read(caller, nodeid, fh, offset, into),
			count => files.noteRead(nodeid, fh, Number(offset), into.subarray(0, count), count < into.length),
		),
	write(caller, nodeid, fh, offset, flags, data, kill) {
		const result = files.track(
			() => ops.write(caller, nodeid, fh, offset, flags, data, kill),
			count => files.noteWrite(nodeid, fh, Number(offset), data.subarray(0, count)),
		);
		if (result < 0) files.endWriting(nodeid, fh, false);
		return result;
	},
	release(caller, nodeid, fh, owner) {
		files.endWriting(nodeid, fh, true);
		ops.release(caller, nodeid, fh, owner);
	},
});
