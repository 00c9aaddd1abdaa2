/** Creates a point-in-time backup of the whole filesystem. */
import {closeSync, fsyncSync, linkSync, lstatSync, openSync, renameSync, rmSync, statSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {type Compression, compressionOf, writeArchive} from './archive.ts';
import {differing, type ScannedFile, innermost, type TreeScan, lookAt} from './scan.ts';

/**
 * Delay between each scan and the archiving. It exceeds both the private mount's attribute timeout (0.2 s, ADR-0017)
 * and the timestamp resolution.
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
	readonly changed: readonly string[];
	/** FIFOs, sockets and devices, which are never archived. */
	readonly leftOut: readonly string[];
}

export interface TakeOptions {
	readonly root: string;
	/** Must not exist. Its extension selects the compression. */
	readonly file: string;
	/** How long to retry if files change during the backup. */
	readonly waitMs: number;
	/** Whether to accept the last attempt after `waitMs`, even if it is inconsistent. */
	readonly anyMoment: boolean;
	readonly signal: AbortSignal;
	readonly progress: (text: string, done?: number, total?: number) => void;
}

const TELL_EVERY_MS = 500;

/** Creates a rate-limited callback that reports the number of bytes archived. */
const telling = (progress: TakeOptions['progress'], total: number): ((bytes: number) => void) => {
	let nextMs = 0;
	const mebibytes = (bytes: number): number => Math.round(bytes / (1 << 20));
	return bytes => {
		if (performance.now() < nextMs) return;
		nextMs = performance.now() + TELL_EVERY_MS;
		progress('archiving files (MiB)', mebibytes(Math.min(bytes, total)), mebibytes(total));
	};
};

const ADVICE = 'Use a name that ends in .tar.zst, .tar.gz or .tar.';

/** @throws HekafsError HEKAFS_REFUSED if the path exists. */
const requireFree = (file: string): void => {
	if (lstatSync(file, {throwIfNoEntry: false}) === undefined) return;
	throw new HekafsError('HEKAFS_REFUSED', `${file} already exists`, {
		remedy: 'Choose another name, for example with the date: /root/hekafs-$(date +%F).tar.zst',
	});
};

/**
 * Moves the finished archive to its final name, without overwriting a file that was created meanwhile.
 * @throws HekafsError HEKAFS_REFUSED if the name is taken.
 */
const publish = (part: string, file: string): void => {
	try {
		linkSync(part, file);
	} catch {
		// Either the name is taken, or the filesystem (FAT, for example) has no hard links.
		requireFree(file);
		renameSync(part, file);
	}
};

/** @throws HekafsError HEKAFS_USAGE, HEKAFS_REFUSED */
const checkTarget = (root: string, file: string): Compression => {
	const compression = compressionOf(file);
	if (compression === undefined)
		throw new HekafsError('HEKAFS_USAGE', `'${file}' does not have an archive extension`, {remedy: ADVICE});
	if (path.resolve(file).startsWith(`${root}/`))
		throw new HekafsError('HEKAFS_REFUSED', `${file} is inside the filesystem that is being backed up`, {
			remedy: 'Choose a location outside it, preferably on another machine.',
		});
	requireFree(file);
	return compression;
};

const openPart = (part: string, file: string): number => {
	try {
		return openSync(part, 'wx', 0o600);
	} catch (error) {
		throw new HekafsError('HEKAFS_REFUSED', `cannot write ${file}`, {
			cause: error,
			remedy: 'Choose a file in an existing, writable directory.',
		});
	}
};

const isKept = ({kind}: ScannedFile): boolean => kind !== 'other';

const bytesOf = (look: TreeScan): number =>
	[...look.values()].reduce((sum, {kind, size}) => sum + (kind === 'file' ? size : 0), 0);

/**
 * Makes one attempt: scans the tree, archives it, and scans it again.
 * @returns The first scan, and the paths that differ in the second.
 */
const attempt = async (
	{root, signal, progress}: TakeOptions,
	compression: Compression,
	part: string,
	file: string,
): Promise<{readonly look: TreeScan; readonly changed: readonly string[]; readonly asOfMs: number}> => {
	progress('scanning files');
	const look = await lookAt(root, {signal});
	await delay(SETTLE_MS, undefined, {signal});
	const asOfMs = Date.now();
	const paths = [...look].filter(([, entry]) => isKept(entry)).map(([name]) => name);
	const total = bytesOf(look) + paths.length * MEMBER_BYTES;
	const fd = openPart(part, file);
	let complaint: string;
	try {
		complaint = await writeArchive({root, paths, compression, fd, signal, onBytes: telling(progress, total)});
	} finally {
		closeSync(fd);
	}
	await delay(SETTLE_MS, undefined, {signal});
	progress('checking for concurrent changes');
	const changed = innermost(differing(look, await lookAt(root, {signal}))).map(name => name || '/');
	if (complaint !== '' && changed.length === 0)
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${complaint}`, {
			remedy: 'Check with `hfs_config status` that the filesystem is readable.',
		});
	return {look, changed, asOfMs};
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
 *   target; the errors of `writeArchive`.
 */
export const takeBackup = async (options: TakeOptions): Promise<BackupResult> => {
	const {file, root, waitMs, anyMoment, signal} = options;
	const compression = checkTarget(root, file);
	const part = `${file}.${process.pid}.part`;
	const untilMs = performance.now() + waitMs;
	try {
		for (let attempts = 1; ; attempts++) {
			const {look, changed, asOfMs} = await attempt(options, compression, part, file);
			if (changed.length > 0 && performance.now() < untilMs) {
				rmSync(part);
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
			syncFile(part);
			const archiveBytes = statSync(part).size;
			publish(part, file);
			return {
				file,
				entries: [...look.values()].filter(isKept).length,
				bytes: bytesOf(look),
				archiveBytes,
				asOf: new Date(asOfMs).toISOString(),
				consistent: changed.length === 0,
				changed,
				leftOut: [...look].filter(([, entry]) => !isKept(entry)).map(([name]) => name),
			};
		}
	} finally {
		rmSync(part, {force: true});
	}
};
