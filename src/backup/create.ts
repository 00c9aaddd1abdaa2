/** Takes a backup: an archive of the whole tree as of one moment, or a refusal. */
import {closeSync, fsyncSync, linkSync, lstatSync, openSync, renameSync, rmSync, statSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {type Compression, compressionOf, writeArchive} from './archive.ts';
import {differing, type ScannedFile, innermost, type TreeScan, lookAt} from './scan.ts';

/**
 * The rest between a look and the reading, and before the next look. It is longer than the private mount's kernel side keeps attributes
 * (0.2 s, ADR-0017), and than the resolution of time stamps.
 */
const SETTLE_MS = 300;
/** A member's header in tar, and the rest of its last block. */
const MEMBER_BYTES = 1024;

export interface BackupResult {
	readonly file: string;
	readonly entries: number;
	/** Of content. */
	readonly bytes: number;
	readonly archiveBytes: number;
	/** The moment that the archive shows, ISO 8601. */
	readonly asOf: string;
	/** Whether the whole archive is as of one moment. */
	readonly consistent: boolean;
	/** The paths that changed meanwhile, without the directories above them. */
	readonly changed: readonly string[];
	/** FIFOs, sockets and devices: archives hold none. */
	readonly leftOut: readonly string[];
}

export interface TakeOptions {
	readonly root: string;
	/** Must not exist; its name stands for the compression. */
	readonly file: string;
	/** How long to repeat the reading when something changes meanwhile. */
	readonly waitMs: number;
	/** Whether to keep the last reading after that, although it is not as of one moment. */
	readonly anyMoment: boolean;
	readonly signal: AbortSignal;
	readonly progress: (text: string, done?: number, total?: number) => void;
}

/** How often progress is reported. */
const TELL_EVERY_MS = 500;

/** @returns a function that reports, now and then, how much was read */
const telling = (progress: TakeOptions['progress'], total: number): ((bytes: number) => void) => {
	let nextMs = 0;
	const mebibytes = (bytes: number): number => Math.round(bytes / (1 << 20));
	return bytes => {
		if (performance.now() < nextMs) return;
		nextMs = performance.now() + TELL_EVERY_MS;
		progress('reading the tree, MiB', mebibytes(Math.min(bytes, total)), mebibytes(total));
	};
};

const ADVICE = 'Archives are FILE.tar.zst, FILE.tar.gz or FILE.tar.';

/** @throws HekafsError HEKAFS_REFUSED when there is something of that name */
const requireFree = (file: string): void => {
	if (lstatSync(file, {throwIfNoEntry: false}) === undefined) return;
	throw new HekafsError('HEKAFS_REFUSED', `${file} exists`, {
		remedy: 'Choose another name, for instance with the date: /root/hekafs-$(date +%F).tar.zst',
	});
};

/** Gives the finished archive its name, never over a file that has appeared meanwhile. @throws as `requireFree` */
const publish = (part: string, file: string): void => {
	try {
		linkSync(part, file);
	} catch {
		// The name is taken, or the filesystem has no hard links, as FAT.
		requireFree(file);
		renameSync(part, file);
	}
};

/** @throws HekafsError HEKAFS_USAGE, HEKAFS_REFUSED */
const checkTarget = (root: string, file: string): Compression => {
	const compression = compressionOf(file);
	if (compression === undefined)
		throw new HekafsError('HEKAFS_USAGE', `'${file}' is no name of an archive`, {remedy: ADVICE});
	if (path.resolve(file).startsWith(`${root}/`))
		throw new HekafsError('HEKAFS_REFUSED', `${file} lies in the filesystem that is to be backed up`, {
			remedy: 'Name a file outside of it, best on another machine.',
		});
	requireFree(file);
	return compression;
};

const openPart = (part: string, file: string): number => {
	try {
		return openSync(part, 'wx', 0o600);
	} catch (error) {
		throw new HekafsError('HEKAFS_REFUSED', `${file} can't be written`, {
			cause: error,
			remedy: 'Name a file in a directory that exists and can be written to.',
		});
	}
};

/** Whether the file goes into the archive. */
const isKept = ({kind}: ScannedFile): boolean => kind !== 'other';

const bytesOf = (look: TreeScan): number =>
	[...look.values()].reduce((sum, {kind, size}) => sum + (kind === 'file' ? size : 0), 0);

/**
 * One reading between two looks.
 * @returns the paths that differ in the second one
 */
const attempt = async (
	{root, signal, progress}: TakeOptions,
	compression: Compression,
	part: string,
	file: string,
): Promise<{readonly look: TreeScan; readonly changed: readonly string[]; readonly asOfMs: number}> => {
	progress('looking at the tree');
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
	progress('looking whether it has changed');
	const changed = innermost(differing(look, await lookAt(root, {signal}))).map(name => name || '/');
	if (complaint !== '' && changed.length === 0)
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${complaint}`, {
			remedy: 'Can the filesystem be read? Look with: hfs_config status',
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
 * Takes a backup. When the looks before and after the reading are equal, the archive is the tree as it was all that time.
 * @throws HekafsError HEKAFS_BUSY when the tree changes all the time; HEKAFS_NO_SPACE, HEKAFS_REFUSED, HEKAFS_USAGE, HEKAFS_PROGRAM_…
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
					`something changed during each of ${attempts} readings, last ${JSON.stringify(changed[0])}: there is no moment of which the backup could be`,
					{
						remedy:
							'See who writes (hfs_config log --follow) and let them pause, try longer (--wait), or take it with --any-moment: then files may be of different moments, and those that changed may be torn.',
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
