/**
 * Parses a request in the read buffer: validates it once against its length, then reads its fields without copying.
 */
import {
	FUSE_EXT_GROUPS,
	IN_HEADER_SIZE,
	OPCODE,
	OPCODE_LIMIT,
	READ_BUFFER_SLACK,
	WRITE_DATA_OFFSET,
	type OpcodeName,
} from './abi.ts';

/** Why a message is not a valid request. A correct kernel causes none of these. */
export type ParseFailure = 'short' | 'length' | 'opcode' | 'number' | 'truncated' | 'name';

interface Shape {
	/** The size of the fixed struct after the header. */
	readonly fixed: number;
	/** The number of NUL-terminated strings after the struct. */
	readonly names: 0 | 1 | 2;
	/** The offset of the file handle in the message; 0 if there is none. */
	readonly fh: number;
	/** Whether the first string may contain a slash, because it is not a directory entry's name. */
	readonly slash?: boolean;
}

const s = (fixed: number, names: 0 | 1 | 2 = 0, fh = 0, slash = false): Shape => ({fixed, names, fh, slash});

/** For unsupported opcodes, whose body is never read. */
const UNREAD = s(0);

/**
 * The layout of each opcode's request. The sizes follow from the negotiated flags; SETXATTR uses the 8-byte struct.
 */
const SHAPES: Readonly<Record<OpcodeName, Shape>> = {
	LOOKUP: s(0, 1),
	FORGET: s(8),
	GETATTR: s(16),
	SETATTR: s(88),
	READLINK: s(0),
	SYMLINK: s(0, 2),
	MKNOD: s(16, 1),
	MKDIR: s(8, 1),
	UNLINK: s(0, 1),
	RMDIR: s(0, 1),
	RENAME: s(8, 2),
	LINK: s(8, 1),
	OPEN: s(8),
	READ: s(40, 0, 40),
	WRITE: s(40, 0, 40),
	STATFS: s(0),
	RELEASE: s(24, 0, 40),
	FSYNC: s(16, 0, 40),
	SETXATTR: s(8, 1, 0, true),
	GETXATTR: s(8, 1, 0, true),
	LISTXATTR: s(8),
	REMOVEXATTR: s(0, 1, 0, true),
	FLUSH: s(24, 0, 40),
	INIT: s(16),
	OPENDIR: s(8),
	READDIR: s(40, 0, 40),
	RELEASEDIR: s(24, 0, 40),
	FSYNCDIR: s(16, 0, 40),
	GETLK: s(48, 0, 40),
	SETLK: s(48, 0, 40),
	SETLKW: s(48, 0, 40),
	ACCESS: s(8),
	CREATE: s(16, 1),
	INTERRUPT: s(8),
	DESTROY: s(0),
	IOCTL: UNREAD,
	NOTIFY_REPLY: UNREAD,
	BATCH_FORGET: s(8),
	FALLOCATE: s(32, 0, 40),
	READDIRPLUS: s(40, 0, 40),
	RENAME2: s(16, 2),
	LSEEK: s(24, 0, 40),
	COPY_FILE_RANGE: s(56, 0, 40),
	// The kernel sends its placeholder "/" as the name of a file that has none.
	TMPFILE: s(16, 1, 0, true),
};
const BY_OPCODE: (Shape | undefined)[] = new Array<Shape | undefined>(OPCODE_LIMIT).fill(undefined);
for (const [name, opcode] of Object.entries(OPCODE)) BY_OPCODE[opcode] = SHAPES[name as OpcodeName];

const NUL = 0;
const SLASH = 0x2f;

/** A read buffer and the request in it. One per thread, reused for every request. */
export class RequestBuffer {
	readonly memory: Buffer;
	readonly u32: Uint32Array;
	readonly #i64: BigInt64Array;
	/** The size of the message; set by `parse`. */
	length = 0;
	opcode = 0;
	nodeid = 0;
	/** The file handle; -1 when the request has none. */
	fh = -1;
	/** The first and second string; views into `memory`, valid until the next read. */
	name: Buffer | undefined;
	secondName: Buffer | undefined;
	/** The start and end offsets of the data after the strings, such as the value of SETXATTR. */
	tail = 0;
	end = 0;
	#data: Buffer | undefined;

	/** @param maxWrite The negotiated max_write, in bytes. */
	constructor(maxWrite: number) {
		this.memory = Buffer.allocUnsafeSlow(maxWrite + READ_BUFFER_SLACK);
		this.u32 = new Uint32Array(this.memory.buffer, this.memory.byteOffset);
		this.#i64 = new BigInt64Array(this.memory.buffer, this.memory.byteOffset);
	}

	/** The low half of the request's unique ID; halves avoid a bigint. Invalid if `parse` returned 'short'. */
	get uniqueLow(): number {
		return this.u32[2]! | 0;
	}
	/** The high half of the request's unique ID. */
	get uniqueHigh(): number {
		return this.u32[3]! | 0;
	}

	/** Reads a u32 at an offset in the message. `parse` has verified that the opcode's struct is complete. */
	uint32(offset: number): number {
		return this.u32[offset >>> 2]!;
	}
	/** Reads an s64 at an offset in the message. */
	int64(offset: number): bigint {
		return this.#i64[offset >>> 3]!;
	}
	/** Reads a u64 at an offset in the message. */
	uint64(offset: number): bigint {
		return BigInt.asUintN(64, this.#i64[offset >>> 3]!);
	}
	/** Reads a u64 as a number, which is exact below 2^53. */
	number(offset: number): number {
		return this.u32[(offset >>> 2) + 1]! * 0x1_0000_0000 + this.u32[offset >>> 2]!;
	}

	/** Returns a view of a WRITE's data. The view is reused while the size is unchanged. */
	writeData(): Buffer {
		const size = this.uint32(56);
		if (this.#data?.length !== size)
			this.#data = this.memory.subarray(WRITE_DATA_OFFSET, WRITE_DATA_OFFSET + size);
		return this.#data;
	}

	/**
	 * Validates the message in `memory` and locates its parts. Reads nothing beyond `length`.
	 * @param length The number of bytes read from the device.
	 * @returns undefined for a complete request with a known opcode.
	 */
	parse(length: number): ParseFailure | undefined {
		this.length = length;
		this.name = undefined;
		this.secondName = undefined;
		this.fh = -1;
		if (length < IN_HEADER_SIZE || length > this.memory.length) return 'short';
		if (this.u32[0] !== length) return 'length';
		this.opcode = this.u32[1]!;
		const shape = BY_OPCODE[this.opcode];
		if (shape === undefined) return 'opcode';
		if (this.u32[5]! > 0x1f_ffff) return 'number';
		this.nodeid = this.number(16);
		this.end = length - (this.u32[9]! & 0xffff) * 8;
		this.tail = IN_HEADER_SIZE + shape.fixed;
		if (this.end < this.tail) return 'truncated';
		if (shape.fh !== 0 && !this.#parseHandle(shape.fh)) return 'number';
		if (shape.names > 0) return this.#parseNames(shape);
		if (this.opcode === OPCODE.WRITE && this.uint32(56) > this.end - WRITE_DATA_OFFSET) return 'truncated';
		if (this.opcode === OPCODE.BATCH_FORGET && this.uint32(40) > (this.end - 48) >>> 4) return 'truncated';
		return undefined;
	}

	/** hekafsd allocates all handles, and they are below 2^31. */
	#parseHandle(offset: number): boolean {
		this.fh = this.u32[offset >>> 2]! | 0;
		return this.u32[(offset >>> 2) + 1] === 0 && this.fh >= 0;
	}

	#parseNames(shape: Shape): ParseFailure | undefined {
		this.name = this.#parseName(shape.slash === true);
		if (this.name === undefined) return 'name';
		if (shape.names === 2) {
			this.secondName = this.#parseName(this.opcode === OPCODE.SYMLINK);
			if (this.secondName === undefined) return 'name';
		}
		if (this.opcode === OPCODE.SETXATTR)
			return this.end - this.tail === this.uint32(40) ? undefined : 'truncated';
		return this.tail === this.end ? undefined : 'name';
	}

	/** Consumes the next non-empty NUL-terminated string, and returns it without the NUL. */
	#parseName(slash: boolean): Buffer | undefined {
		const start = this.tail;
		let at = start;
		for (; at < this.end; at++) {
			const byte = this.memory[at]!;
			if (byte === NUL) break;
			if (byte === SLASH && !slash) return undefined;
		}
		if (at === start || at >= this.end) return undefined;
		this.tail = at + 1;
		return this.memory.subarray(start, at);
	}

	/** Returns the supplementary group from the extensions after `end` (FUSE_CREATE_SUPP_GROUP), if any. */
	suppGroup(): number | undefined {
		let at = this.end;
		while (this.length - at >= 16) {
			const size = this.memory.readUInt32LE(at);
			if (size < 8 || size > this.length - at) return undefined;
			const groups = this.memory.readUInt32LE(at + 4) === FUSE_EXT_GROUPS && size >= 16;
			if (groups && this.memory.readUInt32LE(at + 8) >= 1) return this.memory.readUInt32LE(at + 12);
			at += (size + 7) & ~7;
		}
		return undefined;
	}
}
