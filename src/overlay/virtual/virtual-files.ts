/**
 * The operations on `/etc/hekafs/.hekafs/` and its files. They are answered from memory and never wait for the backing
 * filesystem (invariant P5).
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {
	type Attributes,
	type AttrReply,
	type Caller,
	type DirSink,
	type Entry,
	type FilesystemOps,
	type OpenReply,
	type SetAttr,
} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {type StatfsReply} from '../../fuse/wire/reply.ts';
import {formatReason} from '../../membership/reason.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {Errno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {DT} from '../../system/posix/names.ts';
import {STATX, STATX_SIZE, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {getLocalLinkTarget, LOCAL_LINK_NAME} from '../../system/util/local-link.ts';
import {type CurrentRoot, mirrorSerial} from '../tables/current-root.ts';
import {type FailedCalls} from '../tables/failed-calls.ts';
import {type StatusBuffer} from '../tables/status-buffer.ts';
import {isGlusterMetaName, isVirtualName} from './reserved-names.ts';
import {type Guard} from '../guard.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {NAME_MAX, ROOT_NODEID} from '../tables/inode-layout.ts';
import {
	CONTROL_COMMANDS,
	type ControlFileCommand,
	isVirtualInode,
	sentinelIndex,
	findSentinelNodeid,
	sentinelNodeidAt,
	sentinelRow,
	SENTINELS,
	VIRTUAL_DIRECTORY_NODEID,
	virtualIno,
} from './sentinels.ts';

const {EACCES, EBADF, EINVAL, EISDIR, ENFILE, ENODATA, ENOENT, EOPNOTSUPP, EPERM} = Errno;

/**
 * Ten years. The kernel should cache the directory's dentry and attributes permanently, because a new lookup needs the
 * root's inode lock, which a hung CREATE may hold.
 */
const FOREVER_MS = 315_360_000_000;

const CONTROL_NODEID = findSentinelNodeid(Buffer.from('control'));
const LOCAL_NODEID = findSentinelNodeid(Buffer.from(LOCAL_LINK_NAME));
const REASON_NODEIDS = new Set(['reason', 'degraded'].map(name => findSentinelNodeid(Buffer.from(name))));
const UNCONFIRMED_REASON = Buffer.from(`${formatReason(reasonFor.healthUnconfirmed())}\n`);
const MIRROR_REASON = reasonFor.readingMirror();
/** Longer than any command with its newline. */
const CONTROL_MAX_BYTES = 64;

const isControlCommand = (text: string): text is ControlFileCommand =>
	CONTROL_COMMANDS.some(command => command === text);

/** The statfs reply for the virtual directory. */
const NO_SPACE: StatfsReply = {
	blocks: 0n,
	bfree: 0n,
	bavail: 0n,
	files: 0n,
	ffree: 0n,
	bsize: 4096,
	namelen: NAME_MAX,
	frsize: 4096,
};

/** Wraps an operation that has the same result for every virtual inode. */
const ifVirtual =
	<const R, A extends readonly unknown[], T>(
		result: R,
		operation: (caller: Caller, nodeid: number, ...rest: A) => T,
	) =>
	(caller: Caller, nodeid: number, ...rest: A): R | T =>
		isVirtualInode(nodeid) ? result : operation(caller, nodeid, ...rest);

/** Stage that serves requests for virtual inodes and forwards all others. */
export const withVirtual = (backing: FilesystemOps, virtual: VirtualFiles): FilesystemOps => ({
	...backing,
	...nameHandlers(backing, virtual),
	...fileHandlers(backing, virtual),
	...unsupportedHandlers(backing),
});

/** Nothing can be created, renamed or removed in the virtual directory. */
const nameHandlers = (backing: FilesystemOps, virtual: VirtualFiles): Partial<FilesystemOps> => ({
	lookup(caller, parent, name) {
		if (isVirtualName(parent, name)) return virtual.directoryEntry();
		if (isGlusterMetaName(parent, name)) return ENOENT;
		return isVirtualInode(parent) ? virtual.lookup(parent, name) : backing.lookup(caller, parent, name);
	},
	symlink: ifVirtual(EPERM, backing.symlink),
	mknod: ifVirtual(EPERM, backing.mknod),
	mkdir: ifVirtual(EPERM, backing.mkdir),
	unlink: ifVirtual(EPERM, backing.unlink),
	rmdir: ifVirtual(EPERM, backing.rmdir),
	rename: (caller, parent, name, newParent, ...rest) =>
		isVirtualInode(parent) || isVirtualInode(newParent)
			? EPERM
			: backing.rename(caller, parent, name, newParent, ...rest),
	link: (caller, nodeid, newParent, newName) =>
		isVirtualInode(nodeid) || isVirtualInode(newParent)
			? EPERM
			: backing.link(caller, nodeid, newParent, newName),
	create: ifVirtual(EPERM, backing.create),
	tmpfile: ifVirtual(EPERM, backing.tmpfile),
});

const fileHandlers = (backing: FilesystemOps, virtual: VirtualFiles): Partial<FilesystemOps> => ({
	getattr: (caller, nodeid, fh) =>
		isVirtualInode(nodeid) ? virtual.getattr(nodeid) : backing.getattr(caller, nodeid, fh),
	setattr: (caller, nodeid, change) =>
		isVirtualInode(nodeid) ? virtual.setattr(nodeid, change) : backing.setattr(caller, nodeid, change),
	readlink(caller, nodeid, into) {
		if (nodeid === LOCAL_NODEID) return getLocalLinkTarget().copy(into);
		return isVirtualInode(nodeid) ? EINVAL : backing.readlink(caller, nodeid, into);
	},
	open: (caller, nodeid, flags, ...rest) =>
		isVirtualInode(nodeid) ? virtual.open(nodeid, flags) : backing.open(caller, nodeid, flags, ...rest),
	read: (caller, nodeid, fh, offset, into) =>
		isVirtualInode(nodeid)
			? virtual.read(nodeid, fh, offset, into)
			: backing.read(caller, nodeid, fh, offset, into),
	write: (caller, nodeid, fh, offset, flags, data, ...rest) =>
		isVirtualInode(nodeid)
			? virtual.write(caller, nodeid, data)
			: backing.write(caller, nodeid, fh, offset, flags, data, ...rest),
	flush: ifVirtual(0, backing.flush),
	release(caller, nodeid, fh, flockOwner) {
		if (isVirtualInode(nodeid)) virtual.release(fh);
		else backing.release(caller, nodeid, fh, flockOwner);
	},
	fsync: ifVirtual(0, backing.fsync),
	opendir: (caller, nodeid, flags) =>
		isVirtualInode(nodeid) ? virtual.opendir(nodeid) : backing.opendir(caller, nodeid, flags),
	readdir: (caller, nodeid, fh, offset, sink) =>
		isVirtualInode(nodeid)
			? virtual.readdir(offset, sink)
			: backing.readdir(caller, nodeid, fh, offset, sink),
	releasedir(caller, nodeid, fh) {
		if (isVirtualInode(nodeid)) virtual.release(fh);
		else backing.releasedir(caller, nodeid, fh);
	},
	fsyncdir: ifVirtual(0, backing.fsyncdir),
	statfs: ifVirtual(NO_SPACE, backing.statfs),
});

const unsupportedHandlers = (backing: FilesystemOps): Partial<FilesystemOps> => ({
	setxattr: ifVirtual(EOPNOTSUPP, backing.setxattr),
	getxattr: ifVirtual(ENODATA, backing.getxattr),
	listxattr: ifVirtual(0, backing.listxattr),
	removexattr: ifVirtual(EOPNOTSUPP, backing.removexattr),
	fallocate: ifVirtual(EOPNOTSUPP, backing.fallocate),
	lseek: ifVirtual(EINVAL, backing.lseek),
	// The kernel falls back to read and write.
	copyFileRange: (caller, from, to, length) =>
		isVirtualInode(from.nodeid) || isVirtualInode(to.nodeid)
			? EOPNOTSUPP
			: backing.copyFileRange(caller, from, to, length),
	getlk: ifVirtual(EOPNOTSUPP, backing.getlk),
	setlk: ifVirtual(EOPNOTSUPP, backing.setlk),
});

/** Dependencies of `VirtualFiles`. */
export interface VirtualParts {
	readonly statusBuffer: StatusBuffer;
	readonly root: Pick<CurrentRoot, 'generation'>;
	readonly failures: FailedCalls;
	readonly handles: HandleTable;
	readonly guard: Guard;
	readonly onControl: (command: ControlFileCommand) => void;
}

/** Implements the FUSE operations on the virtual directory and the sentinels. Failures are negative errnos. */
export class VirtualFiles {
	readonly #parts: VirtualParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	readonly #startedMs = Date.now();

	constructor(parts: VirtualParts) {
		this.#parts = parts;
	}

	/** Returns the virtual directory as an entry of the root. */
	directoryEntry(): Entry {
		return this.#entry(VIRTUAL_DIRECTORY_NODEID, FOREVER_MS);
	}

	/** Looks up a sentinel. The entry is not cacheable, so a change of the write gate shows immediately. */
	lookup(parent: number, name: Buffer): Entry | Errno {
		const nodeid = parent === VIRTUAL_DIRECTORY_NODEID ? findSentinelNodeid(name) : undefined;
		if (nodeid === undefined || !this.#exists(nodeid)) return ENOENT;
		return this.#entry(nodeid, 0);
	}

	/** Returns -ENOENT for a sentinel that does not currently exist. */
	getattr(nodeid: number): AttrReply | Errno {
		if (!this.#exists(nodeid)) return ENOENT;
		const attrTimeoutMs = nodeid === VIRTUAL_DIRECTORY_NODEID ? FOREVER_MS : 0;
		return {...this.#attributes(nodeid), attrTimeoutMs};
	}

	/** Permits only the truncation with which `echo verify >control` begins. Anything else yields -EPERM. */
	setattr(nodeid: number, change: SetAttr): AttrReply | Errno {
		const {mode, uid, gid, atime, mtime, size} = change;
		const others = [mode, uid, gid, atime, mtime].some(value => value !== undefined);
		if (nodeid !== CONTROL_NODEID || others || size === undefined) return EPERM;
		return this.getattr(nodeid);
	}

	/** Takes a snapshot of the sentinel's content. `control` is write-only and all others are read-only (-EACCES). */
	open(nodeid: number, flags: number): OpenReply | Errno {
		if (nodeid === VIRTUAL_DIRECTORY_NODEID) return EISDIR;
		if (!this.#exists(nodeid)) return ENOENT;
		const writing = (flags & O.ACCMODE) !== O.RDONLY;
		// Root passes the kernel's permission check, so the access mode is enforced here.
		if (writing !== (nodeid === CONTROL_NODEID)) return EACCES;
		const text = this.#readText(nodeid);
		const fh = this.#parts.handles.openText(nodeid, flags, text);
		return fh === 0 ? ENFILE : {fh, openFlags: FOPEN.DIRECT_IO};
	}

	/** Reads from the handle's snapshot and returns the number of bytes. */
	read(nodeid: number, fh: number, offset: bigint, into: Buffer): number {
		const count = this.#parts.handles.readText(fh, Number(offset), into);
		// Without a snapshot, the text may change between two reads.
		if (count === undefined) return this.#readText(nodeid).subarray(Number(offset)).copy(into);
		return count < 0 ? EBADF : count;
	}

	/**
	 * Accepts one command per write, with or without a newline. Returns -EPERM for non-root callers and -EINVAL for an
	 * unknown command.
	 */
	write(caller: Caller, nodeid: number, data: Buffer): number {
		if (nodeid !== CONTROL_NODEID) return EPERM;
		if (caller.uid !== 0) return EPERM;
		const command = data.length <= CONTROL_MAX_BYTES ? data.toString('latin1').trim() : '';
		if (!isControlCommand(command)) return EINVAL;
		this.#parts.onControl(command);
		return data.length;
	}

	/** Opens the virtual directory. Returns -ENFILE if the handle table is full. */
	opendir(nodeid: number): OpenReply | Errno {
		if (nodeid !== VIRTUAL_DIRECTORY_NODEID) return Errno.ENOTDIR;
		const fh = this.#parts.handles.openText(nodeid, 0, Buffer.alloc(0));
		return fh === 0 ? ENFILE : {fh, openFlags: 0};
	}

	/**
	 * Lists the existing sentinels. Cookies index the list of all sentinels, so they stay valid when some appear or
	 * disappear.
	 */
	readdir(offset: bigint, sink: DirSink): 0 {
		let next = offset;
		if (next === 0n && sink.add(Buffer.from('.'), virtualIno(VIRTUAL_DIRECTORY_NODEID), DT.DIR, 1n))
			next = 1n;
		if (next === 1n && sink.add(Buffer.from('..'), BigInt(ROOT_NODEID), DT.DIR, 2n)) next = 2n;
		if (next < 2n) return 0;
		for (let index = Number(next) - 2; index < SENTINELS.length; index++) {
			const nodeid = sentinelNodeidAt(index);
			const name = Buffer.from(SENTINELS[index]!.name);
			if (!this.#exists(nodeid)) continue;
			if (!sink.add(name, virtualIno(nodeid), nodeid === LOCAL_NODEID ? DT.LNK : DT.REG, BigInt(index + 3)))
				break;
		}
		return 0;
	}

	/** Closes a file or directory handle. */
	release(fh: number): void {
		this.#parts.handles.close(fh);
	}

	#readText(nodeid: number): Buffer {
		if (nodeid === LOCAL_NODEID) return getLocalLinkTarget();
		const {text} = this.#parts.statusBuffer.read(sentinelIndex(nodeid));
		return REASON_NODEIDS.has(nodeid) ? this.#addMirrorReason(this.#completeReasons(text)) : text;
	}

	/** Reads switch to the mirror before the main thread publishes that, and stay there while hekafsd stops. */
	#addMirrorReason(reasons: Buffer): Buffer {
		if (mirrorSerial(this.#parts.root.generation) === 0 || reasons.includes(`${MIRROR_REASON.code}\t`))
			return reasons;
		return Buffer.concat([reasons, Buffer.from(`${formatReason(MIRROR_REASON)}\n`)]);
	}

	/** Adds the reason that the main thread has yet to publish, or cannot because it is blocked. */
	#completeReasons(published: Buffer): Buffer {
		if (published.length === 0 && this.#parts.guard.view().state !== 'open') return UNCONFIRMED_REASON;
		const failure = this.#parts.failures.recent;
		if (failure === undefined) return published;
		const line = Buffer.from(`${formatReason(reasonFor.callsFailing(failure))}\n`);
		return published.includes(line) ? published : Buffer.concat([published, line]);
	}

	#exists(nodeid: number): boolean {
		if (nodeid === VIRTUAL_DIRECTORY_NODEID) return true;
		const gate = this.#parts.guard.view();
		const degraded = gate.degraded || this.#parts.failures.recent !== undefined;
		return sentinelRow(nodeid)?.exists({...gate, degraded}) ?? false;
	}

	#entry(nodeid: number, timeoutMs: number): Entry {
		const {statx} = this.#attributes(nodeid);
		return {statx, nodeid, generation: 0, entryTimeoutMs: timeoutMs, attrTimeoutMs: timeoutMs};
	}

	/** Attributes of the virtual directory or of one of its files, as a `struct statx`. */
	#attributes(nodeid: number): Attributes {
		const row = sentinelRow(nodeid);
		const index = sentinelIndex(nodeid);
		const text = row === undefined ? undefined : this.#parts.statusBuffer.describe(index);
		const published = nodeid === CONTROL_NODEID ? 0 : (text?.length ?? 0);
		const type = nodeid === LOCAL_NODEID ? S_IFLNK : S_IFREG;
		const length = REASON_NODEIDS.has(nodeid) || type === S_IFLNK ? this.#readText(nodeid).length : published;
		const changedMs = text !== undefined && text.changedMs !== 0 ? text.changedMs : this.#startedMs;
		const out = this.#statx;
		out.writeUInt32LE(4096, STATX.blksize);
		out.writeUInt32LE(row === undefined ? 2 : 1, STATX.nlink);
		out.writeUInt16LE(row === undefined ? S_IFDIR | 0o555 : type | row.mode, STATX.mode);
		out.writeBigUInt64LE(virtualIno(nodeid), STATX.ino);
		out.writeBigUInt64LE(BigInt(length), STATX.size);
		out.writeBigUInt64LE(BigInt(Math.ceil(length / 512)), STATX.blocks);
		for (const [sec, nsec] of [
			[STATX.atimeSec, STATX.atimeNsec],
			[STATX.mtimeSec, STATX.mtimeNsec],
			[STATX.ctimeSec, STATX.ctimeNsec],
		] as const) {
			out.writeBigInt64LE(BigInt(Math.floor(changedMs / 1000)), sec);
			out.writeUInt32LE((changedMs % 1000) * 1_000_000, nsec);
		}
		return {statx: out};
	}
}
