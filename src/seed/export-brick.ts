/**
 * Archives the entries of a brick that have changed since the previous pass. Every call blocks.
 * Clients may change the brick meanwhile. The walk therefore uses descriptors and follows no symbolic link, and each
 * member's parent is a directory in the receiver's copy. tar(1), which reopens every path, guarantees neither.
 */
import {closeSync, openSync, readFileSync, statfsSync, writeFileSync} from 'node:fs';
import {dirname} from 'node:path';
import {deserialize, serialize} from 'node:v8';
import {orThrow} from '../backing/files.ts';
import {encodeHeader, END_OF_ARCHIVE, getPadding} from '../backup/tar.ts';
import {GLUSTERFS_DIRECTORY} from '../gluster/brick-tree.ts';
import {classifySpace, RESERVE_BYTES} from '../membership/space.ts';
import {getFileType, getIno} from '../mirror/record.ts';
import {toCString} from '../mirror/source.ts';
import {Errno, systemError} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT, AT_FDCWD} from '../posix/libc.ts';
import {getdents64, parseDirents} from '../posix/names.ts';
import {S_IFDIR, STATX, statx, STATX_SIZE} from '../posix/statx.ts';
import {assumeBytePath, type BytePath, joinPath, toBytePath} from '../util/byte-path.ts';
import {digestEntry, statDescriptor} from './brick-entry.ts';
import {type SeedSummary, type SeedTask, type SentEntry, SUMMARY_LENGTH_BYTES} from './protocol.ts';

/**
 * The version of each path that the receiver has: its type, inode number and ctime on the brick's disk. The kernel
 * updates that ctime with every change of content, attributes, links or directory entries.
 */
type Versions = Map<BytePath, string>;

/** The coarsest ctime is that of ext4 with small inodes, 1 s. A change within that time can leave the ctime as it is. */
const RECENT_S = 2;
/** Appended to the version of a recently changed entry, so that the next pass sends it again. */
const RECENT = '?';
const DIRECTORY = 'd';

const BATCH_BYTES = 1 << 20;
const HANDLES = assumeBytePath(GLUSTERFS_DIRECTORY);
const DOT = assumeBytePath('.');
/** The other entries of `.glusterfs` (indices, changelogs, unlinked files) are about one brick only. */
const HANDLE_DIRECTORY = /^[\da-f]{2}$/;

const formatVersion = (attributes: Buffer): string =>
	`${getFileType(attributes) === S_IFDIR ? DIRECTORY : ''}${getIno(attributes)} ${attributes.toString('hex', STATX.ctimeSec, STATX.ctimeNsec + 4)}`;

/** Whether a call failed because the name was removed or replaced meanwhile. */
const isRace = (result: number): boolean =>
	result === Errno.ENOENT || result === Errno.ENOTDIR || result === Errno.ELOOP;

const records = Buffer.allocUnsafe(65_536);

const listNames = (directory: number): BytePath[] => {
	const names: BytePath[] = [];
	for (let size; (size = getdents64(directory, records)) !== 0 && !isRace(size);)
		for (const [name] of parseDirents(records, orThrow(size, 'getdents'))) names.push(toBytePath(name));
	// A name that is removed and created again can be listed twice.
	return [...new Set(names)].filter(name => name !== '.' && name !== '..');
};

/** Writes a file in batches, without taking the reserve of a brick on the same disk. */
class ArchiveFile {
	readonly #path: string;
	readonly #fd: number;
	readonly #batch: Buffer[] = [];
	#batchBytes = 0;

	constructor(path: string) {
		this.#path = path;
		this.#fd = openSync(path, 'w', 0o600);
	}

	write(...parts: readonly Buffer[]): void {
		this.#batch.push(...parts);
		for (const {length} of parts) this.#batchBytes += length;
		if (this.#batchBytes >= BATCH_BYTES) this.#flush();
	}

	end(): void {
		this.#flush();
		closeSync(this.#fd);
	}

	#flush(): void {
		if (classifySpace(statfsSync(dirname(this.#path))).freeBytes < 2 * RESERVE_BYTES)
			throw systemError('ENOSPC', 'no space for an archive of the brick');
		writeFileSync(this.#fd, Buffer.concat(this.#batch.splice(0)));
		this.#batchBytes = 0;
	}
}

/** One walk over the brick. */
class ExportPass {
	readonly versions: Versions = new Map();
	readonly sent: SentEntry[] = [];
	readonly #previous: Versions;
	readonly #archive: ArchiveFile;
	readonly #recentFromS = BigInt(Math.floor(Date.now() / 1000) - RECENT_S);
	/** By version: the first path of each file, and whether this pass replaces the receiver's inode. */
	readonly #firstPaths = new Map<string, {readonly path: BytePath; readonly isSent: boolean}>();
	readonly #attributes = Buffer.alloc(STATX_SIZE);

	constructor(previous: Versions, archive: ArchiveFile) {
		this.#previous = previous;
		this.#archive = archive;
	}

	/** @param name For the root, the absolute path. */
	visit(parent: number, name: BytePath, path: BytePath): void {
		const result = statx(parent, toCString(name), AT.SYMLINK_NOFOLLOW, this.#attributes);
		if (isRace(result) && path !== '') return;
		orThrow(result, 'statx');
		const version = formatVersion(this.#attributes);
		const first = this.#firstPaths.get(version);
		if (this.#previous.get(path) !== version || first?.isSent === true) {
			this.#withOpened(parent, name, O.PATH, fd => this.#send(fd, path));
			return;
		}
		this.versions.set(path, version);
		if (version.startsWith(DIRECTORY)) this.#visitChildren(parent, name, path);
		else if (first === undefined) this.#firstPaths.set(version, {path, isSent: false});
	}

	#withOpened(parent: number, name: BytePath, flags: number, use: (fd: number) => void): void {
		const fd = openat(parent, toCString(name), flags | O.NOFOLLOW | O.CLOEXEC);
		if (isRace(fd)) return;
		orThrow(fd, 'open');
		try {
			use(fd);
		} finally {
			close(fd);
		}
	}

	#visitChildren(parent: number, name: BytePath, path: BytePath): void {
		this.#withOpened(parent, name, O.RDONLY | O.DIRECTORY, directory => {
			// The handles come first, so that the files of a renamed directory are sent as links to them.
			if (path === '') this.#visitChildren(directory, HANDLES, HANDLES);
			for (const each of listNames(directory))
				if (path === HANDLES ? HANDLE_DIRECTORY.test(each) : joinPath(path, each) !== HANDLES)
					this.visit(directory, each, joinPath(path, each));
		});
	}

	#send(fd: number, path: BytePath): void {
		const attributes = statDescriptor(fd);
		const version = formatVersion(attributes);
		const isRecent = attributes.readBigInt64LE(STATX.ctimeSec) >= this.#recentFromS;
		this.versions.set(path, isRecent ? version + RECENT : version);
		const name = `./${path}`;
		const linkOf = this.#firstPaths.get(version)?.path;
		if (linkOf !== undefined) {
			const unused = {mode: 0, uid: 0, gid: 0, size: 0, mtime: {sec: 0n, nsec: 0}};
			this.#archive.write(...encodeHeader({...unused, type: 'hardlink', name, target: `./${linkOf}`}));
			this.sent.push({path, linkOf});
			return;
		}
		let size = 0;
		const digest = digestEntry(fd, attributes, {
			onAttributes: member => {
				({size} = member);
				this.#archive.write(...encodeHeader({...member, name}));
			},
			onContent: chunk => this.#archive.write(chunk),
		});
		this.#archive.write(getPadding(size));
		this.sent.push({path, digest});
		if (version.startsWith(DIRECTORY)) this.#visitChildren(fd, DOT, path);
		else this.#firstPaths.set(version, {path, isSent: true});
	}
}

/** Lists the paths that are gone or will be replaced. A directory that is still one stays, with its unchanged entries. */
const listRemoved = (previous: Versions, {versions}: ExportPass, sent: ReadonlySet<BytePath>): BytePath[] =>
	[...previous].flatMap(([path, before]) => {
		const now = versions.get(path);
		const stays =
			now !== undefined && (!sent.has(path) || (now.startsWith(DIRECTORY) && before.startsWith(DIRECTORY)));
		return stays ? [] : [path];
	});

/**
 * Writes the reply for one pass (protocol.ts). If the brick does not change during the call, applying the reply makes
 * the receiver's copy identical to it, whatever changed during earlier passes.
 * @returns The number of entries sent.
 * @throws The errors of `digestEntry`; ENOSPC before the archive takes the disk's reserve; other system errors.
 */
export const exportBrick = ({brick, archive, previous, next}: SeedTask & {kind: 'export'}): number => {
	// Only this function writes the file.
	const before =
		previous === undefined ? new Map<BytePath, string>() : (deserialize(readFileSync(previous)) as Versions);
	const file = new ArchiveFile(archive);
	const pass = new ExportPass(before, file);
	pass.visit(AT_FDCWD, toBytePath(Buffer.from(brick)), '');
	const {sent} = pass;
	const summary: SeedSummary = {
		removed: listRemoved(before, pass, new Set(sent.map(({path}) => path))),
		sent,
	};
	const json = Buffer.from(JSON.stringify(summary));
	const length = Buffer.alloc(SUMMARY_LENGTH_BYTES);
	length.writeUInt32BE(json.length);
	file.write(END_OF_ARCHIVE, json, length);
	file.end();
	if (next !== undefined) writeFileSync(next, serialize(pass.versions), {mode: 0o600});
	return sent.length;
};
