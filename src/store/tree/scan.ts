/** Scans the names and attributes of a tree, for a comparison. */
import {setImmediate as yieldToEvents} from 'node:timers/promises';
import {isMissing} from '../../system/backing/files.ts';
import {readCtimeMs} from '../../system/backing/read-cache.ts';
import {HekafsError} from '../../system/errors.ts';
import {isErrno, Errno, errnoName, hasErrorCode, systemError} from '../../system/posix/errno.ts';
import {STATX, S_IFDIR, S_IFLNK, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {type BytePath, joinPath, pathToBytes, splitNames} from '../../system/util/byte-path.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {getIno, getSize} from '../mirror/record.ts';
import {DirectoryReader, type TreeAccess} from './reader.ts';

/** The top-level directory of internal metadata, which is never backed up or restored. */
export const METADATA_DIRECTORY = '.hekafs';

/** A restore needs each path to fit into PATH_MAX together with its temporary directory. */
export const PATH_BYTES_MAX = 3840;

export type FileKind = 'directory' | 'file' | 'symlink' | 'other';

export interface ScannedFile {
	readonly kind: FileKind;
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	readonly size: number;
	readonly ino: bigint;
	readonly mtime: {readonly sec: bigint; readonly nsec: number};
	/** In ms since the epoch. */
	readonly ctimeMs?: number;
}

/** Entries by relative path, with the root as the empty string. Each directory precedes its contents. */
export type TreeScan = ReadonlyMap<BytePath, ScannedFile>;

/** Joins a root and a relative path. */
export const fullPath = (root: string, path: BytePath): Buffer =>
	Buffer.concat([Buffer.from(root), Buffer.from(path === '' ? '' : '/'), pathToBytes(path)]);

const KINDS = new Map<number, FileKind>([
	[S_IFDIR, 'directory'],
	[S_IFREG, 'file'],
	[S_IFLNK, 'symlink'],
]);

/** Decodes a `struct statx`. The result does not refer to the buffer, which can be reused. */
export const toScannedFile = (attributes: Buffer): ScannedFile => ({
	kind: KINDS.get(getFileType(attributes)) ?? 'other',
	mode: attributes.readUInt16LE(STATX.mode) & 0o7777,
	uid: attributes.readUInt32LE(STATX.uid),
	gid: attributes.readUInt32LE(STATX.gid),
	size: getSize(attributes),
	ino: getIno(attributes),
	ctimeMs: readCtimeMs(attributes),
	mtime: {sec: attributes.readBigInt64LE(STATX.mtimeSec), nsec: attributes.readUInt32LE(STATX.mtimeNsec)},
});

/** Returns the error for an entry that cannot be read. */
export const unreadableError = (path: BytePath, cause?: unknown): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot read ${displayPath(path)}`, {
		cause,
		remedy: 'The file may have just been removed. Check `hfs_config status`, then try again.',
	});

/**
 * Call for each directory and each chunk of a content. After `bypassPool`, reading never returns to the event loop, so no signal arrives.
 * @throws The signal's reason.
 */
export const pollSignal = async (signal: AbortSignal | undefined): Promise<void> => {
	await yieldToEvents();
	signal?.throwIfAborted();
};

/** A tree, or the path of an ordinary directory. */
export type ReadableTree = TreeAccess | string;

export const toReader = (tree: ReadableTree): TreeAccess =>
	typeof tree === 'string' ? new DirectoryReader(tree) : tree;

/**
 * Reads the attributes of all entries. Files that vanish during the scan are omitted.
 * @param options `top` limits the scan to one path, its ancestors and its contents. `includes` selects the entries
 *   below the root, by default all but the internal metadata. `skipsDamage` omits entries that give EIO.
 * @throws HekafsError HEKAFS_REFUSED if an entry cannot be read; the signal's reason.
 */
export const scanTree = async (
	tree: ReadableTree,
	{
		signal,
		top = '',
		includes = path => path !== METADATA_DIRECTORY,
		skipsDamage = false,
	}: {
		readonly signal: AbortSignal;
		readonly top?: BytePath;
		readonly includes?: (path: BytePath) => boolean;
		readonly skipsDamage?: boolean;
	},
): Promise<TreeScan> => {
	const [reader, entries] = [toReader(tree), new Map<BytePath, ScannedFile>()];
	const visit = async (path: BytePath): Promise<void> => {
		await pollSignal(signal);
		const isIncluded = (name: BytePath): boolean => includes(joinPath(path, name));
		const listing = await reader
			.list(path, splitNames(top)[splitNames(path).length] ?? isIncluded)
			.catch((error: unknown) => {
				if (skipsDamage && path !== '' && hasErrorCode(error, 'EIO')) return null;
				throw unreadableError(path, error);
			});
		if (listing === null && path === '') throw unreadableError(path);
		if (listing === null) return;
		entries.set(path, toScannedFile(listing.statx));
		for (const name of [...listing.entries.keys()].filter(isIncluded).sort()) {
			const [child, listed] = [joinPath(path, name), listing.entries.get(name)!];
			if (isErrno(listed)) {
				if (isMissing(listed) || (skipsDamage && listed === Errno.EIO)) continue;
				throw unreadableError(child, systemError(errnoName(listed), 'statx'));
			}
			if (getFileType(listed.statx) === S_IFDIR) await visit(child);
			else entries.set(child, toScannedFile(listed.statx));
		}
	};
	await visit('');
	return entries;
};
