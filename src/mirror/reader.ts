/** Reads and verifies the mirror on disk (src/mirror/store.ts). Errors are negative errnos; -EIO means corruption. */
import {crc32} from 'node:zlib';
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
import {Errno, isErrno} from '../posix/errno.ts';
import {close, lseek, O, openat, pread} from '../posix/files.ts';
import {AT_FDCWD, cstring, type CString} from '../posix/libc.ts';
import {DIRENT64, getdents64, parseDirents} from '../posix/names.ts';
import {STATX_SIZE} from '../posix/statx.ts';
import {fgetxattr, lgetxattr, XATTR_SIZE_MAX} from '../posix/xattr.ts';
import {procFdPath} from '../posix/blocking.ts';

const {EIO, ENAMETOOLONG, ENOENT} = Errno;
const SEEK_SET = 0;
/** About a hundred names, roughly what the kernel requests at a time. */
const LIST_BYTES = 4096;
/** Limits the search for a renamed file, since a client is waiting. */
const SEARCHED_MAX = 6000;
const VERIFIED_MAX = 256;

/** An open file or directory of the mirror. The caller must close `fd`. */
export interface MirrorFile extends FileRecord {
	readonly fd: number;
}

/** Read access to the mirror. Each thread needs its own instance. */
export class MirrorReader {
	readonly #directory: string | undefined;
	readonly #scratch = Buffer.allocUnsafeSlow(XATTR_SIZE_MAX);
	/** Checksums of the files that were verified when read from offset 0, by inode number. */
	readonly #verified = new Map<bigint, number>();

	/** @param directory The mirror's directory; undefined if there is no mirror. */
	constructor(directory: string | undefined) {
		this.#directory = directory;
	}

	/** Reads the mirror's metadata; undefined if there is no mirror or it is corrupt. */
	readMetadata(): MirrorMetadata | undefined {
		return this.#directory === undefined ? undefined : readMirrorMetadata(this.#directory);
	}

	/** Opens the root directory. Returns -EIO if the mirror is missing or corrupt. */
	root(): MirrorFile | Errno {
		const root =
			this.#directory === undefined
				? EIO
				: this.#open(AT_FDCWD, cstring(`${this.#directory}/${MIRROR_TREE_NAME}`));
		return root === ENOENT ? EIO : root;
	}

	/** Returns the root's `struct statx`, or undefined if there is no mirror. */
	rootAttributes(): Buffer | undefined {
		const root = this.root();
		if (isErrno(root)) return undefined;
		close(root.fd);
		return Buffer.concat([root.statx], STATX_SIZE);
	}

	/** Opens a name in a directory. Returns -ENOENT if it is missing, and -EIO for any other failure. */
	open(directory: MirrorFile, name: Buffer): MirrorFile | Errno {
		return this.#open(directory.fd, cstring(name));
	}

	/** Reads a name's record without opening the file. Returns -ENOENT, -ENAMETOOLONG or -EIO on failure. */
	recordAt({fd}: MirrorFile, name: Buffer): FileRecord | Errno {
		const size = lgetxattr(procFdPath(fd, name), RECORD_XATTR, this.#scratch);
		if (size === ENOENT) return ENOENT;
		return size === ENAMETOOLONG ? ENAMETOOLONG : this.#decodeScratch(size);
	}

	/**
	 * Opens the first file in a directory whose attributes match. Returns undefined if none of the first SEARCHED_MAX
	 * does.
	 */
	find(directory: MirrorFile, isWanted: (statx: Buffer) => boolean): MirrorFile | Errno | undefined {
		let found: MirrorFile | Errno | undefined;
		let searched = 0;
		this.list(directory, 0n, name => {
			const record = this.recordAt(directory, name);
			if (!isErrno(record) && isWanted(record.statx)) found = this.open(directory, name);
			return found === undefined && ++searched < SEARCHED_MAX;
		});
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
			if (!this.#isIntact(file)) return EIO;
			if (this.#verified.size === VERIFIED_MAX) this.#verified.clear();
			this.#verified.set(ino, file.crc);
		}
		return pread(file.fd, into, offset);
	}

	#isIntact({fd, statx, crc}: MirrorFile): boolean {
		for (let length = 0, checksum = 0; ;) {
			const got = pread(fd, this.#scratch, length);
			if (got <= 0) return got === 0 && length === getSize(statx) && checksum === crc;
			checksum = crc32(this.#scratch.subarray(0, got), checksum);
			length += got;
		}
	}

	#open(directory: number, name: CString): MirrorFile | Errno {
		const fd = openat(directory, name, O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC);
		if (isErrno(fd)) return fd === ENOENT ? fd : EIO;
		const record = this.#decodeScratch(fgetxattr(fd, RECORD_XATTR, this.#scratch));
		if (!isErrno(record)) return {...record, fd};
		close(fd);
		return record;
	}

	/** @param size Result of the getxattr call that read a record into the scratch buffer. */
	#decodeScratch(size: number): FileRecord | Errno {
		return decodeFileRecord(this.#scratch.subarray(0, Math.max(0, size))) ?? EIO;
	}
}
