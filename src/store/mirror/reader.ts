/** Reads and verifies the mirror on disk (src/store/mirror/store.ts). Errors are negative errnos; -EIO means corruption. */
import {crc32} from 'node:zlib';
import {describeEntryState, readPendingCommits} from './pending-commits.ts';
import {
	type MirrorMetadata,
	decodeFileRecord,
	readMirrorMetadata,
	type FileRecord,
	getIno,
	RECORD_XATTR,
	getSize,
	MIRROR_TREE_NAME,
} from './record.ts';
import {readSeenMarks} from './seen-marks.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, lseek, O, openat, pread} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring, type CString} from '../../system/posix/libc.ts';
import {DIRENT64, getdents64, parseDirents} from '../../system/posix/names.ts';
import {STATX_SIZE, decodeStatx} from '../../system/posix/statx.ts';
import {fgetxattr, lgetxattr, XATTR_SIZE_MAX} from '../../system/posix/xattr.ts';
import {descend, procFdPath} from '../../system/posix/blocking.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
	splitNames,
	toBytePath,
} from '../../system/util/byte-path.ts';

const {EIO, ENAMETOOLONG, ENOENT} = Errno;
const SEEK_SET = 0;
/** About a hundred names, roughly what the kernel requests at a time. */
const LIST_BYTES = 4096;
/** Limits the search for a renamed file, since a client is waiting. */
const SEARCHED_MAX = 6000;
const VERIFIED_MAX = 256;
/** About 400 bytes each, per thread. */
const RECORDS_MAX = 4096;

/** An open file or directory of the mirror. The caller must close `fd`. */
export interface MirrorFile extends FileRecord {
	readonly fd: number;
}

/** Read access to the mirror. Each thread needs its own instance. */
export class MirrorReader {
	readonly #directory: string | undefined;
	readonly #getRevision: () => number;
	readonly #scratch = Buffer.allocUnsafeSlow(XATTR_SIZE_MAX);
	/** Checksums of the files that were verified when read from offset 0, by inode number. */
	readonly #verified = new Map<bigint, number>();
	/** The results of `lookUp` in the revision `#revision`. */
	readonly #records = new Map<BytePath, FileRecord | Errno>();
	#revision: number | undefined;

	/**
	 * @param directory The mirror's directory; undefined if there is no mirror.
	 * @param getRevision Returns a number that changes after each modification of the mirror. By default nothing is cached.
	 */
	constructor(directory: string | undefined, getRevision: () => number = () => Number.NaN) {
		this.#directory = directory;
		this.#getRevision = getRevision;
	}

	/** See the constructor. */
	get revision(): number {
		return this.#getRevision();
	}

	/** Reads the mirror's metadata; undefined if there is no mirror or it is corrupt. */
	readMetadata(): MirrorMetadata | undefined {
		return this.#directory === undefined ? undefined : readMirrorMetadata(this.#directory);
	}

	/** Lists the paths that a transaction has changed, and that the mirror does not have in their new state. */
	listUncommitted(): readonly BytePath[] {
		return [...(this.#directory === undefined ? [] : readPendingCommits(this.#directory))].flatMap(
			([path, state]) => {
				const record = this.lookUp(path);
				return describeEntryState(isErrno(record) ? null : decodeStatx(record.statx)) === state ? [] : [path];
			},
		);
	}

	/** See `readSeenMarks`. */
	readSeenMarks(): (key: bigint) => boolean {
		return this.#directory === undefined ? () => false : readSeenMarks(this.#directory);
	}

	/** Returns the root's `struct statx`, or undefined if there is no mirror. */
	rootAttributes(): Buffer | undefined {
		const root = this.lookUp('');
		return isErrno(root) ? undefined : Buffer.concat([root.statx], STATX_SIZE);
	}

	/**
	 * Returns the record of a path without opening the file.
	 * @returns -ENOENT if the path is missing; -ENAMETOOLONG for an overlong name; -EIO if there is no mirror.
	 */
	lookUp(path: BytePath): FileRecord | Errno {
		const revision = this.#getRevision();
		if (revision !== this.#revision || this.#records.size === RECORDS_MAX) this.#records.clear();
		this.#revision = revision;
		let record = this.#records.get(path);
		if (record === undefined) {
			const size = this.#atPath(path, fullPath => lgetxattr(fullPath, RECORD_XATTR, this.#scratch));
			record = [ENOENT, ENAMETOOLONG].find(errno => errno === size) ?? this.#decodeScratch(size);
			if (record !== EIO) this.#records.set(path, record);
		}
		return record;
	}

	/** Opens a path. Returns -ENOENT if it is missing, and -EIO for any other failure. */
	open(path: BytePath): MirrorFile | Errno {
		const fd = this.#atPath(path, fullPath =>
			openat(AT_FDCWD, fullPath, O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC),
		);
		if (isErrno(fd)) return fd === ENOENT ? fd : EIO;
		const record = this.#decodeScratch(fgetxattr(fd, RECORD_XATTR, this.#scratch));
		if (!isErrno(record)) return {statx: record.statx, crc: record.crc, xattrs: record.xattrs, fd};
		close(fd);
		return record;
	}

	/** Returns the path of an inode in a directory, or undefined if it is not among the first SEARCHED_MAX names. */
	find(path: BytePath, ino: bigint): BytePath | undefined {
		const directory = this.open(path);
		if (isErrno(directory)) return undefined;
		let found: BytePath | undefined;
		let searched = 0;
		this.list(directory, 0n, name => {
			const candidate = joinPath(path, toBytePath(name));
			const record = /^\.\.?$/.test(getBaseName(candidate)) ? ENOENT : this.lookUp(candidate);
			if (!isErrno(record) && getIno(record.statx) === ino) found = candidate;
			return found === undefined && ++searched < SEARCHED_MAX;
		});
		close(directory.fd);
		return found;
	}

	/**
	 * Lists a directory, including `.` and `..`.
	 * @param from A position passed to `onEntry` earlier, or 0n.
	 * @param onEntry Receives each name and the position after it; returns whether to continue.
	 */
	list({fd}: MirrorFile, from: bigint, onEntry: (name: Buffer, next: bigint) => boolean): 0 | Errno {
		const position = Number(lseek(fd, from, SEEK_SET));
		if (isErrno(position)) return position;
		const records = Buffer.allocUnsafeSlow(LIST_BYTES);
		for (;;) {
			const size = getdents64(fd, records);
			if (size === 0 || isErrno(size)) return size;
			for (const [name, at] of parseDirents(records, size))
				if (!onEntry(name, records.readBigInt64LE(at + DIRENT64.offset))) return 0;
		}
	}

	/**
	 * Reads file content or a symbolic link's target. A read at offset 0 verifies the whole file first.
	 * @returns The number of bytes read; -EIO on a checksum mismatch; any other negative errno from pread(2).
	 */
	read(file: MirrorFile, offset: bigint, into: Buffer): number {
		const ino = getIno(file.statx);
		if (offset === 0n || this.#verified.get(ino) !== file.crc) {
			this.#verified.delete(ino);
			if (!this.isIntact(file)) return EIO;
			if (this.#verified.size === VERIFIED_MAX) this.#verified.clear();
			this.#verified.set(ino, file.crc);
		}
		return pread(file.fd, into, offset);
	}

	/** Whether the content matches the size and checksum in the record. */
	isIntact({fd, statx, crc}: MirrorFile): boolean {
		for (let length = 0, checksum = 0; ;) {
			const got = pread(fd, this.#scratch, length);
			if (got <= 0) return got === 0 && length === getSize(statx) && checksum === crc;
			checksum = crc32(this.#scratch.subarray(0, got), checksum);
			length += got;
		}
	}

	/** Makes a system call on a path in the tree, which holds no symbolic links. A missing root yields -EIO. */
	#atPath(path: BytePath, call: (fullPath: CString) => number): number {
		if (this.#directory === undefined) return EIO;
		const root = `${this.#directory}/${MIRROR_TREE_NAME}/`;
		let result = call(cstring(Buffer.concat([Buffer.from(root), pathToBytes(path)])));
		if (result === ENAMETOOLONG) {
			// The path may exceed PATH_MAX.
			const start = openat(AT_FDCWD, cstring(root), O.PATH | O.CLOEXEC);
			const parent = descend(start, splitNames(getParentPath(path)).map(pathToBytes), O.PATH);
			result = isErrno(parent) ? parent : call(procFdPath(parent, pathToBytes(getBaseName(path))));
			if (parent >= 0) close(parent);
		}
		if (result !== ENOENT && result !== Errno.ENOTDIR) return result;
		return isErrno(lgetxattr(cstring(root), RECORD_XATTR, this.#scratch)) ? EIO : ENOENT;
	}

	/** @param size Result of the getxattr call that read a record into the scratch buffer. */
	#decodeScratch(size: number): FileRecord | Errno {
		return decodeFileRecord(this.#scratch.subarray(0, Math.max(0, size))) ?? EIO;
	}
}
