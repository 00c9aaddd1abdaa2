/**
 * Archives the entries of a brick that have changed since the previous pass. Every call blocks.
 * Clients may change the brick meanwhile. The walk therefore uses descriptors and follows no symbolic link, and each
 * member's parent is a directory in the receiver's copy. tar(1), which reopens every path, guarantees neither.
 */
import {readFileSync, writeFileSync} from 'node:fs';
import {deserialize, serialize} from 'node:v8';
import {type BrickEntry, listNames, readXattrs, withEntry} from '../../gluster/brick-entry.ts';
import {describeEntry, digestEntry} from '../../gluster/brick-manifest.ts';
import {GLUSTERFS_DIRECTORY, RECENT_CTIME_S} from '../../gluster/brick-tree.ts';
import {quotePath} from '../../store/tree/read-tree.ts';
import {toScannedFile} from '../../store/tree/scan.ts';
import {encodeHeader, END_OF_ARCHIVE, getPadding} from '../../store/backup/tar.ts';
import {describeError} from '../../system/errors.ts';
import {isErrno, systemError} from '../../system/posix/errno.ts';
import {AT, AT_FDCWD, toCString} from '../../system/posix/libc.ts';
import {S_IFDIR, S_IFIFO, STATX, statx, STATX_SIZE, getFileType} from '../../system/posix/statx.ts';
import {assumeBytePath, type BytePath, joinPath, toBytePath} from '../../system/util/byte-path.ts';
import type {ChunkWriter} from '../brick-subprocess.ts';
import {COPIED_XATTR, type SeedSummary, type SentEntry, SUMMARY_LENGTH_BYTES} from './protocol.ts';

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
	readonly #write: ChunkWriter;
	readonly #recentFromS = BigInt(Math.floor(Date.now() / 1000) - RECENT_CTIME_S);
	/** The first path of each file seen so far, and whether this pass replaces the receiver's inode. */
	readonly #firstPaths = new Map<Version, {readonly path: BytePath; readonly isSent: boolean}>();
	readonly #attributes = Buffer.alloc(STATX_SIZE);

	constructor(previous: CopyState, write: ChunkWriter) {
		this.#previous = previous;
		this.#write = write;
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
			this.#write(...encodeHeader({type: 'hardlink', name, target, mode: 0, uid: 0, gid: 0, size: 0, mtime}));
			this.sent.push({path, linkOf});
			return;
		}
		const {kind, mode, uid, gid, mtime, size: fileSize} = toScannedFile(entry.attributes);
		if (kind === 'other' && getFileType(entry.attributes) !== S_IFIFO)
			throw new Error('the filesystem contains a socket or a device');
		const type = kind === 'other' ? 'fifo' : kind;
		const size = type === 'file' ? fileSize : 0;
		const xattrs = readXattrs(entry, COPIED_XATTR);
		const writeHeader = (target?: Buffer): void =>
			this.#write(
				...encodeHeader({
					type,
					name,
					mode,
					uid,
					gid,
					size,
					mtime,
					xattrs,
					target: target?.toString('latin1') ?? '',
				}),
			);
		// The digest must cover the bytes that are sent, so the entry is read only once.
		if (type !== 'symlink') writeHeader();
		const description = describeEntry(entry, xattrs, type === 'symlink' ? writeHeader : this.#write);
		if (description.content === null) throw new Error(`${quotePath(path)} is unreadable`);
		this.#write(getPadding(size));
		this.sent.push({path, digest: digestEntry(path, description)});
		if (!isDirectory(version)) this.#firstPaths.set(version, {path, isSent: true});
	}
}

/**
 * Writes the reply for one pass (protocol.ts). If the brick does not change during the call, applying the reply makes
 * the receiver's copy identical to it, whatever changed during earlier passes.
 * @param previous The file with the state of the brick as the previous pass sent it; null for pass 0.
 * @param next The same file for the next pass; null for the final pass.
 */
export const exportBrick = (
	write: ChunkWriter,
	brick: string,
	previous: string | null,
	next: string | null,
): void => {
	let summary: SeedSummary;
	try {
		// Only this function writes the file.
		const before: CopyState =
			previous === null
				? {root: undefined, listings: new Map()}
				: (deserialize(readFileSync(previous)) as CopyState);
		const pass = new ExportPass(before, write);
		pass.run(brick);
		if (next !== null) writeFileSync(next, serialize(pass.state), {mode: 0o600});
		summary = {removed: pass.removed, sent: pass.sent};
	} catch (error) {
		summary = {removed: [], sent: [], failure: describeError(error)};
	}
	const json = Buffer.from(JSON.stringify(summary));
	const length = Buffer.alloc(SUMMARY_LENGTH_BYTES);
	length.writeUInt32BE(json.length);
	write(END_OF_ARCHIVE, json, length);
};
