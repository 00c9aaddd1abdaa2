/**
 * Restores an archive. The whole archive is validated and extracted first, so that the caller can show the plan and
 * back up the current tree.
 */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {HekafsError} from '../../system/errors.ts';
import {close, O, openat} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {readUserXattrs} from '../../system/posix/xattr.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {applyRestore, isTemporary, planTemporaryCleanup} from './apply-restore.ts';
import {type ArchiveSource, listArchive, findUnsafeMembers, unpackArchive} from './archive.ts';
import {type DigestedFile, planRestore, type RestorePlan, type DigestedTree} from './restore-plan.ts';
import {type ScannedFile, fullPath, type TreeScan, scanTree} from './scan.ts';
import {UnpackDirectory} from './unpack-directory.ts';

const CHUNK = 1 << 16;

/** Reads a file without following a final symlink. Each chunk is valid only until `use` returns. */
const readChunks = (full: Buffer, use: (chunk: Buffer) => void): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_NOFOLLOW);
	try {
		const chunk = Buffer.allocUnsafe(CHUNK);
		for (let bytesRead = 1; bytesRead > 0;) {
			bytesRead = fs.readSync(fd, chunk, 0, chunk.length, null);
			use(chunk.subarray(0, bytesRead));
		}
	} finally {
		fs.closeSync(fd);
	}
};

const serializeXattrs = (full: Buffer): string => {
	const fd = openat(AT_FDCWD, cstring(full), O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC);
	if (fd < 0) return '';
	try {
		return readUserXattrs(fd)
			.map(({name, value}) => `${name.toString('latin1')}=${value.toString('hex')}`)
			.sort()
			.join('\n');
	} finally {
		close(fd);
	}
};

const computeDigest = (full: Buffer, {kind}: ScannedFile): string => {
	const hash = createHash('sha256');
	if (kind === 'symlink') return hash.update(fs.readlinkSync(full, {encoding: 'buffer'})).digest('hex');
	if (kind === 'file') readChunks(full, chunk => void hash.update(chunk));
	return kind === 'other' ? '' : `${hash.digest('hex')} ${serializeXattrs(full)}`;
};

/**
 * Adds digests of content and extended attributes to a scan, so that two trees can be compared.
 * @param needsDigest Selects the paths to read. The others get an empty digest.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read.
 */
export const addDigests = (
	root: string,
	scan: TreeScan,
	needsDigest: (path: BytePath) => boolean,
	signal: AbortSignal,
): DigestedTree => {
	const tree = new Map<BytePath, DigestedFile>();
	for (const [path, entry] of scan) {
		signal.throwIfAborted();
		const full = fullPath(root, path);
		try {
			tree.set(path, {...entry, digest: needsDigest(path) ? computeDigest(full, entry) : ''});
		} catch (error) {
			throw new HekafsError('HEKAFS_REFUSED', `cannot read ${full.toString()}`, {
				cause: error,
				remedy: 'The file may have just been removed. Check `hfs_config status`, then try again.',
			});
		}
	}
	return tree;
};

interface RestoreOptions extends ArchiveSource {
	readonly root: string;
	/** Whether entries that are not in the archive are removed. */
	readonly remove: boolean;
	readonly progress: (text: string, done?: number, total?: number) => void;
	/** As in `ApplyOptions`. */
	readonly warn?: (text: string) => void;
}

/** Whether two entries can only be told apart by their digests. */
export const mayBeSame = (a: ScannedFile | undefined, b: ScannedFile | undefined): boolean =>
	a !== undefined && a.kind === b?.kind && (a.kind === 'directory' || a.size === b.size);

/**
 * Validates an archive and extracts it into a temporary directory, which the caller disposes.
 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_REFUSED if it contains unsafe members;
 *   HEKAFS_NO_SPACE.
 */
export const extractSafely = async (source: ArchiveSource): Promise<UnpackDirectory> => {
	const problems = findUnsafeMembers(await listArchive(source));
	if (problems.length > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${source.file} contains an entry that cannot be restored: ${problems[0]!}`,
			{remedy: 'Nothing was changed. Use an archive that was created by `hfs_config backup FILE`.'},
		);
	// Unlike /tmp, /var/tmp is normally on a disk and supports extended attributes.
	const directory = new UnpackDirectory(process.env['TMPDIR'] ?? '/var/tmp');
	try {
		await unpackArchive(source, directory.tree);
		return directory;
	} catch (error) {
		directory[Symbol.dispose]();
		throw error;
	}
};

/** An archive extracted into a temporary directory, with its restore plan. Disposal deletes the directory. */
export class ExtractedArchive implements Disposable {
	readonly plan: RestorePlan;
	readonly #directory: UnpackDirectory;
	readonly #archive: DigestedTree;
	readonly #tree: TreeScan;
	readonly #options: RestoreOptions;

	private constructor(
		options: RestoreOptions,
		directory: UnpackDirectory,
		{archive, tree}: {readonly archive: DigestedTree; readonly tree: TreeScan},
		plan: RestorePlan,
	) {
		this.#options = options;
		this.#tree = tree;
		this.#directory = directory;
		this.#archive = archive;
		this.plan = plan;
	}

	/**
	 * Validates and extracts an archive, and compares it with the tree. Does not modify the tree.
	 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_REFUSED if it contains unsafe members;
	 *   HEKAFS_NO_SPACE.
	 */
	static async read(options: RestoreOptions): Promise<ExtractedArchive> {
		const {root, remove, signal, progress} = options;
		progress('checking the archive');
		const directory = await extractSafely(options);
		try {
			const from = directory.tree;
			progress('comparing with the current files');
			// A backup may contain the temporary files of an interrupted restore, whose names this restore needs.
			const archived = new Map([...(await scanTree(from, {signal}))].filter(([path]) => !isTemporary(path)));
			const tree = await scanTree(root, {signal});
			const archive = addDigests(from, archived, () => true, signal);
			// Only files that may be equal have to be read through the mount.
			const current = addDigests(root, tree, each => mayBeSame(archived.get(each), tree.get(each)), signal);
			return new ExtractedArchive(
				options,
				directory,
				{archive, tree},
				planTemporaryCleanup(planRestore(archive, current, remove)),
			);
		} catch (error) {
			directory[Symbol.dispose]();
			throw error;
		}
	}

	/**
	 * Executes the plan.
	 * @returns The paths that were skipped, because they changed after planning or a validator rejected them.
	 * @throws HekafsError HEKAFS_REFUSED or HEKAFS_NO_SPACE. Completed actions are not rolled back; the restore can be
	 *   run again.
	 */
	async apply(): Promise<readonly BytePath[]> {
		const {root, signal, progress, warn} = this.#options;
		return applyRestore(this.plan.changes, {
			from: this.#directory.tree,
			root,
			archive: this.#archive,
			tree: this.#tree,
			signal,
			progress,
			warn,
		});
	}

	[Symbol.dispose](): void {
		this.#directory[Symbol.dispose]();
	}
}
