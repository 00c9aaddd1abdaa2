/**
 * Archives the entries of a brick that have changed since the previous pass. Every call blocks.
 * Clients may change the brick meanwhile. The walk therefore uses descriptors and follows no symbolic link, and each
 * member's parent is a directory in the receiver's copy. tar(1), which reopens every path, guarantees neither.
 */
import {closeSync, openSync, readFileSync, statfsSync, writeFileSync} from 'node:fs';
import {dirname} from 'node:path';
import {deserialize, serialize} from 'node:v8';
import {encodeHeader, END_OF_ARCHIVE, getPadding} from '../../store/backup/tar.ts';
import {GLUSTERFS_DIRECTORY, RECENT_CTIME_S} from '../../gluster/brick-tree.ts';
import {classifySpace, RESERVE_BYTES} from '../../membership/space.ts';
import {isErrno, systemError} from '../../system/posix/errno.ts';
import {AT, AT_FDCWD, toCString} from '../../system/posix/libc.ts';
import {S_IFDIR, STATX, statx, STATX_SIZE, getFileType} from '../../system/posix/statx.ts';
import {assumeBytePath, type BytePath, joinPath, toBytePath} from '../../system/util/byte-path.ts';
import {digestEntry} from './digest-entry.ts';
import {type SeedSummary, type SeedTask, type SentEntry, SUMMARY_LENGTH_BYTES} from './protocol.ts';
import {type BrickEntry, listNames, withEntry} from '../../gluster/brick-entry.ts';

/**
 * An entry's type, inode number and ctime on the brick's disk. The kernel updates that ctime with every change of
 * content, attributes, links or directory entries.
 */
type Version = string;

/** What the receiver has after a pass. */
interface CopyState {
	root: Version | undefined;
	/** By directory: the name and the version of each entry, all joined by slashes. Strings load several times as fast as nested maps. */
	readonly listings: Map<BytePath, string>;
}

/** Appended to the version of a recently changed entry, so that the next pass sends it again. */
const RECENT = '?';
const DIRECTORY = 'd';
const FILE = 'f';

const BATCH_BYTES = 1 << 20;
const HANDLES = assumeBytePath(GLUSTERFS_DIRECTORY);
/** The other entries of `.glusterfs` (indices, changelogs, unlinked files) are about one brick only. */
const HANDLE_DIRECTORY = /^[\da-f]{2}$/;

const formatVersion = (attributes: Buffer): Version =>
	(getFileType(attributes) === S_IFDIR ? DIRECTORY : FILE) +
	attributes.toString('hex', STATX.ino, STATX.ino + 8) +
	attributes.toString('hex', STATX.ctimeSec, STATX.ctimeNsec + 4);

const isDirectory = (version: Version | undefined): boolean => version?.startsWith(DIRECTORY) === true;

const parseListing = (listing = ''): Map<BytePath, Version> => {
	const fields = listing.split('/');
	const entries = new Map<BytePath, Version>();
	for (let at = 0; at + 1 < fields.length; at += 2) entries.set(assumeBytePath(fields[at]!), fields[at + 1]!);
	return entries;
};

const listCopiedNames = (directory: number, path: BytePath): BytePath[] =>
	listNames(directory).filter(name =>
		path === HANDLES ? HANDLE_DIRECTORY.test(name) : joinPath(path, name) !== HANDLES,
	);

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

/**
 * One walk over the brick. Writers wait for the final pass, so it makes as few calls as it can: a directory whose
 * version is unchanged has the same names for the same inodes, and an inode with several names needs only one stat.
 */
class ExportPass {
	readonly state: CopyState = {root: undefined, listings: new Map()};
	readonly sent: SentEntry[] = [];
	/** The paths that are gone or will be replaced. A directory that is still one stays, with its unchanged entries. */
	readonly removed: BytePath[] = [];
	readonly #previous: CopyState;
	readonly #archive: ArchiveFile;
	readonly #recentFromS = BigInt(Math.floor(Date.now() / 1000) - RECENT_CTIME_S);
	/** The first path of each file seen so far, and whether this pass replaces the receiver's inode. */
	readonly #firstPaths = new Map<Version, {readonly path: BytePath; readonly isSent: boolean}>();
	readonly #attributes = Buffer.alloc(STATX_SIZE);

	constructor(previous: CopyState, archive: ArchiveFile) {
		this.#previous = previous;
		this.#archive = archive;
	}

	/** @throws The system error, also ENOENT if the brick or its `.glusterfs` is missing. */
	run(brick: string): void {
		this.state.root = withEntry(AT_FDCWD, toBytePath(Buffer.from(brick)), entry =>
			this.#visit(entry, '', this.#previous.root),
		);
		if (!this.state.listings.has(HANDLES)) throw systemError('ENOENT', `${brick} is not a brick`);
	}

	/**
	 * @param known The version that the receiver has at this path.
	 * @returns The version that it has after this pass.
	 */
	#visit(entry: BrickEntry, path: BytePath, known: Version | undefined): Version {
		const {fd, attributes} = entry;
		const version = formatVersion(attributes);
		const isSameDirectory = isDirectory(version) && version === known;
		if (known !== undefined && !(isDirectory(known) && isDirectory(version))) this.#remove(path, known);
		if (!isSameDirectory) this.#send(entry, path, version);
		// The handles come first, so that the files of a renamed directory are sent as links to them.
		if (path === '') withEntry(fd, HANDLES, handles => this.#visitEntries(handles.fd, HANDLES, false));
		if (isDirectory(version)) this.#visitEntries(fd, path, isSameDirectory);
		const isRecent = !isSameDirectory && attributes.readBigInt64LE(STATX.ctimeSec) >= this.#recentFromS;
		return isRecent ? version + RECENT : version;
	}

	#visitEntries(directory: number, path: BytePath, isSameDirectory: boolean): void {
		const before = parseListing(this.#previous.listings.get(path));
		const fields: string[] = [];
		for (const name of isSameDirectory ? [...before.keys()] : listCopiedNames(directory, path)) {
			const [entryPath, known] = [joinPath(path, name), before.get(name)];
			const version = this.#isSameFile({directory, name, path: entryPath}, known, isSameDirectory)
				? known
				: withEntry(directory, name, entry => this.#visit(entry, entryPath, known));
			if (version === undefined) continue;
			before.delete(name);
			fields.push(name, version);
		}
		for (const [name, known] of before) this.#remove(joinPath(path, name), known);
		this.state.listings.set(path, fields.join('/'));
	}

	/** Whether the entry is not a directory, and the receiver's inode for it can stay. */
	#isSameFile(
		{directory, name, path}: {readonly directory: number; readonly name: BytePath; readonly path: BytePath},
		known: Version | undefined,
		isSameDirectory: boolean,
	): boolean {
		if (known === undefined || isDirectory(known)) return false;
		const first = this.#firstPaths.get(known);
		if (first?.isSent === true) return false;
		if (first !== undefined && isSameDirectory) return true;
		const result = statx(directory, toCString(name), AT.SYMLINK_NOFOLLOW, this.#attributes);
		if (isErrno(result) || formatVersion(this.#attributes) !== known) return false;
		if (first === undefined) this.#firstPaths.set(known, {path, isSent: false});
		return true;
	}

	#remove(path: BytePath, known: Version): void {
		this.removed.push(path);
		if (!isDirectory(known)) return;
		for (const [name, version] of parseListing(this.#previous.listings.get(path)))
			this.#remove(joinPath(path, name), version);
	}

	#send(entry: BrickEntry, path: BytePath, version: Version): void {
		const name = `./${path}`;
		const linkOf = this.#firstPaths.get(version)?.path;
		if (linkOf !== undefined) {
			const [target, mtime] = [`./${linkOf}`, {sec: 0n, nsec: 0}];
			this.#archive.write(
				...encodeHeader({type: 'hardlink', name, target, mode: 0, uid: 0, gid: 0, size: 0, mtime}),
			);
			this.sent.push({path, linkOf});
			return;
		}
		let size = 0;
		const digest = digestEntry(entry, {
			onAttributes: member => {
				({size} = member);
				this.#archive.write(...encodeHeader(Object.assign(member, {name})));
			},
			onContent: chunk => this.#archive.write(chunk),
		});
		this.#archive.write(getPadding(size));
		this.sent.push({path, digest});
		if (!isDirectory(version)) this.#firstPaths.set(version, {path, isSent: true});
	}
}

/**
 * Writes the reply for one pass (protocol.ts). If the brick does not change during the call, applying the reply makes
 * the receiver's copy identical to it, whatever changed during earlier passes.
 * @returns The number of entries sent.
 * @throws The errors of `digestEntry`; ENOSPC before the archive takes the disk's reserve; other system errors.
 */
export const exportBrick = ({brick, archive, previous, next}: SeedTask & {kind: 'export'}): number => {
	// Only this function writes the file.
	const before: CopyState =
		previous === undefined
			? {root: undefined, listings: new Map()}
			: (deserialize(readFileSync(previous)) as CopyState);
	const file = new ArchiveFile(archive);
	const pass = new ExportPass(before, file);
	pass.run(brick);
	const {removed, sent} = pass;
	const summary: SeedSummary = {removed, sent};
	const json = Buffer.from(JSON.stringify(summary));
	const length = Buffer.alloc(SUMMARY_LENGTH_BYTES);
	length.writeUInt32BE(json.length);
	file.write(END_OF_ARCHIVE, json, length);
	file.end();
	if (next !== undefined) writeFileSync(next, serialize(pass.state), {mode: 0o600});
	return sent.length;
};
