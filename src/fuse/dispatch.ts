/** Decodes a parsed request, calls the filesystem operation for its opcode, and encodes the reply. */
import {readNameLength} from '../system/posix/names.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {F} from '../system/posix/locks.ts';
import {STATX} from '../system/posix/statx.ts';
import {
	type Attributes,
	type AttrReply,
	type Caller,
	type DirSink,
	type Entry,
	type FilesystemOps,
	type LockRequest,
	type OpenReply,
	type SetAttr,
	RETRY_LATER,
	type CreateReply,
} from './filesystem.ts';
import {
	ENTRY_OUT_SIZE,
	FATTR,
	FUSE_FSYNC_FDATASYNC,
	FUSE_GETATTR_FH,
	FUSE_LK_FLOCK,
	FUSE_OPEN_KILL_SUIDGID,
	FUSE_RELEASE_FLOCK_UNLOCK,
	FUSE_WRITE_KILL_SUIDGID,
	OPCODE,
	OPCODE_LIMIT,
	type OpcodeName,
	OPEN_OUT_SIZE,
	OUT_HEADER_SIZE,
} from './wire/abi.ts';
import {direntSize, type ReplyBuffer} from './wire/reply.ts';
import {type RequestBuffer} from './wire/request.ts';

/** Decodes the struct fuse_lk_in of a GETLK, SETLK or SETLKW request. */
export const decodeLockRequest = (r: RequestBuffer): LockRequest => ({
	fh: r.fh,
	owner: r.uint64(48),
	start: r.uint64(56),
	end: r.uint64(64),
	type: r.uint32(72),
	pid: r.uint32(76),
	flock: (r.uint32(80) & FUSE_LK_FLOCK) !== 0,
	request: r.uniqueLow | 0,
});

const decodeTime = (
	r: RequestBuffer,
	bit: number,
	nowBit: number,
	secAt: number,
	nsecAt: number,
): SetAttr['atime'] => {
	const valid = r.uint32(40);
	if ((valid & bit) === 0) return undefined;
	return (valid & nowBit) !== 0 ? 'now' : {sec: r.int64(secAt), nsec: r.uint32(nsecAt)};
};

/** Decodes struct fuse_setattr_in. */
const decodeSetAttr = (r: RequestBuffer): SetAttr => {
	const valid = r.uint32(40);
	return {
		fh: (valid & FATTR.FH) !== 0 ? r.uint32(48) & 0x7fff_ffff : undefined,
		mode: (valid & FATTR.MODE) !== 0 ? r.uint32(108) : undefined,
		uid: (valid & FATTR.UID) !== 0 ? r.uint32(116) : undefined,
		gid: (valid & FATTR.GID) !== 0 ? r.uint32(120) : undefined,
		size: (valid & FATTR.SIZE) !== 0 ? r.uint64(56) : undefined,
		atime: decodeTime(r, FATTR.ATIME, FATTR.ATIME_NOW, 72, 96),
		mtime: decodeTime(r, FATTR.MTIME, FATTR.MTIME_NOW, 80, 100),
		killSuidgid: (valid & FATTR.KILL_SUIDGID) !== 0,
	};
};

const copy64 = (out: Uint32Array, to: number, from: DataView, at: number): void => {
	out[to] = from.getUint32(at, true);
	out[to + 1] = from.getUint32(at + 4, true);
};

/** Encodes attributes for one thread. Caches a view of the last statx buffer, which rarely changes. */
class AttributeEncoder {
	readonly #reply: ReplyBuffer;
	#statx: Buffer | undefined;
	#view: DataView = new DataView(new ArrayBuffer(0));

	constructor(reply: ReplyBuffer) {
		this.#reply = reply;
	}

	/** Writes fuse_attr_out as the whole payload, and returns its size. */
	attrOut(value: AttrReply): number {
		const {u32} = this.#reply;
		this.#reply.putNumber(16, Math.trunc(value.attrTimeoutMs / 1000));
		u32[6] = (value.attrTimeoutMs % 1000) * 1_000_000;
		u32[7] = 0;
		this.#attr(32, value);
		// fuse_attr.mtimensec
		if (value.invalidatesPages === true) u32[21] = Math.floor(Math.random() * 1e9);
		return 104;
	}

	/** Writes fuse_entry_out at `offset`, and returns its size. */
	entryOut(offset: number, entry: Entry): number {
		const reply = this.#reply;
		const at = offset >>> 2;
		reply.putNumber(offset, entry.nodeid);
		reply.putNumber(offset + 8, entry.generation);
		reply.putNumber(offset + 16, Math.trunc(entry.entryTimeoutMs / 1000));
		reply.putNumber(offset + 24, Math.trunc(entry.attrTimeoutMs / 1000));
		reply.u32[at + 8] = (entry.entryTimeoutMs % 1000) * 1_000_000;
		reply.u32[at + 9] = (entry.attrTimeoutMs % 1000) * 1_000_000;
		this.#attr(offset + 40, entry);
		return ENTRY_OUT_SIZE;
	}

	/** Writes fuse_attr at `offset`. Copies 32-bit halves to avoid allocating bigints on the hottest path. */
	#attr(offset: number, attributes: Attributes): void {
		const {statx} = attributes;
		if (statx !== this.#statx) {
			this.#statx = statx;
			this.#view = new DataView(statx.buffer, statx.byteOffset, statx.length);
		}
		const view = this.#view;
		const out = this.#reply.u32;
		const at = offset >>> 2;
		copy64(out, at + 0, view, STATX.ino);
		copy64(out, at + 2, view, STATX.size);
		copy64(out, at + 4, view, STATX.blocks);
		copy64(out, at + 6, view, STATX.atimeSec);
		copy64(out, at + 8, view, STATX.mtimeSec);
		copy64(out, at + 10, view, STATX.ctimeSec);
		out[at + 12] = view.getUint32(STATX.atimeNsec, true);
		out[at + 13] = view.getUint32(STATX.mtimeNsec, true);
		out[at + 14] = view.getUint32(STATX.ctimeNsec, true);
		out[at + 15] = view.getUint16(STATX.mode, true);
		out[at + 16] = view.getUint32(STATX.nlink, true);
		out[at + 17] = view.getUint32(STATX.uid, true);
		out[at + 18] = view.getUint32(STATX.gid, true);
		out[at + 19] = encodeDevice(view.getUint32(STATX.rdevMajor, true), view.getUint32(STATX.rdevMinor, true));
		out[at + 20] = view.getUint32(STATX.blksize, true);
		out[at + 21] = 0;
	}
}

/** Encodes a device number like new_encode_dev() in include/linux/kdev_t.h. */
export const encodeDevice = (major: number, minor: number): number =>
	((minor & 0xff) | (major << 8) | ((minor & ~0xff) << 12)) >>> 0;

/** Collects the entries of one listing in the reply buffer. One per thread, `reset` for each request. */
class DirBuffer implements DirSink {
	readonly #reply: ReplyBuffer;
	#at = OUT_HEADER_SIZE;
	#end = OUT_HEADER_SIZE;

	constructor(reply: ReplyBuffer) {
		this.#reply = reply;
	}

	/**
	 * Starts a new listing.
	 * @param size The size of the kernel's buffer, in bytes.
	 */
	reset(size: number): void {
		this.#at = OUT_HEADER_SIZE;
		this.#end = OUT_HEADER_SIZE + Math.min(size, this.#reply.capacity);
	}

	/** Bytes of payload so far. */
	get size(): number {
		return this.#at - OUT_HEADER_SIZE;
	}

	add(name: Buffer, ino: bigint, dtype: number, nextOffset: bigint): boolean {
		if (!this.#hasRoomFor(name.length)) return false;
		this.#at = this.#reply.putDirent(this.#at, name, ino, dtype, nextOffset);
		return true;
	}

	addRecord(records: Buffer, words: Uint32Array, at: number): boolean {
		const nameLength = readNameLength(records, at);
		if (!this.#hasRoomFor(nameLength)) return false;
		this.#at = this.#reply.putRecord(this.#at, records, words, at, nameLength);
		return true;
	}

	#hasRoomFor(nameLength: number): boolean {
		return this.#at + direntSize(nameLength) <= this.#end;
	}
}

/** A handler result: the request gets no reply. */
export const NO_REPLY = 0x7fff_ffff;
/** A handler result: the lock is held by another owner, so the request is parked and retried (lock-waits.ts). */
export const WOULD_BLOCK = 0x7fff_fffe;

/** The kernel rejects a reply with a larger errno. The client then keeps waiting and cannot even be killed. */
const ERRNO_MAX = 511;

type Handler = (d: Dispatcher, r: RequestBuffer) => number;

/** The caller's credentials, read lazily from the request buffer. */
class RequestCaller implements Caller {
	readonly #request: RequestBuffer;

	constructor(request: RequestBuffer) {
		this.#request = request;
	}
	get unique(): bigint {
		return this.#request.uint64(8);
	}
	get uid(): number {
		return this.#request.uint32(24);
	}
	get gid(): number {
		return this.#request.uint32(28);
	}
	get pid(): number {
		return this.#request.uint32(32);
	}
	get suppGroup(): number | undefined {
		return this.#request.suppGroup();
	}
}

/** Turns requests into replies. Each thread has its own instance. */
export class Dispatcher {
	readonly ops: FilesystemOps;
	readonly request: RequestBuffer;
	readonly reply: ReplyBuffer;
	readonly encoder: AttributeEncoder;
	readonly directory: DirBuffer;
	readonly caller: Caller;
	/** The node ID and handle that the last reply granted, for `undo`; 0 and -1 if none. */
	grantedNodeid = 0;
	grantedHandle = -1;
	/** Whether the last `run` took a lock where the owner had none. */
	grantedLock = false;

	constructor(ops: FilesystemOps, request: RequestBuffer, reply: ReplyBuffer) {
		this.ops = ops;
		this.request = request;
		this.reply = reply;
		this.encoder = new AttributeEncoder(reply);
		this.directory = new DirBuffer(reply);
		this.caller = new RequestCaller(request);
	}

	/**
	 * Runs the request in the request buffer.
	 * @returns The size of the payload in `reply`, a negative errno, NO_REPLY or WOULD_BLOCK.
	 * @throws Any exception of the operation; Error if its result is not a valid errno.
	 */
	run(): number {
		this.grantedNodeid = 0;
		this.grantedHandle = -1;
		this.grantedLock = false;
		// HANDLERS is `BY_NAME`, indexed by opcode.
		const handler = HANDLERS[this.request.opcode];
		if (handler === undefined) return Errno.ENOSYS;
		const result = handler(this, this.request);
		if (result === RETRY_LATER) return WOULD_BLOCK;
		if (result < -ERRNO_MAX) throw new Error(`${result} is not a valid errno`);
		// The kernel caches ENOSYS for the life of the mount, and would never send this opcode again.
		return result === Errno.ENOSYS ? Errno.EOPNOTSUPP : result;
	}

	/**
	 * Rolls back the lookup references, handle and lock that the last `run` granted, after its reply was not delivered.
	 */
	undo(result: number): void {
		if (result < 0) return;
		if (this.grantedNodeid !== 0 || this.grantedHandle >= 0)
			this.ops.undo({
				...(this.grantedNodeid !== 0 && {nodeid: this.grantedNodeid}),
				...(this.grantedHandle >= 0 && {fh: this.grantedHandle}),
			});
		if (this.grantedLock)
			this.ops.setlk(this.caller, this.request.nodeid, {
				...decodeLockRequest(this.request),
				type: F.UNLCK,
				undoes: true,
			});
	}

	/** Returns the request's file handle, including the optional one of GETATTR and SETATTR; -1 if there is none. */
	decodeHandle(request: RequestBuffer): number {
		if (request.opcode === OPCODE.GETATTR && (request.uint32(40) & FUSE_GETATTR_FH) !== 0)
			return request.uint32(48) & 0x7fff_ffff;
		if (request.opcode === OPCODE.SETATTR && (request.uint32(40) & FATTR.FH) !== 0)
			return request.uint32(48) & 0x7fff_ffff;
		return request.fh;
	}

	/** Encodes fuse_entry_out. Returns the payload size, or passes a negative errno through. */
	encodeEntry(value: Entry | Errno): number {
		if (isErrno(value)) return value;
		this.grantedNodeid = value.nodeid;
		return this.encoder.entryOut(OUT_HEADER_SIZE, value);
	}

	/** Encodes fuse_attr_out. Returns the payload size, or passes a negative errno through. */
	encodeAttr(value: AttrReply | Errno): number {
		return isErrno(value) ? value : this.encoder.attrOut(value);
	}

	/** Encodes fuse_open_out. Returns the payload size, or passes a negative errno through. */
	encodeOpen(value: OpenReply | Errno): number {
		if (isErrno(value)) return value;
		this.grantedHandle = value.fh;
		this.reply.putOpen(OUT_HEADER_SIZE, value.fh, value.openFlags);
		return OPEN_OUT_SIZE;
	}

	/** Encodes the reply to CREATE or TMPFILE. Returns the payload size, or passes a negative errno through. */
	encodeCreate(value: CreateReply | Errno): number {
		if (isErrno(value)) return value;
		this.encodeEntry(value.entry);
		this.grantedHandle = value.open.fh;
		this.reply.putOpen(OUT_HEADER_SIZE + ENTRY_OUT_SIZE, value.open.fh, value.open.openFlags);
		return ENTRY_OUT_SIZE + OPEN_OUT_SIZE;
	}

	/** Runs READDIR. Returns the payload size or a negative errno. */
	runReaddir(): number {
		const r = this.request;
		this.directory.reset(r.uint32(56));
		const result = this.ops.readdir(this.caller, r.nodeid, r.fh, r.int64(48), this.directory);
		// The filesystem counts the entries added before a failure as listed, so they must reach the kernel.
		return result < 0 && this.directory.size === 0 ? result : this.directory.size;
	}

	/** Runs GETXATTR or LISTXATTR. A `size` of 0 requests only the size of the value. */
	runXattr(size: number, read: (into: Buffer) => number): number {
		const result = read(this.reply.payload(size));
		return result >= 0 && size === 0 ? this.reply.putSize(result) : result;
	}
}

const getlk: Handler = (d, r) => {
	const value = d.ops.getlk(d.caller, r.nodeid, decodeLockRequest(r));
	return isErrno(value) ? value : d.reply.putLock(value.start, value.end, value.type, value.pid);
};

const batchForget: Handler = (d, r) => {
	const count = r.uint32(40);
	for (let i = 0, at = 48; i < count; i++, at += 16) d.ops.forget(r.number(at), r.number(at + 8));
	return NO_REPLY;
};

const copyFileRange: Handler = (d, r) => {
	// `parse` validates only the first handle. Handles are below 2^31, so the upper half of the second must be 0 too.
	if (r.uint32(68) !== 0) return Errno.EBADF;
	const from = {nodeid: r.nodeid, fh: r.fh, offset: r.uint64(48)};
	const to = {nodeid: r.number(56), fh: r.uint32(64), offset: r.uint64(72)};
	const copied = d.ops.copyFileRange(d.caller, from, to, r.uint64(80));
	return isErrno(copied) ? copied : d.reply.putSize(copied);
};

const setlk: Handler = (d, r) => {
	const lock = decodeLockRequest(r);
	const result = d.ops.setlk(d.caller, r.nodeid, lock);
	d.grantedLock = result === 0 && lock.type !== F.UNLCK;
	return Math.min(result, 0);
};

/** Filesystems without ioctls return ENOTTY, not ENOSYS. */
const rejectIoctl: Handler = () => Errno.ENOTTY;
const emptyReply: Handler = () => 0;
const noReply: Handler = () => NO_REPLY;

const BY_NAME: Readonly<Record<OpcodeName, Handler>> = {
	LOOKUP: (d, r) => d.encodeEntry(d.ops.lookup(d.caller, r.nodeid, r.name!)),
	FORGET: (d, r) => (d.ops.forget(r.nodeid, r.number(40)), NO_REPLY),
	GETATTR: (d, r) => {
		const fh = d.decodeHandle(r);
		return d.encodeAttr(d.ops.getattr(d.caller, r.nodeid, fh < 0 ? undefined : fh));
	},
	SETATTR: (d, r) => d.encodeAttr(d.ops.setattr(d.caller, r.nodeid, decodeSetAttr(r))),
	READLINK: (d, r) => d.ops.readlink(d.caller, r.nodeid, d.reply.payload(4096)),
	SYMLINK: (d, r) => d.encodeEntry(d.ops.symlink(d.caller, r.nodeid, r.name!, r.secondName!)),
	MKNOD: (d, r) => d.encodeEntry(d.ops.mknod(d.caller, r.nodeid, r.name!, r.uint32(40), r.uint32(44))),
	MKDIR: (d, r) => d.encodeEntry(d.ops.mkdir(d.caller, r.nodeid, r.name!, r.uint32(40))),
	UNLINK: (d, r) => d.ops.unlink(d.caller, r.nodeid, r.name!),
	RMDIR: (d, r) => d.ops.rmdir(d.caller, r.nodeid, r.name!),
	RENAME: (d, r) => d.ops.rename(d.caller, r.nodeid, r.name!, r.number(40), r.secondName!, 0),
	RENAME2: (d, r) => d.ops.rename(d.caller, r.nodeid, r.name!, r.number(40), r.secondName!, r.uint32(48)),
	LINK: (d, r) => d.encodeEntry(d.ops.link(d.caller, r.number(40), r.nodeid, r.name!)),
	OPEN: (d, r) =>
		d.encodeOpen(d.ops.open(d.caller, r.nodeid, r.uint32(40), (r.uint32(44) & FUSE_OPEN_KILL_SUIDGID) !== 0)),
	READ: (d, r) => d.ops.read(d.caller, r.nodeid, r.fh, r.int64(48), d.reply.payload(r.uint32(56))),
	WRITE: (d, r) => {
		const kill = (r.uint32(60) & FUSE_WRITE_KILL_SUIDGID) !== 0;
		const written = d.ops.write(d.caller, r.nodeid, r.fh, r.int64(48), r.uint32(72), r.writeData(), kill);
		return isErrno(written) ? written : d.reply.putSize(written);
	},
	STATFS: (d, r) => {
		const value = d.ops.statfs(d.caller, r.nodeid);
		return isErrno(value) ? value : d.reply.putStatfs(value);
	},
	RELEASE: (d, r) => {
		const unlock = (r.uint32(52) & FUSE_RELEASE_FLOCK_UNLOCK) !== 0;
		d.ops.release(d.caller, r.nodeid, r.fh, unlock ? r.uint64(56) : undefined);
		return 0;
	},
	FSYNC: (d, r) => d.ops.fsync(d.caller, r.nodeid, r.fh, (r.uint32(48) & FUSE_FSYNC_FDATASYNC) !== 0),
	SETXATTR: (d, r) =>
		d.ops.setxattr(d.caller, r.nodeid, r.name!, r.memory.subarray(r.tail, r.end), r.uint32(44)),
	GETXATTR: (d, r) => d.runXattr(r.uint32(40), into => d.ops.getxattr(d.caller, r.nodeid, r.name!, into)),
	LISTXATTR: (d, r) => d.runXattr(r.uint32(40), into => d.ops.listxattr(d.caller, r.nodeid, into)),
	REMOVEXATTR: (d, r) => d.ops.removexattr(d.caller, r.nodeid, r.name!),
	FLUSH: (d, r) => d.ops.flush(d.caller, r.nodeid, r.fh, r.uint64(56)),
	// Handled once, before any worker starts (`handshake` in device.ts).
	INIT: () => Errno.EIO,
	OPENDIR: (d, r) => d.encodeOpen(d.ops.opendir(d.caller, r.nodeid, r.uint32(40))),
	READDIR: d => d.runReaddir(),
	// Not negotiated (wire/init.ts).
	READDIRPLUS: () => Errno.ENOSYS,
	RELEASEDIR: (d, r) => (d.ops.releasedir(d.caller, r.nodeid, r.fh), 0),
	FSYNCDIR: (d, r) => d.ops.fsyncdir(d.caller, r.nodeid, r.fh, (r.uint32(48) & FUSE_FSYNC_FDATASYNC) !== 0),
	GETLK: getlk,
	SETLK: setlk,
	SETLKW: (d, r) => {
		const result = setlk(d, r);
		return result === Errno.EAGAIN || result === Errno.EACCES ? WOULD_BLOCK : result;
	},
	// With default_permissions the kernel checks permissions itself and never sends this.
	ACCESS: emptyReply,
	CREATE: (d, r) => d.encodeCreate(d.ops.create(d.caller, r.nodeid, r.name!, r.uint32(40), r.uint32(44))),
	TMPFILE: (d, r) => d.encodeCreate(d.ops.tmpfile(d.caller, r.nodeid, r.uint32(40), r.uint32(44))),
	// Handled by serve.ts before dispatch.
	INTERRUPT: noReply,
	DESTROY: emptyReply,
	IOCTL: rejectIoctl,
	NOTIFY_REPLY: noReply,
	BATCH_FORGET: batchForget,
	FALLOCATE: (d, r) => d.ops.fallocate(d.caller, r.nodeid, r.fh, r.uint32(64), r.uint64(48), r.uint64(56)),
	LSEEK: (d, r) => {
		const at = d.ops.lseek(d.caller, r.nodeid, r.fh, r.int64(48), r.uint32(56));
		if (isErrno(at)) return at;
		if (at < 0n) return Number(at);
		d.reply.u64[2] = at;
		return 8;
	},
	COPY_FILE_RANGE: copyFileRange,
};

/** Whether the reply to an opcode is independent of the filesystem. Such a request never blocks. */
export const hasFixedReply = (opcode: number): boolean => {
	const handler = HANDLERS[opcode];
	return handler === emptyReply || handler === noReply || handler === rejectIoctl;
};

const HANDLERS: (Handler | undefined)[] = new Array<Handler | undefined>(OPCODE_LIMIT).fill(undefined);
for (const [name, opcode] of Object.entries(OPCODE)) HANDLERS[opcode] = BY_NAME[name as OpcodeName];
