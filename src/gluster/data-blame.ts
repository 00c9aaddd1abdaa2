/** Reads from a file in a brick whether AFR has recorded writes that another server lacks. */
import {isErrno} from '../system/posix/errno.ts';
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr, llistxattr, readXattrBytes} from '../system/posix/pooled.ts';

/** A changelog is three big-endian u32: the pending data, metadata and entry operations. */
const CHANGELOG_BYTES = 12;
const CHANGELOG_NAME = /^trusted\.afr\.(?!dirty$)/;

/** @returns False also if the file is unreadable. */
export const isBlamingForData = async (file: Buffer): Promise<boolean> => {
	const path = cstring(file);
	const names = await readXattrBytes(async into => llistxattr(path, into, into.length));
	if (isErrno(names)) return false;
	const value = Buffer.alloc(CHANGELOG_BYTES);
	for (const name of names.toString('latin1').split('\0')) {
		if (!CHANGELOG_NAME.test(name)) continue;
		const size = await lgetxattr(path, cstring(name), value, value.length);
		if (size === CHANGELOG_BYTES && value.readUInt32BE() > 0) return true;
	}
	return false;
};
