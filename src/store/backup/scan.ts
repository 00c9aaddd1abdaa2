/**
 * Scans the names and attributes of a directory tree, for a restore.
 */
import {setImmediate as turn} from 'node:timers/promises';
import {isMissing} from '../../system/backing/files.ts';
import {readCtimeMs} from '../../system/backing/read-cache.ts';
import {close, openat, O} from '../../system/posix/files.ts';
import {listNames} from '../mirror/store.ts';
import {HekafsError} from '../../system/errors.ts';
import {errnoName, isErrno, getErrno, Errno} from '../../system/posix/errno.ts';
import {AT, AT_FDCWD, cstring, toCString} from '../../system/posix/libc.ts';
import {statx, STATX, STATX_SIZE, S_IFDIR, S_IFLNK, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {getIno, getSize} from '../mirror/record.ts';
import {type BytePath, joinPath, pathToBytes, splitNames} from '../../system/util/byte-path.ts';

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

const unreadableError = (path: Buffer, detail: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot read ${path.toString()}: ${detail}`, {
		remedy: 'Check with `hfs_config status` that the filesystem is readable.',
	});

/**
 * Reads the attributes of everything below `root`, bypassing the kernel's attribute cache. Files that vanish during
 * the scan are omitted.
 * @param options `top` limits the scan to one path, its ancestors and its contents. `includes` selects the entries
 *   below the root, by default all but the internal metadata. `skipsDamage` omits entries that give EIO.
 * @throws HekafsError HEKAFS_REFUSED if an entry cannot be read; the signal's reason.
 */
export const scanTree = async (
	root: string,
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
	const entries = new Map<BytePath, ScannedFile>();
	const statxBuffer = Buffer.alloc(STATX_SIZE);
	const isOmitted = (errno: number): boolean => isMissing(errno) || (skipsDamage && errno === Errno.EIO);
	// The walk uses descriptors, so that it follows no symbolic link and looks each name up once.
	const visit = async (path: BytePath, parent: number, name: Buffer): Promise<void> => {
		if (entries.size % YIELD_EVERY === 0) await turn();
		signal.throwIfAborted();
		const result = statx(parent, name, AT.SYMLINK_NOFOLLOW | AT.STATX_FORCE_SYNC, statxBuffer);
		if (isOmitted(result) && path !== '') return;
		if (result < 0) throw unreadableError(fullPath(root, path), errnoName(result));
		const entry = toScannedFile(statxBuffer);
		entries.set(path, entry);
		if (entry.kind !== 'directory') return;
		const fd = openat(parent, name, O.PATH | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);
		const next = splitNames(top)[splitNames(path).length];
		try {
			const names = isErrno(fd) ? fd : next === undefined ? await listNames(fd).catch(getErrno) : [next];
			if (isErrno(names) && !isOmitted(names)) throw unreadableError(fullPath(root, path), errnoName(names));
			for (const each of isErrno(names) ? [] : names.sort())
				if (includes(joinPath(path, each))) await visit(joinPath(path, each), fd, toCString(each));
		} finally {
			if (fd >= 0) close(fd);
		}
	};
	await visit('', AT_FDCWD, cstring(`${root}/.`));
	return entries;
};
