/**
 * Scans the names and attributes of a directory tree, for a restore.
 */
import {readdir} from 'node:fs/promises';
import {setImmediate as turn} from 'node:timers/promises';
import {HekafsError} from '../../system/errors.ts';
import {Errno, errnoName, hasErrorCode} from '../../system/posix/errno.ts';
import {AT, AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {statx, STATX, STATX_SIZE, S_IFDIR, S_IFLNK, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {getIno, getSize} from '../mirror/record.ts';
import {type BytePath, joinPath, pathToBytes, splitNames, toBytePath} from '../../system/util/byte-path.ts';

/** The top-level directory of internal metadata, which is never backed up or restored. */
export const METADATA_DIRECTORY = '.hekafs';
/** The scan yields to the event loop after this many entries, so that signals are handled. */
const YIELD_EVERY = 100;

export type FileKind = 'directory' | 'file' | 'symlink' | 'other';

export interface ScannedFile {
	readonly kind: FileKind;
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	readonly size: number;
	readonly ino: bigint;
	readonly mtime: {readonly sec: bigint; readonly nsec: number};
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
	mtime: {sec: attributes.readBigInt64LE(STATX.mtimeSec), nsec: attributes.readUInt32LE(STATX.mtimeNsec)},
});

const unreadableError = (path: Buffer, detail: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot read ${path.toString()}: ${detail}`, {
		remedy: 'Check with `hfs_config status` that the filesystem is readable.',
	});

const isGone = (error: unknown): boolean => hasErrorCode(error, 'ENOENT', 'ENOTDIR');

/**
 * Reads the attributes of everything below `root`, bypassing the kernel's attribute cache. Files that vanish during
 * the scan are omitted.
 * @param options `top` limits the scan to one path, its ancestors and its contents.
 * @throws HekafsError HEKAFS_REFUSED if an entry cannot be read; the signal's reason.
 */
export const scanTree = async (
	root: string,
	{signal, top = ''}: {readonly signal: AbortSignal; readonly top?: BytePath},
): Promise<TreeScan> => {
	const entries = new Map<BytePath, ScannedFile>();
	const statxBuffer = Buffer.alloc(STATX_SIZE);
	const visit = async (path: BytePath): Promise<void> => {
		if (entries.size % YIELD_EVERY === 0) await turn();
		signal.throwIfAborted();
		const full = fullPath(root, path);
		const result = statx(AT_FDCWD, cstring(full), AT.SYMLINK_NOFOLLOW | AT.STATX_FORCE_SYNC, statxBuffer);
		if (result === Errno.ENOENT && path !== '') return;
		if (result < 0) throw unreadableError(full, errnoName(result));
		const entry = toScannedFile(statxBuffer);
		entries.set(path, entry);
		if (entry.kind !== 'directory') return;
		const next = splitNames(top)[splitNames(path).length];
		let names: BytePath[];
		try {
			names =
				next !== undefined ? [next] : (await readdir(full, {encoding: 'buffer'})).map(toBytePath).sort();
		} catch (error) {
			if (isGone(error)) return;
			throw unreadableError(full, (error as Error).message);
		}
		for (const name of names)
			if (path !== '' || name !== METADATA_DIRECTORY) await visit(joinPath(path, name));
	};
	await visit('');
	return entries;
};
