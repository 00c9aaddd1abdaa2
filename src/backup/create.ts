/** Creates a point-in-time backup of the whole filesystem. */
import {closeSync, fsyncSync, linkSync, lstatSync, openSync, renameSync, rmSync, statSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {MirrorReader} from '../mirror/reader.ts';
import {isSameVersion} from '../mirror/record.ts';
import {isErrno} from '../posix/errno.ts';
import {assumeBytePath, type BytePath} from '../util/byte-path.ts';
import {type Compression, detectCompression, writeArchive} from './archive.ts';
import {MemberChecksums} from './member-checksums.ts';
import {diffScans, type ScannedFile, dropAncestors, type TreeScan, scanTree} from './scan.ts';

/**
 * Delay between the first scan and the archiving. It exceeds the timestamp resolution, so that a change during the
 * archiving cannot leave the timestamps that the first scan saw.
 */
const SETTLE_MS = 300;
/** Estimated overhead per member: the tar header and the padding of the last block. */
const MEMBER_BYTES = 1024;

export interface BackupResult {
	readonly file: string;
	readonly entries: number;
	/** Total size of the file contents. */
	readonly bytes: number;
	readonly archiveBytes: number;
	/** The point in time that the archive represents, in ISO 8601. */
	readonly asOf: string;
	/** Whether no file changed while the archive was written. */
	readonly consistent: boolean;
	/** The paths that changed meanwhile, without their parent directories. */
	readonly changed: readonly BytePath[];
	/** FIFOs, sockets and devices, which are never archived. */
	readonly leftOut: readonly BytePath[];
}

export interface CreateBackupOptions {
	readonly root: string;
	/** Must not exist. Its extension selects the compression. */
	readonly file: string;
	/** How long to retry if files change during the backup. */
	readonly waitMs: number;
	/** Whether to accept the last attempt after `waitMs`, even if it is inconsistent. */
	readonly anyMoment: boolean;
	/** The directory of this node's mirror, whose checksums the archived files must match. Default: no check. */
	readonly mirrorDirectory?: string | undefined;
	readonly signal: AbortSignal;
	readonly progress: (text: string, done?: number, total?: number) => void;
}

const PROGRESS_INTERVAL_MS = 500;

/** Creates a rate-limited callback that reports the number of bytes archived. */
const createProgressReporter = (
	progress: CreateBackupOptions['progress'],
	total: number,
): ((bytes: number) => void) => {
	let nextMs = 0;
	const mebibytes = (bytes: number): number => Math.round(bytes / (1 << 20));
	return bytes => {
		if (performance.now() < nextMs) return;
		nextMs = performance.now() + PROGRESS_INTERVAL_MS;
		progress('archiving files (MiB)', mebibytes(Math.min(bytes, total)), mebibytes(total));
	};
};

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

/** @throws HekafsError HEKAFS_USAGE, HEKAFS_REFUSED */
const checkTarget = (root: string, file: string): Compression => {
	const compression = detectCompression(file);
	if (compression === undefined)
		throw new HekafsError('HEKAFS_USAGE', `'${file}' does not have an archive extension`, {
			remedy: EXTENSION_REMEDY,
		});
	if (path.resolve(file).startsWith(`${root}/`))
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

const isArchivable = ({kind}: ScannedFile): boolean => kind !== 'other';

const sumFileSizes = (scan: TreeScan): number =>
	[...scan.values()].reduce((sum, {kind, size}) => sum + (kind === 'file' ? size : 0), 0);

/**
 * Compares the archived files with the checksums that the mirror has for the same versions.
 * @param changed Paths whose archived version is unknown.
 * @throws HekafsError HEKAFS_REFUSED if a checksum differs.
 */
const verifyChecksums = (
	mirror: MirrorReader,
	scan: TreeScan,
	{checksums}: MemberChecksums,
	changed: ReadonlySet<BytePath>,
): void => {
	const damaged = [...checksums].filter(([name, crc]) => {
		const [record, scanned] = [mirror.lookUp(name), scan.get(name)];
		if (isErrno(record) || scanned === undefined || changed.has(name)) return false;
		return isSameVersion(record.statx, scanned.stamp) && record.crc !== crc;
	});
	if (damaged.length === 0) return;
	const more = damaged.length === 1 ? '' : ` and ${damaged.length - 1} more`;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`no backup was written: the content of ${JSON.stringify(damaged[0]![0])}${more} contradicts the checksum in this node's mirror`,
		{
			remedy:
				'A replica is damaged. Run `hfs_config scrub` once all config servers are up. If that finds no difference, write the files again; `hfs_config history PATH` lists their versions. --no-verify accepts the damage.',
		},
	);
};

/**
 * Makes one attempt: scans the tree, archives it, and scans it again.
 * @returns The first scan, and the paths that differ in the second.
 */
const attemptBackup = async (
	{root, signal, progress, mirrorDirectory}: CreateBackupOptions,
	compression: Compression,
	partialFile: string,
	file: string,
): Promise<{readonly scan: TreeScan; readonly changed: readonly BytePath[]; readonly asOfMs: number}> => {
	progress('scanning files');
	const scan = await scanTree(root, {signal});
	await delay(SETTLE_MS, undefined, {signal});
	const asOfMs = Date.now();
	const paths = [...scan].filter(([, entry]) => isArchivable(entry)).map(([name]) => name);
	const total = sumFileSizes(scan) + paths.length * MEMBER_BYTES;
	const fd = openPartialFile(partialFile, file);
	const members = new MemberChecksums();
	const reportProgress = createProgressReporter(progress, total);
	let warnings: string;
	try {
		warnings = await writeArchive({
			root,
			paths,
			compression,
			fd,
			signal,
			onBytes: (bytes, chunk) => {
				members.update(chunk);
				reportProgress(bytes);
			},
		});
	} finally {
		closeSync(fd);
	}
	progress('checking for concurrent changes');
	const differing = diffScans(scan, await scanTree(root, {signal}));
	verifyChecksums(new MirrorReader(mirrorDirectory), scan, members, new Set(differing));
	const changed = dropAncestors(differing).map(name => name || assumeBytePath('/'));
	if (warnings !== '' && changed.length === 0)
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${warnings}`, {
			remedy: 'Check with `hfs_config status` that the filesystem is readable.',
		});
	return {scan, changed, asOfMs};
};

const syncFile = (file: string): void => {
	const fd = openSync(file, 'r');
	try {
		fsyncSync(fd);
	} finally {
		closeSync(fd);
	}
};

/**
 * Creates a backup. The archive is consistent if the scans before and after writing it are equal; otherwise it is
 * written again.
 * @throws HekafsError HEKAFS_BUSY if files keep changing for `waitMs`; HEKAFS_USAGE or HEKAFS_REFUSED for a bad
 *   target; HEKAFS_REFUSED if a file contradicts its checksum; the errors of `writeArchive`.
 */
export const createBackup = async (options: CreateBackupOptions): Promise<BackupResult> => {
	const {file, root, waitMs, anyMoment, signal} = options;
	const compression = checkTarget(root, file);
	const partialFile = `${file}.${process.pid}.part`;
	const untilMs = performance.now() + waitMs;
	try {
		for (let attempts = 1; ; attempts++) {
			const {scan, changed, asOfMs} = await attemptBackup(options, compression, partialFile, file);
			if (changed.length > 0 && performance.now() < untilMs) {
				rmSync(partialFile);
				continue;
			}
			if (changed.length > 0 && !anyMoment)
				throw new HekafsError(
					'HEKAFS_BUSY',
					`no consistent backup after ${attempts} ${attempts === 1 ? 'attempt' : 'attempts'}: files kept changing, most recently ${JSON.stringify(changed[0])}`,
					{
						remedy:
							'Find the writer with `hfs_config log --follow` and pause it, or retry for longer with --wait. --any-moment accepts an inconsistent backup, in which changed files may be torn.',
					},
				);
			signal.throwIfAborted();
			syncFile(partialFile);
			const archiveBytes = statSync(partialFile).size;
			publish(partialFile, file);
			return {
				file,
				entries: [...scan.values()].filter(isArchivable).length,
				bytes: sumFileSizes(scan),
				archiveBytes,
				asOf: new Date(asOfMs).toISOString(),
				consistent: changed.length === 0,
				changed,
				leftOut: [...scan].filter(([, entry]) => !isArchivable(entry)).map(([name]) => name),
			};
		}
	} finally {
		rmSync(partialFile, {force: true});
	}
};
