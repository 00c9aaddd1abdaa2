/** Reads whole backing files for validators: by handle, by inode, or all files below a name that is being renamed. */
import {entryPath} from '../../system/backing/beneath.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O, openat, pread} from '../../system/posix/files.ts';
import {cstring, EMPTY_PATH} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {
	decodeStatx,
	STATX,
	STATX_SIZE,
	S_IFDIR,
	S_IFLNK,
	S_IFMT,
	S_IFREG,
	getFileType,
} from '../../system/posix/statx.ts';
import {readUserXattrs, type Xattr} from '../../system/posix/xattr.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {type HandleReopener} from '../reopen-handles.ts';
import {type Guard} from '../guard.ts';
import {type InodeResolver, statDescriptor} from '../inode-resolver.ts';
import {reopen, procFdPath, readNames, closeAfter} from '../../system/posix/blocking.ts';
import {CONTENT_MAX_BYTES} from '../tables/staged-file.ts';
import {type ThreadContext} from '../context.ts';

/**
 * Maximum number of entries that a rename may move while validators exist. A larger tree yields EXDEV, so mv(1) copies
 * it file by file.
 */
const MOVED_MAX = 4096;
const DEPTH_MAX = 64;

/** A file that a rename would move to a validated path. */
export interface FoundFile {
	/** Path below the renamed name, with a leading slash. Empty for the renamed file itself. */
	readonly suffix: Buffer;
	readonly content: Buffer;
}

/**
 * Reads a whole file.
 * @param fresh Query the servers for the size, which another node may just have changed.
 * @returns The content; -EFBIG if it is too large to validate; another negative errno.
 */
const readWhole = (fd: number, fresh: boolean): Buffer | Errno => {
	const statx = Buffer.alloc(STATX_SIZE);
	const result = statDescriptor(fd, statx, fresh);
	if (isErrno(result)) return result;
	const size = statx.readBigUInt64LE(STATX.size);
	if (size > BigInt(CONTENT_MAX_BYTES)) return Errno.EFBIG;
	// One extra byte, in case the file is growing. This much is validated now, and the rest on the writer's close(2).
	const bytes = Buffer.alloc(Number(size) + 1);
	let length = 0;
	for (;;) {
		const count = pread(fd, bytes.subarray(length), length);
		if (isErrno(count)) return count;
		if (count === 0) return bytes.subarray(0, length);
		length += count;
		if (length === bytes.length) return bytes;
	}
};

/** Reopens the file of a descriptor, which may be an O_PATH one, and reads it. */
const reopenAndRead = (fd: number, fresh = false): Buffer | Errno =>
	closeAfter(reopen(fd, O.RDONLY), readFd => readWhole(readFd, fresh));

/** The attributes that a restored file gets back. */
export interface FileAttributes {
	/** Type and permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	readonly mtime: {readonly sec: bigint; readonly nsec: number};
	readonly xattrs: readonly Xattr[];
}

/** All that is needed to create a regular file or a symbolic link again. */
export interface FileCopy extends FileAttributes {
	/** For a link, its target. */
	readonly content: Buffer;
}

/** Takes the attributes from a `struct statx`. */
export const decodeAttributes = (statx: Buffer): Omit<FileAttributes, 'xattrs'> => {
	const {mode, uid, gid, mtimeSec, mtimeNsec} = decodeStatx(statx);
	return {mode, uid, gid, mtime: {sec: BigInt(mtimeSec), nsec: mtimeNsec}};
};

const copyDescriptor = (fd: number): FileCopy | Errno => {
	const statx = Buffer.alloc(STATX_SIZE);
	const result = statDescriptor(fd, statx);
	if (isErrno(result)) return result;
	const attributes = decodeAttributes(statx);
	const {mode, size} = decodeStatx(statx);
	if ((mode & S_IFMT) === S_IFLNK) {
		const content = Buffer.alloc(size);
		const length = readlinkat(fd, EMPTY_PATH, content);
		return isErrno(length) ? length : {...attributes, content, xattrs: []};
	}
	const content = (mode & S_IFMT) === S_IFREG ? reopenAndRead(fd) : Errno.EINVAL;
	return isErrno(content) ? content : {...attributes, content, xattrs: readUserXattrs(fd)};
};

/**
 * Reads file content from the mount, never from the mirror. Methods return -EFBIG for a file that is too large to
 * validate.
 */
export class ContentReader {
	readonly #guard: Guard;
	readonly #resolver: InodeResolver;
	readonly #reopener: HandleReopener;

	constructor({guard, resolver, reopener}: Pick<ThreadContext, 'guard' | 'resolver' | 'reopener'>) {
		this.#guard = guard;
		this.#resolver = resolver;
		this.#reopener = reopener;
	}

	/** Returns the content of a handle's backing file. */
	readHandle(fh: number): Buffer | Errno {
		return this.#guard.readForChange(generation =>
			this.#reopener.withHandle(fh, generation, ({fd}) => reopenAndRead(fd, true)),
		);
	}

	/** Returns the content of an inode. */
	readInode(nodeid: number): Buffer | Errno {
		return this.#guard.readForChange(generation =>
			this.#resolver.withFile(nodeid, generation, reopenAndRead),
		);
	}

	/** Copies the regular file or symbolic link at a name. Returns -EINVAL for any other type, and for damaged content. */
	copyFile({parent, name}: Dentry): FileCopy | Errno {
		return this.#guard.readForChange(generation =>
			this.#resolver.inDirectory(parent, generation, directory => {
				const fd = openat(directory, name, O.PATH | O.NOFOLLOW | O.CLOEXEC);
				if (isErrno(fd)) return this.#resolver.confirmEnoent(fd, directory, name) || fd;
				const copy = closeAfter(fd, copyDescriptor);
				// Retrying an unreadable file would use up the deadline of its removal.
				return copy === Errno.EIO ? Errno.EINVAL : copy;
			}),
		);
	}

	/**
	 * Reads the file at a name or, for a directory, the files below it. Does not follow symbolic links.
	 * @param wanted Selects files by their `FoundFile.suffix`.
	 * @returns The files; -ENOENT if the name does not exist; -EXDEV if the tree is too large; another negative errno.
	 */
	readTree(parent: number, name: Buffer, wanted: (suffix: Buffer) => boolean): FoundFile[] | Errno {
		return this.#guard.readForChange(generation =>
			this.#resolver.inDirectory(parent, generation, directory => {
				const walk = new TreeReader(this.#resolver, wanted);
				return walk.enter(directory, name, Buffer.alloc(0), 0) || walk.found;
			}),
		);
	}
}

class TreeReader {
	readonly found: FoundFile[] = [];
	readonly #resolver: InodeResolver;
	readonly #wanted: (suffix: Buffer) => boolean;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	#entries = 0;

	constructor(resolver: InodeResolver, wanted: (suffix: Buffer) => boolean) {
		this.#resolver = resolver;
		this.#wanted = wanted;
	}

	enter(directory: number, name: Buffer, suffix: Buffer, depth: number): 0 | Errno {
		if (++this.#entries > MOVED_MAX || depth > DEPTH_MAX) return Errno.EXDEV;
		const fd = openat(directory, name, O.PATH | O.NOFOLLOW | O.CLOEXEC);
		// After a spurious ENOENT the file would be moved without validation.
		if (isErrno(fd)) return this.#resolver.confirmEnoent(fd, directory, name);
		return closeAfter(fd, () => this.#visit(fd, suffix, depth));
	}

	#visit(fd: number, suffix: Buffer, depth: number): 0 | Errno {
		const result = statDescriptor(fd, this.#statx);
		if (isErrno(result)) return result;
		const type = getFileType(this.#statx);
		if (type === S_IFREG && this.#wanted(suffix)) {
			const content = reopenAndRead(fd);
			if (isErrno(content)) return content;
			this.found.push({suffix, content});
		}
		return type === S_IFDIR ? this.#children(fd, suffix, depth) : 0;
	}

	#children(fd: number, suffix: Buffer, depth: number): 0 | Errno {
		const names = readNames(procFdPath(fd));
		if (isErrno(names)) return names;
		for (const name of names) {
			const result = this.enter(fd, cstring(name), entryPath(suffix, name), depth + 1);
			// Removed since the listing: there is nothing to move.
			if (result < 0 && result !== Errno.ENOENT) return result;
		}
		return 0;
	}
}
