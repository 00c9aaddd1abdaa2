/** Reads the whole tree for a backup, from this node's mirror or else through the mount point. */
import {crc32} from 'node:zlib';
import {HekafsError} from '../../system/errors.ts';
import {MirrorReader} from '../mirror/reader.ts';
import {type FileRecord, getSize, isSameVersion} from '../mirror/record.ts';
import {
	isGone,
	openAt,
	readDirectory,
	readEntry,
	READ_ATTEMPTS,
	readXattrsAt,
	statAt,
} from '../mirror/source.ts';
import {Errno, errnoName, isErrno} from '../../system/posix/errno.ts';
import {close, O} from '../../system/posix/files.ts';
import {AT_FDCWD} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {S_IFDIR, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {type Xattr} from '../../system/posix/xattr.ts';
import {type BytePath, joinPath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {METADATA_DIRECTORY} from './scan.ts';

/** A name in the tree. Each directory precedes its contents, which are sorted by name. */
export interface TreeEntry {
	/** Relative to the root, which is the empty string. */
	readonly path: BytePath;
	/** A `struct statx`. */
	readonly statx: Buffer;
	readonly xattrs: readonly Xattr[];
	/** The content of a file, of exactly the size in `statx`, or a link's target. Readable until the next entry. */
	readonly content: Iterable<Buffer> | AsyncIterable<Buffer>;
}

/** Quotes a path for an error message. */
export const quotePath = (path: BytePath): string => JSON.stringify(pathToBytes(path).toString() || '/');

/**
 * Reads a mirror that does not change meanwhile, and verifies each checksum.
 * @param onProblem Called with a description if an entry is damaged, or its extended attributes did not fit into the
 *   mirror. Unless it throws, the entry or the attributes are omitted.
 */
export function* readMirror(directory: string, onProblem: (problem: string) => void): Generator<TreeEntry> {
	const reader = new MirrorReader(directory);
	const pending: BytePath[] = [''];
	const read = (path: BytePath): TreeEntry | undefined => {
		const file = reader.open(path);
		if (isErrno(file)) return undefined;
		try {
			const {statx, xattrs} = file;
			if (xattrs === undefined) onProblem(`the extended attributes of ${quotePath(path)} are missing`);
			const names: BytePath[] = [];
			const result =
				getFileType(statx) === S_IFDIR
					? reader.list(file, 0n, name => names.push(toBytePath(name)) > 0)
					: reader.readAll(file);
			if (isErrno(result)) return undefined;
			for (const name of names.sort().reverse())
				if (name !== '.' && name !== '..') pending.push(joinPath(path, name));
			return {path, statx, xattrs: xattrs ?? [], content: result === 0 ? [] : [result]};
		} finally {
			close(file.fd);
		}
	};
	for (let path = pending.pop(); path !== undefined; path = pending.pop()) {
		const entry = read(path);
		if (entry === undefined) onProblem(`${quotePath(path)} is damaged`);
		else yield entry;
	}
}

const unreadableError = (path: BytePath, errno: Errno): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot read ${quotePath(path)}: ${errnoName(errno)}`, {
		remedy: 'Check with `hfs_config status` that the filesystem is readable.',
	});

/** @throws HekafsError HEKAFS_REFUSED if the mirror has another checksum for the same version of the file. */
const verifyChecksum = (
	mirror: MirrorReader,
	path: BytePath,
	{statx, crc}: Omit<FileRecord, 'xattrs'>,
): void => {
	const known = mirror.lookUp(path);
	if (isErrno(known) || !isSameVersion(known.statx, statx) || known.crc === crc) return;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`no backup was written: the content of ${quotePath(path)} contradicts the checksum in this node's mirror`,
		{
			remedy:
				'A replica is damaged. Run `hfs_config scrub` once all config servers are up. If that finds no difference, write the file again; `hfs_config history PATH` lists its versions. --no-verify accepts the damage.',
		},
	);
};

const CHUNK_BYTES = 1 << 18;

/** A name in an open directory. */
interface Location {
	readonly parent: number;
	readonly name: BytePath;
	readonly path: BytePath;
}

/** Whether an error means that a name was removed or replaced. */
const isRace = (errno: Errno): boolean => isGone(errno) || errno === Errno.ENOTDIR || errno === Errno.ELOOP;

/** Whether an error means that the disk has lost one entry. XFS and ext4 report corruption as EUCLEAN or EBADMSG. */
const isDamage = (errno: Errno): boolean =>
	errno === Errno.EIO || errno === Errno.EUCLEAN || errno === Errno.EBADMSG;

/** Reads a file to its end, and discards the content. @returns 0 or a negative errno. */
const checkReadable = async (fd: number, size: number): Promise<0 | Errno> => {
	const buffer = Buffer.allocUnsafe(Math.min(size, CHUNK_BYTES));
	for (let offset = 0; offset < size; offset += buffer.length) {
		const got = await pooled.pread(fd, buffer, buffer.length, offset);
		if (isErrno(got)) return got;
	}
	return 0;
};

/** Walks a tree by descriptors, so that no symbolic link is followed. */
class MountReader {
	readonly #mirror: MirrorReader;
	readonly #onChanged: (path: BytePath) => void;
	readonly #includes: (path: BytePath) => boolean;
	readonly #onDamaged: ((problem: string) => void) | undefined;

	constructor(
		mirror: MirrorReader,
		onChanged: (path: BytePath) => void,
		includes: (path: BytePath) => boolean,
		onDamaged: ((problem: string) => void) | undefined,
	) {
		this.#onDamaged = onDamaged;
		this.#includes = includes;
		this.#mirror = mirror;
		this.#onChanged = onChanged;
	}

	/** Yields an entry and its contents. Looks the name up again if it is replaced meanwhile. */
	async *read(location: Location): AsyncGenerator<TreeEntry> {
		const {parent, name, path} = location;
		for (let attempt = 1; attempt <= READ_ATTEMPTS; attempt++) {
			const statx = await statAt(parent, name, attempt > 1);
			const result = isErrno(statx) ? statx : yield* this.#readOnce(location, statx);
			if (result === 0) return;
			if (path === '') throw unreadableError(path, result);
			if (!isRace(result)) {
				this.#reportUnreadable(path, result);
				return;
			}
			this.#onChanged(path);
		}
	}

	/** @throws HekafsError HEKAFS_REFUSED unless the entry is damaged and may be skipped. */
	#reportUnreadable(path: BytePath, errno: Errno): void {
		if (this.#onDamaged === undefined || !isDamage(errno)) throw unreadableError(path, errno);
		this.#onDamaged(`${quotePath(path)} is unreadable (${errnoName(errno)})`);
	}

	/** @returns 0, or a negative errno if nothing was yielded. */
	async *#readOnce({parent, name, path}: Location, listed: Buffer): AsyncGenerator<TreeEntry, 0 | Errno> {
		const type = getFileType(listed);
		if (type !== S_IFDIR && type !== S_IFREG) {
			const content: Buffer[] = [];
			const record = await readEntry(parent, name, listed, {
				expect: async () => Promise.resolve(),
				write: async target => Promise.resolve(void content.push(target)),
			});
			if (isErrno(record)) return record;
			verifyChecksum(this.#mirror, path, record);
			yield {path, statx: record.statx, xattrs: record.xattrs ?? [], content};
			return 0;
		}
		const fd = await openAt(parent, name, O.RDONLY | O.NONBLOCK);
		if (isErrno(fd)) return fd;
		try {
			const [statx, xattrs] = [await statAt(fd, '', true), await readXattrsAt(fd)];
			if (isErrno(statx)) return statx;
			if (isErrno(xattrs)) return xattrs;
			if (getFileType(statx) !== type) return Errno.ESTALE;
			// An entry cannot be skipped once it was yielded.
			if (type === S_IFREG && this.#onDamaged !== undefined) {
				const result = await checkReadable(fd, getSize(statx));
				if (result !== 0) return result;
			}
			yield {path, statx, xattrs, content: type === S_IFREG ? this.#readContent(fd, path, statx) : []};
			if (type === S_IFDIR)
				for (const each of await this.#list(fd, path))
					yield* this.read({parent: fd, name: each, path: joinPath(path, each)});
			return 0;
		} finally {
			await pooled.close(fd);
		}
	}

	async #list(fd: number, path: BytePath): Promise<readonly BytePath[]> {
		const names = new Set<BytePath>();
		for await (const entry of readDirectory(fd)) {
			if (!isErrno(entry)) names.add(entry[0]);
			else if (isGone(entry)) this.#onChanged(path);
			else this.#reportUnreadable(path, entry);
		}
		return [...names].filter(name => this.#includes(joinPath(path, name))).sort();
	}

	/** Yields as many bytes as `statx` announces. A file that has shrunk or vanished is padded with zeros, as by tar(1). */
	async *#readContent(fd: number, path: BytePath, statx: Buffer): AsyncGenerator<Buffer> {
		let [crc, isComplete] = [0, true];
		for (let offset = 0; offset < getSize(statx);) {
			const buffer = Buffer.alloc(Math.min(getSize(statx) - offset, CHUNK_BYTES));
			const got: number = isComplete ? await pooled.pread(fd, buffer, buffer.length, offset) : 0;
			if (isErrno(got) && !isGone(got)) throw unreadableError(path, got);
			isComplete = got > 0;
			const chunk = isComplete ? buffer.subarray(0, got) : buffer;
			crc = crc32(chunk, crc);
			offset += chunk.length;
			yield chunk;
		}
		const after = await statAt(fd, '', true);
		if (isComplete && !isErrno(after) && isSameVersion(statx, after))
			verifyChecksum(this.#mirror, path, {statx, crc});
		else this.#onChanged(path);
	}
}

/**
 * Reads the tree at a mount point.
 * @param mirrorDirectory The mirror whose checksums the files must not contradict; undefined for no check.
 * @param onChanged Called for each entry that changed while it was read. Such an entry may be torn or omitted.
 * @param includes Selects the entries below the root. Default: all but the internal metadata.
 * @param onDamaged If given, an entry that the disk cannot read is described to it and skipped.
 * @throws HekafsError HEKAFS_REFUSED if an entry is unreadable or contradicts its checksum.
 */
export const readMount = (
	root: string,
	mirrorDirectory: string | undefined,
	onChanged: (path: BytePath) => void,
	includes = (path: BytePath): boolean => path !== METADATA_DIRECTORY,
	onDamaged?: (problem: string) => void,
): AsyncGenerator<TreeEntry> =>
	new MountReader(new MirrorReader(mirrorDirectory), onChanged, includes, onDamaged).read({
		parent: AT_FDCWD,
		// The trailing dot lets the mount point itself be a symbolic link.
		name: toBytePath(Buffer.from(`${root}/.`)),
		path: '',
	});
