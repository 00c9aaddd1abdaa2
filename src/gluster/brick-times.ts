/** Reads the times that clients see of a file in a brick. They come from the writer's clock, unlike the file's own. */
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr} from '../system/posix/pooled.ts';

/** `posix_mdata_disk_t`: a version byte, 8 bytes of flags, then ctime, mtime and atime as two big-endian u64 each. */
export const TIMES_XATTR = cstring('trusted.glusterfs.mdata');
export const TIMES_BYTES = 57;
const CTIME_OFFSET = 9;
const MTIME_OFFSET = 25;

type BrickTimes = Readonly<Record<'ctime' | 'mtime', {readonly sec: bigint; readonly nsec: number}>>;

/** Decodes a value of `TIMES_XATTR`, which must have `TIMES_BYTES`. */
export const decodeBrickTimes = (value: Buffer): BrickTimes => {
	const decode = (at: number) => ({sec: value.readBigInt64BE(at), nsec: value.readUInt32BE(at + 12)});
	return {ctime: decode(CTIME_OFFSET), mtime: decode(MTIME_OFFSET)};
};

/** @returns Undefined if the file has no such times, or is unreadable. */
export const readBrickTimes = async (file: Buffer): Promise<BrickTimes | undefined> => {
	const value = Buffer.alloc(TIMES_BYTES);
	if ((await lgetxattr(cstring(file), TIMES_XATTR, value, value.length)) !== TIMES_BYTES) return undefined;
	return decodeBrickTimes(value);
};
