/** Reads the names and attributes of a directory tree, for backup and restore. Names are bytes, in latin1. */
import {readdir} from 'node:fs/promises';
import {setImmediate as turn} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {errnoName, ERRNO} from '../posix/errno.ts';
import {AT, AT_FDCWD, cstring} from '../posix/libc.ts';
import {statx, STATX, STATX_SIZE} from '../posix/statx.ts';
import {inoOf, keepAttributes, sameStamp, sizeOf, TYPE, typeOf} from '../mirror/record.ts';

/** The machinery's directory, which is not part of the users' tree. */
export const HIDDEN = '.hekafs';
/** After this many entries, signals and progress get their turn. */
const AT_A_TIME = 100;

export type FileKind = 'directory' | 'file' | 'symlink' | 'other';

export interface ScannedFile {
	readonly kind: FileKind;
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	readonly size: number;
	readonly ino: bigint;
	readonly mtime: {readonly sec: bigint; readonly nsec: number};
	/** `struct statx`; it shows whether anything has changed. */
	readonly stamp: Buffer;
}

/** Entries by their path from the root, whose own path is empty; each directory comes before its content. */
export type TreeScan = ReadonlyMap<string, ScannedFile>;

export const fullPath = (root: string, path: string): Buffer =>
	Buffer.concat([Buffer.from(root), Buffer.from(path === '' ? '' : `/${path}`, 'latin1')]);

const KINDS = new Map<number, FileKind>([
	[TYPE.directory, 'directory'],
	[TYPE.regular, 'file'],
	[TYPE.symlink, 'symlink'],
]);

/** @param statxNow a `struct statx` */
export const entryOf = (statxNow: Buffer): ScannedFile => {
	const stamp = keepAttributes(statxNow);
	return {
		kind: KINDS.get(typeOf(stamp)) ?? 'other',
		mode: stamp.readUInt16LE(STATX.mode) & 0o7777,
		uid: stamp.readUInt32LE(STATX.uid),
		gid: stamp.readUInt32LE(STATX.gid),
		size: sizeOf(stamp),
		ino: inoOf(stamp),
		mtime: {sec: stamp.readBigInt64LE(STATX.mtimeSec), nsec: stamp.readUInt32LE(STATX.mtimeNsec)},
		stamp,
	};
};

const unreadable = (path: Buffer, detail: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${path.toString()} can't be read: ${detail}`, {
		remedy: 'Can the filesystem be read? Look with: hfs_config status',
	});

const isGone = (error: unknown): boolean =>
	error instanceof Error && 'code' in error && (error.code === 'ENOENT' || error.code === 'ENOTDIR');

/**
 * Reads the attributes of everything below `root`, past the kernel's cache of the mount. Files that vanish meanwhile are left out: then a
 * second look differs.
 * @throws HekafsError HEKAFS_REFUSED when something can't be read; the signal's reason
 */
export const lookAt = async (root: string, {signal}: {readonly signal: AbortSignal}): Promise<TreeScan> => {
	const found = new Map<string, ScannedFile>();
	const now = Buffer.alloc(STATX_SIZE);
	const visit = async (path: string): Promise<void> => {
		if (found.size % AT_A_TIME === 0) await turn();
		signal.throwIfAborted();
		const full = fullPath(root, path);
		const result = statx(AT_FDCWD, cstring(full), AT.SYMLINK_NOFOLLOW | AT.STATX_FORCE_SYNC, now);
		if (result === -ERRNO.ENOENT && path !== '') return;
		if (result < 0) throw unreadable(full, errnoName(result));
		const entry = entryOf(now);
		found.set(path, entry);
		if (entry.kind !== 'directory') return;
		let names: string[];
		try {
			names = (await readdir(full, {encoding: 'buffer'})).map(name => name.toString('latin1')).sort();
		} catch (error) {
			if (isGone(error)) return;
			throw unreadable(full, (error as Error).message);
		}
		for (const name of names)
			if (path !== '' || name !== HIDDEN) await visit(path === '' ? name : `${path}/${name}`);
	};
	await visit('');
	return found;
};

/** The paths that differ. Pure. */
export const differing = (a: TreeScan, b: TreeScan): readonly string[] =>
	[...new Set([...a.keys(), ...b.keys()])].filter(path => {
		const [one, other] = [a.get(path), b.get(path)];
		return one === undefined || other === undefined || !sameStamp(one.stamp, other.stamp);
	});

/**
 * Of changed paths, those without another changed path below them: a directory changes with its entries, and the root with the machinery's.
 * Pure.
 */
export const innermost = (paths: readonly string[]): readonly string[] => {
	const above = new Set(
		paths.flatMap(path => {
			const parts = path.split('/');
			return path === '' ? [] : parts.map((_, depth) => parts.slice(0, depth).join('/'));
		}),
	);
	return paths.filter(path => !above.has(path));
};
