/** Writes a backup archive, which gets its name only when it is complete and on disk. */
import {closeSync, fstatSync, fsyncSync, linkSync, lstatSync, openSync, renameSync, rmSync} from 'node:fs';
import path from 'node:path';
import {Readable} from 'node:stream';
import {HekafsError} from '../../system/errors.ts';
import {countLinks} from '../mirror/record.ts';
import {type TreeEntry} from '../tree/reader.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {
	type Compression,
	detectCompression,
	ENCRYPTED_EXTENSION,
	type Recipients,
	writeStream,
} from './archive.ts';
import {quotePath} from '../tree/read-tree.ts';
import {PATH_BYTES_MAX, toScannedFile} from '../tree/scan.ts';
import {encodeHeader, END_OF_ARCHIVE, getPadding} from './tar.ts';

/** What an archive contains. */
interface ArchiveContents {
	entries: number;
	/** Total size of the file contents. */
	bytes: number;
	/** FIFOs, sockets and devices, which are never archived. */
	readonly leftOut: BytePath[];
}

export interface WrittenBackup extends Readonly<ArchiveContents> {
	readonly file: string;
	readonly archiveBytes: number;
}

/** The file to write. */
export interface BackupTarget {
	/** Must not exist. Its extension selects the compression. */
	readonly file: string;
	/** Required if and only if the name ends in `.age`. */
	readonly recipients?: Recipients | undefined;
}

export interface CreateBackupOptions extends BackupTarget {
	readonly tree: Iterable<TreeEntry> | AsyncIterable<TreeEntry>;
	/** Called once the whole tree has been read. If it throws, no file is created. */
	readonly confirm: () => Promise<void>;
	readonly signal: AbortSignal;
	/** Receives the number of entries read so far. */
	readonly progress: (done: number) => void;
}

/** Small members are passed on in batches, because each chunk of a stream costs a system call. */
const BATCH_BYTES = 1 << 18;

/**
 * Encodes one entry, and counts it.
 * @param firstNames The member of each inode that has further hard links.
 */
async function* encodeEntry(
	{path: relative, statx, xattrs, content}: TreeEntry,
	firstNames: Map<bigint, string>,
	contents: ArchiveContents,
): AsyncGenerator<readonly Buffer[]> {
	if (relative.length > PATH_BYTES_MAX)
		throw new HekafsError('HEKAFS_REFUSED', `the path ${quotePath(relative)} is too long to be restored`, {
			remedy: `Move the file to a path of at most ${PATH_BYTES_MAX} bytes.`,
		});
	const {kind, ino, size, mode, uid, gid, mtime} = toScannedFile(statx);
	if (kind === 'other') {
		contents.leftOut.push(relative);
		return;
	}
	contents.entries++;
	// Copying objects with spread syntax for every file would take a fifth of a backup's time.
	const member = {
		type: kind,
		name: `./${relative}`,
		size: kind === 'file' ? size : 0,
		mode,
		uid,
		gid,
		mtime,
		xattrs,
	};
	const firstName = firstNames.get(ino);
	if (firstName === undefined && countLinks(statx) > 1) firstNames.set(ino, member.name);
	if (firstName !== undefined)
		yield encodeHeader({...member, type: 'hardlink', size: 0, target: firstName, xattrs: []});
	else if (kind === 'directory')
		yield encodeHeader({...member, name: relative === '' ? './' : `${member.name}/`});
	else if (kind === 'symlink') {
		let target = '';
		for await (const chunk of content) target += chunk.toString('latin1');
		yield encodeHeader({...member, target});
	} else {
		contents.bytes += size;
		yield encodeHeader(member);
		for await (const chunk of content) yield [chunk];
		yield [getPadding(size)];
	}
}

/** Encodes a tree as a tar stream, and counts what it contains. */
async function* encodeTree(
	{tree, progress}: Pick<CreateBackupOptions, 'tree' | 'progress'>,
	contents: ArchiveContents,
): AsyncGenerator<Buffer> {
	const firstNames = new Map<bigint, string>();
	const batch: Buffer[] = [];
	let batchBytes = 0;
	for await (const entry of tree) {
		for await (const parts of encodeEntry(entry, firstNames, contents)) {
			batch.push(...parts);
			for (const {length} of parts) batchBytes += length;
			if (batchBytes < BATCH_BYTES) continue;
			yield Buffer.concat(batch.splice(0));
			batchBytes = 0;
		}
		progress(contents.entries);
	}
	yield Buffer.concat([...batch, END_OF_ARCHIVE]);
}

/** Encodes a tree as an uncompressed tar stream, in chunks of a few hundred kilobytes or of one file. */
export const encodeTarStream = (tree: CreateBackupOptions['tree']): AsyncGenerator<Buffer> =>
	encodeTree({tree, progress: () => undefined}, {entries: 0, bytes: 0, leftOut: []});

const EXTENSION_REMEDY = 'Use a name that ends in .tar.zst, .tar.gz or .tar.';

/** @throws HekafsError HEKAFS_REFUSED if the path exists. */
const requireAbsent = (file: string): void => {
	if (lstatSync(file, {throwIfNoEntry: false}) === undefined) return;
	throw new HekafsError('HEKAFS_REFUSED', `${file} already exists`, {
		remedy: 'Choose another name, for example with the date: /root/hekafs-$(date +%F).tar.zst',
	});
};

/**
 * Moves the finished archive to its final name, without overwriting a file that was created meanwhile.
 * @throws HekafsError HEKAFS_REFUSED if the name is taken.
 */
const publish = (partialFile: string, file: string): void => {
	try {
		linkSync(partialFile, file);
	} catch {
		// Either the name is taken, or the filesystem (FAT, for example) has no hard links.
		requireAbsent(file);
		renameSync(partialFile, file);
	}
};

/**
 * Checks that a backup can have this name, and returns the compression that the name selects.
 * @param root The mount point, which must not contain the file.
 * @throws HekafsError HEKAFS_USAGE for a wrong extension; HEKAFS_REFUSED if the file exists or is below `root`.
 */
export const checkTarget = ({file, recipients}: BackupTarget, root?: string): Compression => {
	const compression = detectCompression(file);
	if (compression === undefined)
		throw new HekafsError('HEKAFS_USAGE', `'${file}' does not have an archive extension`, {
			remedy: EXTENSION_REMEDY,
		});
	if (file.endsWith(ENCRYPTED_EXTENSION) !== (recipients !== undefined))
		throw new HekafsError(
			'HEKAFS_USAGE',
			recipients === undefined
				? `'${file}' ends in ${ENCRYPTED_EXTENSION}, but --encrypt is missing`
				: `the name of an encrypted archive must end in ${ENCRYPTED_EXTENSION}`,
			{
				remedy: 'For example: hfs_config backup FILE.tar.zst.age --encrypt RECIPIENT',
			},
		);
	if (root !== undefined && path.resolve(file).startsWith(`${root}/`))
		throw new HekafsError('HEKAFS_REFUSED', `${file} is inside the filesystem that is being backed up`, {
			remedy: 'Choose a location outside it, preferably on another machine.',
		});
	requireAbsent(file);
	return compression;
};

const openPartialFile = (partialFile: string, file: string): number => {
	try {
		return openSync(partialFile, 'wx', 0o600);
	} catch (error) {
		throw new HekafsError('HEKAFS_REFUSED', `cannot write ${file}`, {
			cause: error,
			remedy: 'Choose a file in an existing, writable directory.',
		});
	}
};

/**
 * Writes a tree to a new archive with mode 0600.
 * @throws HekafsError HEKAFS_USAGE or HEKAFS_REFUSED for a bad target; HEKAFS_REFUSED for an overlong path; the errors
 *   of `writeStream`, `tree` and `confirm`.
 */
export const createBackup = async (options: CreateBackupOptions): Promise<WrittenBackup> => {
	const {file, recipients, signal} = options;
	const compression = checkTarget(options);
	const partialFile = `${file}.${process.pid}.part`;
	const contents: ArchiveContents = {entries: 0, bytes: 0, leftOut: []};
	const fd = openPartialFile(partialFile, file);
	try {
		const source = Readable.from(encodeTree(options, contents), {objectMode: false});
		await writeStream(source, {fd, compression, recipients, signal});
		await options.confirm();
		fsyncSync(fd);
		publish(partialFile, file);
		return {file, ...contents, archiveBytes: fstatSync(fd).size};
	} finally {
		closeSync(fd);
		rmSync(partialFile, {force: true});
	}
};
