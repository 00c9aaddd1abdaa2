/**
 * The record of a mirrored file: its attributes in the mount and the checksum of its content. The record is stored in
 * an xattr of the mirror's file, whose own inode number, owner, mode and times are meaningless. A second xattr on the
 * root holds the metadata of the whole mirror.
 */
import {crc32} from 'node:zlib';
import {cstring} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {isRootWith} from '../../system/posix/capabilities.ts';
import {STATX, S_IFDIR, getFileType} from '../../system/posix/statx.ts';
import {getxattr, isUserVisibleXattr, type Xattr} from '../../system/posix/xattr.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';

/** `trusted.` needs CAP_SYS_ADMIN, but tmpfs supports no other namespace before Linux 6.6. */
const NAMESPACE = isRootWith('CAP_SYS_ADMIN') ? 'trusted' : 'user';
export const RECORD_XATTR = cstring(`${NAMESPACE}.hekafs.file`);
export const METADATA_XATTR = cstring(`${NAMESPACE}.hekafs.copy`);
/** The name of the tree's root within the mirror's directory. */
export const MIRROR_TREE_NAME = assumeBytePath('tree');

/** The used part of a `struct statx`; the rest is padding. */
const STATX_BYTES = 144;

/** Returns the inode number from a `struct statx`. */
export const getIno = (statx: Buffer): bigint => statx.readBigUInt64LE(STATX.ino);
/** Returns the size in bytes from a `struct statx`. */
export const getSize = (statx: Buffer): number => Number(statx.readBigUInt64LE(STATX.size));
/** Returns the number of names that a file has: its link count, or 1 for a directory. */
export const countLinks = (statx: Buffer): number =>
	getFileType(statx) === S_IFDIR ? 1 : statx.readUInt32LE(STATX.nlink);

/** Copies a `struct statx` and clears the fields that depend on the mount or on the individual call. */
export const normalizeStatx = (statx: Buffer): Buffer => {
	const normalized = Buffer.from(statx.subarray(0, STATX_BYTES));
	normalized.writeUInt32LE(0x7ff, STATX.mask);
	normalized.fill(0, STATX.btimeSec, STATX.ctimeSec);
	normalized.fill(0, STATX.devMajor, STATX_BYTES);
	return normalized;
};

/**
 * Whether two normalized `struct statx` describe the same version of the same file, ignoring the access time. Any
 * change to content or xattrs updates the ctime, which users cannot set.
 */
export const isSameVersion = (a: Buffer, b: Buffer): boolean =>
	a.compare(b, STATX.nlink, STATX.blocks, STATX.nlink, STATX.blocks) === 0 &&
	a.compare(b, STATX.ctimeSec, STATX_BYTES, STATX.ctimeSec, STATX_BYTES) === 0;

/**
 * Formats the fields that `isSameVersion` compares, except a directory's size and links, which depend on the disk. Nodes
 * of different releases compare digests of this text.
 */
export const describeVersion = (statx: Buffer): string => {
	const identity = statx.toString('hex', STATX.uid, STATX.size);
	const times = statx.toString('hex', STATX.ctimeSec, STATX.rdevMajor);
	return identity + times + (getFileType(statx) === S_IFDIR ? '' : `${getSize(statx)} ${countLinks(statx)}`);
};

/** Whether two normalized `struct statx` have the same inode number, size and mtime, which suggests the same content. */
export const looksUnmodified = (a: Buffer, b: Buffer): boolean =>
	a.compare(b, STATX.ino, STATX.blocks, STATX.ino, STATX.blocks) === 0 &&
	a.compare(b, STATX.mtimeSec, STATX.rdevMajor, STATX.mtimeSec, STATX.rdevMajor) === 0;

export interface FileRecord {
	/** As returned by `normalizeStatx`. */
	readonly statx: Buffer;
	/** CRC-32 of a file's content or a link's target; 0 for other types. */
	readonly crc: number;
	/** Undefined if they did not fit into the mirror's filesystem. */
	readonly xattrs: readonly Xattr[] | undefined;
}

/** Concatenates the parts and prepends their CRC-32. */
export const addChecksum = (...parts: readonly Buffer[]): Buffer => {
	const bytes = Buffer.concat([Buffer.alloc(4), ...parts]);
	bytes.writeUInt32LE(crc32(bytes.subarray(4)));
	return bytes;
};

/** Verifies and strips the CRC-32. Returns a new buffer, or undefined on a mismatch. */
export const stripChecksum = (bytes: Buffer): Buffer | undefined =>
	bytes.length > 4 && bytes.readUInt32LE() === crc32(bytes.subarray(4))
		? Buffer.from(bytes.subarray(4))
		: undefined;

const encodeUint32 = (value: number): Buffer => {
	const bytes = Buffer.allocUnsafe(4);
	bytes.writeUInt32LE(value);
	return bytes;
};

const XATTRS_OMITTED = 0xffff_ffff;

/** Encodes attributes, content checksum, xattr count, and each xattr's length-prefixed name and value. */
export const encodeFileRecord = ({statx, crc, xattrs}: FileRecord): Buffer =>
	addChecksum(
		statx,
		encodeUint32(crc),
		encodeUint32(xattrs?.length ?? XATTRS_OMITTED),
		...(xattrs ?? []).flatMap(({name, value}) => [
			encodeUint32(name.length),
			name,
			encodeUint32(value.length),
			value,
		]),
	);

/** Decodes a record. Returns undefined if it is corrupt. Releases up to 0.5.0 also recorded SELinux labels. */
export const decodeFileRecord = (stored: Buffer): FileRecord | undefined => {
	const bytes = stripChecksum(stored);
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
			count === XATTRS_OMITTED
				? undefined
				: Array.from({length: count}, () => ({name: next(), value: next()})).filter(({name}) =>
						isUserVisibleXattr(name),
					),
	};
};

/**
 * A scan skips the entries whose attributes are unchanged, so it keeps whatever an earlier release has missed, such as an
 * extended attribute (GLUSTER.md G36). A mirror with another value is therefore read again before it counts as current.
 */
export const MIRROR_FORMAT = 1;

export interface MirrorMetadata {
	/** MIRROR_FORMAT of the release that has read all entries. Releases up to 0.6.0 omit it. */
	readonly format?: number;
	/** The result of `formatLineageId`. Inode numbers are only meaningful within one lineage of a filesystem. */
	readonly filesystem: string;
	/** When the mirror was last known to be current, and when it last changed; in ms since the epoch. */
	readonly checkedMs: number;
	readonly updatedMs: number;
	/** Whether the mirror is a consistent snapshot: a check found no change, and none was applied since. */
	readonly quiet: boolean;
	/** The number of names, including the root, and the total size of their contents. */
	readonly files: number;
	readonly bytes: number;
}

/** A fixed size, so that metadata that once fitted next to the root's record always fits. */
const METADATA_BYTES = 256;

/** Encodes the metadata as padded JSON with a checksum. */
export const encodeMetadata = (metadata: MirrorMetadata): Buffer =>
	addChecksum(Buffer.from(JSON.stringify(metadata).padEnd(METADATA_BYTES)));

const decodeMetadata = (into: Buffer, size: number): MirrorMetadata | undefined => {
	const text = stripChecksum(into.subarray(0, Math.max(0, size)))?.toString();
	return text === undefined ? undefined : (JSON.parse(text) as MirrorMetadata);
};

/** Reads the metadata of the mirror in a directory. Returns undefined if it is missing or corrupt. */
export const readMirrorMetadata = (directory: string): MirrorMetadata | undefined => {
	const into = Buffer.alloc(2 * METADATA_BYTES);
	return decodeMetadata(into, getxattr(cstring(`${directory}/${MIRROR_TREE_NAME}`), METADATA_XATTR, into));
};

/** Like `readMirrorMetadata`, without blocking the thread. */
export const fetchMirrorMetadata = async (directory: string): Promise<MirrorMetadata | undefined> => {
	const [tree, into] = [cstring(`${directory}/${MIRROR_TREE_NAME}`), Buffer.alloc(2 * METADATA_BYTES)];
	return decodeMetadata(into, await pooled.getxattr(tree, METADATA_XATTR, into, into.length));
};
