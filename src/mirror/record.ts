/**
 * The record of a copied file: what the mount said of it, and the checksum of its content. It lies in an extended attribute of the file in
 * the copy, whose own inode number, owner, mode and times say nothing. The root has the facts of the whole copy in a second one.
 */
import {crc32} from 'node:zlib';
import {cstring} from '../posix/libc.ts';
import {STATX} from '../posix/statx.ts';
import {getxattr, type Xattr} from '../posix/xattr.ts';

/** Only root may use `trusted.`, and tmpfs has no other namespace before Linux 6.6. */
const NAMESPACE = process.getuid?.() === 0 ? 'trusted' : 'user';
export const RECORD = cstring(`${NAMESPACE}.hekafs.file`);
export const FACTS = cstring(`${NAMESPACE}.hekafs.copy`);
/** The name of the copy's root in its directory. */
export const TREE = 'tree';

/** The part of a `struct statx` that says something; the rest is spare. */
const STATX_BYTES = 144;

const S_IFMT = 0o170000;
export const TYPE = {directory: 0o040000, regular: 0o100000, symlink: 0o120000} as const;

export const inoOf = (statx: Buffer): bigint => statx.readBigUInt64LE(STATX.ino);
export const typeOf = (statx: Buffer): number => statx.readUInt16LE(STATX.mode) & S_IFMT;
export const sizeOf = (statx: Buffer): number => Number(statx.readBigUInt64LE(STATX.size));
/** How many names a file has; a directory has one. */
export const linksOf = (statx: Buffer): number =>
	typeOf(statx) === TYPE.directory ? 1 : statx.readUInt32LE(STATX.nlink);

/** A copy of attributes without what belongs to one mount or to one look. */
export const keepAttributes = (statx: Buffer): Buffer => {
	const kept = Buffer.from(statx.subarray(0, STATX_BYTES));
	kept.writeUInt32LE(0x7ff, STATX.mask);
	kept.fill(0, STATX.btimeSec, STATX.ctimeSec);
	kept.fill(0, STATX.devMajor, STATX_BYTES);
	return kept;
};

/**
 * Whether two results of `keepAttributes` show the same version of the same file: everything but the access time. A change of content or of
 * extended attributes moves the ctime, which no user can set.
 */
export const sameStamp = (a: Buffer, b: Buffer): boolean =>
	a.compare(b, STATX.nlink, STATX.blocks, STATX.nlink, STATX.blocks) === 0 &&
	a.compare(b, STATX.ctimeSec, STATX_BYTES, STATX.ctimeSec, STATX_BYTES) === 0;

export interface FileRecord {
	/** Of `keepAttributes`. */
	readonly statx: Buffer;
	/** CRC-32 of a file's content or a link's target; 0 for other types. */
	readonly crc: number;
	/** Undefined: they are more than the copy's filesystem takes. */
	readonly xattrs: readonly Xattr[] | undefined;
}

/** Puts a CRC-32 of the bytes before them. */
const sealed = (...parts: readonly Buffer[]): Buffer => {
	const bytes = Buffer.concat([Buffer.alloc(4), ...parts]);
	bytes.writeUInt32LE(crc32(bytes.subarray(4)));
	return bytes;
};

/** @returns the bytes behind the checksum, in memory of their own; undefined when they are damaged */
const unsealed = (bytes: Buffer): Buffer | undefined =>
	bytes.length > 4 && bytes.readUInt32LE() === crc32(bytes.subarray(4))
		? Buffer.from(bytes.subarray(4))
		: undefined;

const word = (value: number): Buffer => {
	const bytes = Buffer.allocUnsafe(4);
	bytes.writeUInt32LE(value);
	return bytes;
};

const LEFT_OUT = 0xffff_ffff;

/** Attributes, checksum, the number of extended attributes, and each one's name and value behind their lengths. */
export const encodeFileRecord = ({statx, crc, xattrs}: FileRecord): Buffer =>
	sealed(
		statx,
		word(crc),
		word(xattrs?.length ?? LEFT_OUT),
		...(xattrs ?? []).flatMap(({name, value}) => [word(name.length), name, word(value.length), value]),
	);

/** @returns undefined when the bytes are damaged */
export const decodeFileRecord = (stored: Buffer): FileRecord | undefined => {
	const bytes = unsealed(stored);
	if (bytes === undefined) return undefined;
	const count = bytes.readUInt32LE(STATX_BYTES + 4);
	let end = STATX_BYTES + 8;
	const next = (): Buffer => {
		const start = end + 4;
		end = start + bytes.readUInt32LE(end);
		return bytes.subarray(start, end);
	};
	return {
		statx: bytes.subarray(0, STATX_BYTES),
		crc: bytes.readUInt32LE(STATX_BYTES),
		xattrs:
			count === LEFT_OUT ? undefined : Array.from({length: count}, () => ({name: next(), value: next()})),
	};
};

export interface CopyFacts {
	/** The filesystem's id: inode numbers of another one mean other files. */
	readonly filesystem: string;
	/** When the last look at the whole tree began, and when the copy was last changed; ms since 1970. */
	readonly checkedMs: number;
	readonly updatedMs: number;
	/** Whether that look found no change, and none was taken over since: then all files are as of one moment. */
	readonly quiet: boolean;
	/** Names, the root included, and the bytes of their contents. */
	readonly files: number;
	readonly bytes: number;
}

/** Always as long, so that facts that once had room beside the root's record always have. */
const FACTS_BYTES = 256;

export const encodeFacts = (facts: CopyFacts): Buffer =>
	sealed(Buffer.from(JSON.stringify(facts).padEnd(FACTS_BYTES)));

/** Reads the facts of the copy in that directory. @returns undefined when there is none, or they are damaged */
export const factsIn = (directory: string): CopyFacts | undefined => {
	const into = Buffer.alloc(2 * FACTS_BYTES);
	const size = getxattr(cstring(`${directory}/${TREE}`), FACTS, into);
	const text = unsealed(into.subarray(0, Math.max(0, size)))?.toString();
	return text === undefined ? undefined : (JSON.parse(text) as CopyFacts);
};
