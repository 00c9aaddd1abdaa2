/** The identity of a file in the backing filesystem, taken from its attributes. */
import {STATX, getFileType} from '../../system/posix/statx.ts';

/** STATX_BTIME, linux/stat.h: the birth time is valid. */
const STATX_BTIME = 0x800;

/**
 * Inode number (as two 32-bit halves), file type, and a hash of the birth time if the backing filesystem has one. Local
 * filesystems reuse inode numbers immediately. GlusterFS derives them from the gfid, does not reuse them, and has no
 * birth times.
 */
export interface FileIdentity {
	inoLow: number;
	inoHigh: number;
	/** 0 if unknown. */
	birth: number;
	/** S_IFMT bits of the mode. */
	type: number;
}

/** Reads the identity from a `struct statx` into `into` and returns it, so that the hot path allocates nothing. */
export const readIdentity = (attributes: Buffer, into: FileIdentity): FileIdentity => {
	into.inoLow = attributes.readInt32LE(STATX.ino);
	into.inoHigh = attributes.readInt32LE(STATX.ino + 4);
	into.type = getFileType(attributes);
	into.birth =
		(attributes.readUInt32LE(STATX.mask) & STATX_BTIME) === 0
			? 0
			: Math.imul(attributes.readInt32LE(STATX.btimeSec), 0x9e3779b1) ^
				attributes.readInt32LE(STATX.btimeNsec) ^
				1;
	return into;
};

/** Allocates an empty identity for `readIdentity`. */
export const newIdentity = (): FileIdentity => ({inoLow: 0, inoHigh: 0, birth: 0, type: 0});

/** Whether two identities refer to the same file. An unknown birth time matches any. */
export const sameIdentity = (a: FileIdentity, b: FileIdentity): boolean =>
	a.inoLow === b.inoLow &&
	a.inoHigh === b.inoHigh &&
	a.type === b.type &&
	(a.birth === b.birth || a.birth === 0 || b.birth === 0);
