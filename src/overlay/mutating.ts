/** Classifies FUSE requests by whether they modify the filesystem. */
import {OPCODE} from '../fuse/wire/abi.ts';
import {O} from '../system/posix/files.ts';

/**
 * OPEN is a mutation only if it opens for writing. Locks are not mutations, since a read-only filesystem grants them too.
 * FSYNC and FLUSH only carry changes that were already admitted.
 */
const ALWAYS_MUTATES: ReadonlySet<number> = new Set([
	OPCODE.SETATTR,
	OPCODE.SYMLINK,
	OPCODE.MKNOD,
	OPCODE.MKDIR,
	OPCODE.UNLINK,
	OPCODE.RMDIR,
	OPCODE.RENAME,
	OPCODE.RENAME2,
	OPCODE.LINK,
	OPCODE.CREATE,
	OPCODE.TMPFILE,
	OPCODE.WRITE,
	OPCODE.FALLOCATE,
	OPCODE.COPY_FILE_RANGE,
	OPCODE.SETXATTR,
	OPCODE.REMOVEXATTR,
]);

/** Whether every request with this opcode is a mutation, regardless of its arguments. */
export const alwaysMutates = (opcode: number): boolean => ALWAYS_MUTATES.has(opcode);

/** Whether a request with this opcode can be a mutation. */
export const mayMutate = (opcode: number): boolean => alwaysMutates(opcode) || opcode === OPCODE.OPEN;

/** Whether open(2) flags request write access or truncation. */
export const opensForWriting = (flags: number): boolean =>
	(flags & O.ACCMODE) !== O.RDONLY || (flags & O.TRUNC) !== 0;
