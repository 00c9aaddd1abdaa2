/** Classifies FUSE requests by whether they modify the filesystem. */
import {OPCODE, OPCODE_LIMIT, type OpcodeName} from '../fuse/wire/abi.ts';
import {O} from '../system/posix/files.ts';

/** `by flags` applies to OPEN, which is a mutation if it opens for writing. */
type Mutates = 'always' | 'never' | 'by flags';

/**
 * The type check forces an entry for every opcode. Locks are not mutations, since a read-only filesystem grants them
 * too. FSYNC and FLUSH only carry changes that were already admitted.
 */
const MUTATES = {
	LOOKUP: 'never',
	FORGET: 'never',
	GETATTR: 'never',
	SETATTR: 'always',
	READLINK: 'never',
	SYMLINK: 'always',
	MKNOD: 'always',
	MKDIR: 'always',
	UNLINK: 'always',
	RMDIR: 'always',
	RENAME: 'always',
	LINK: 'always',
	OPEN: 'by flags',
	READ: 'never',
	WRITE: 'always',
	STATFS: 'never',
	RELEASE: 'never',
	FSYNC: 'never',
	SETXATTR: 'always',
	GETXATTR: 'never',
	LISTXATTR: 'never',
	REMOVEXATTR: 'always',
	FLUSH: 'never',
	INIT: 'never',
	OPENDIR: 'never',
	READDIR: 'never',
	RELEASEDIR: 'never',
	FSYNCDIR: 'never',
	GETLK: 'never',
	SETLK: 'never',
	SETLKW: 'never',
	ACCESS: 'never',
	CREATE: 'always',
	INTERRUPT: 'never',
	BMAP: 'never',
	DESTROY: 'never',
	IOCTL: 'never',
	POLL: 'never',
	NOTIFY_REPLY: 'never',
	BATCH_FORGET: 'never',
	FALLOCATE: 'always',
	READDIRPLUS: 'never',
	RENAME2: 'always',
	LSEEK: 'never',
	COPY_FILE_RANGE: 'always',
	SETUPMAPPING: 'never',
	REMOVEMAPPING: 'never',
	SYNCFS: 'never',
	TMPFILE: 'always',
	STATX: 'never',
	COPY_FILE_RANGE_64: 'always',
} as const satisfies Record<OpcodeName, Mutates>;

const ALWAYS_MUTATES = new Array<boolean>(OPCODE_LIMIT).fill(false);
for (const [name, mutates] of Object.entries(MUTATES))
	ALWAYS_MUTATES[OPCODE[name as OpcodeName]] = mutates === 'always';

/** Whether every request with this opcode is a mutation, regardless of its arguments. */
export const alwaysMutates = (opcode: number): boolean => ALWAYS_MUTATES[opcode] ?? false;

/** Whether open(2) flags request write access or truncation. */
export const opensForWriting = (flags: number): boolean =>
	(flags & O.ACCMODE) !== O.RDONLY || (flags & O.TRUNC) !== 0;
