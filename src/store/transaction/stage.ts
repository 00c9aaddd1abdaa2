/** Copies a transaction's new entries into its directory. A new directory is staged with its contents. */
import {createReadStream} from 'node:fs';
import * as fs from 'node:fs/promises';
import {type Readable} from 'node:stream';
import {getXattrBytes, XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {succeedsUnless, orThrow} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {hasErrorCode, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {AT_FDCWD, AT, toCString} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {decodeStatx, type StatxSummary, S_IFMT, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {type Xattr} from '../../system/posix/xattr.ts';
import {
	splitNames,
	getBaseName,
	getParentPath,
	joinPath,
	type BytePath,
	pathToBytes,
	assumeBytePath,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {fullPath} from '../tree/scan.ts';
import {type ContentChange, describeContent, type XattrList} from '../history/events.ts';
import {statAt, buildFdPath, readXattrsAt} from '../mirror/source.ts';
import {TransactionDirectory} from './directory.ts';
import {
	isDirectoryState,
	listFormerMtimes,
	type RequestedChange,
	type CommittedState,
	toStagedName,
	type TransactionRequest,
} from './manifest.ts';
import {CONTENTS_MAX_BYTES} from './records.ts';
import {mapSettled} from './volume.ts';

/** Returns the error for a transaction that another node has discarded. */
export const discardedError = (): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		'another node has discarded the change, because this node was not responding',
	);

const statOrThrow = async (directory: number, name: BytePath): Promise<StatxSummary> => {
	const statx = await statAt(directory, name);
	return isErrno(statx) ? (orThrow(statx, 'statx') as never) : decodeStatx(statx);
};

/** Returns the extended attributes that fit into the budget of one inode. */
export const limitXattrs = (xattrs: readonly Xattr[]): XattrList => {
	let freeBytes = XATTR_BUDGET_BYTES;
	return xattrs
		.map(({name, value}) => [name.toString('latin1'), value.toString('latin1')] as const)
		.filter(([name, value]) => {
			const bytes = getXattrBytes(name, value.length);
			return bytes <= freeBytes && (freeBytes -= bytes) >= 0;
		});
};

/** The new entries, as read from `TransactionRequest.source`. */
export interface SourceEntries {
	readonly states: ReadonlyMap<BytePath, CommittedState>;
	/** Of the files that the history records. Reading them behind the barrier would delay all requests. */
	readonly contents: ReadonlyMap<BytePath, ContentChange & {readonly data: Uint8Array}>;
}

/**
 * Reads the attributes of the new entries, and contents of up to CONTENTS_MAX_BYTES in all.
 * @param fileLimitBytes The content of a larger file is not read.
 * @throws The system error.
 */
export const readSource = async (
	{source, changes}: TransactionRequest,
	fileLimitBytes: number,
): Promise<SourceEntries> => {
	const contents = new Map<BytePath, ContentChange & {readonly data: Uint8Array}>();
	let bytes = 0;
	const read = async ({path}: RequestedChange): Promise<readonly [BytePath, CommittedState]> => {
		const full = fullPath(source, path);
		const state = await statOrThrow(AT_FDCWD, toBytePath(full));
		const type = state.mode & S_IFMT;
		if (type === S_IFLNK)
			return [path, {...state, xattrs: [], target: toBytePath(await fs.readlink(full, 'buffer'))}];
		await using file = await fs.open(full, O.RDONLY | O.NOFOLLOW | O.NONBLOCK);
		const xattrs = await readXattrsAt(file.fd);
		if (type === S_IFREG && state.size <= fileLimitBytes && (bytes += state.size) <= CONTENTS_MAX_BYTES) {
			const data = await file.readFile();
			contents.set(path, {...describeContent(data), data});
		}
		return [
			path,
			{...state, xattrs: isErrno(xattrs) ? (orThrow(xattrs, 'getxattr') as never) : limitXattrs(xattrs)},
		];
	};
	const present = changes.filter(({what}) => what !== 'remove');
	return {states: new Map(await mapSettled(present, read)), contents};
};

type Mtime = Pick<CommittedState, 'mtimeSec' | 'mtimeNsec'>;

/**
 * Returns the mtime of a file that replaces another: the time of its writing, but in a later second than its predecessor's.
 * BIND reloads only a zone that is newer, and nginx and rsync compare whole seconds.
 */
const advanceMtime = (written: Mtime, formerSec: number): Mtime =>
	written.mtimeSec > formerSec ? written : {mtimeSec: formerSec + 1, mtimeNsec: 0};

/**
 * Sets the attributes of an open file or directory. Omits the calls that would change nothing, since each goes to all
 * servers.
 * @param formerSec The mtime of the entry that the file replaces, which overrides `setsTime`.
 * @returns The resulting state.
 * @throws The system error.
 */
export const setEntryAttributes = async (
	file: fs.FileHandle,
	wanted: CommittedState,
	setsTime: boolean,
	formerSec?: number,
): Promise<CommittedState> => {
	const {uid, gid, mode, xattrs} = wanted;
	const found = await statOrThrow(file.fd, '');
	if (found.uid !== uid || found.gid !== gid) await file.chown(uid, gid);
	for (const [name, value] of xattrs)
		orThrow(
			await pooled.fsetxattr(
				file.fd,
				toCString(assumeBytePath(name)),
				Buffer.from(value, 'latin1'),
				value.length,
				0,
			),
			'setxattr',
		);
	// chown(2) clears the set-user-ID and set-group-ID bits, so the mode is set afterwards.
	if (found.mode !== mode) await file.chmod(mode & 0o7777);
	let time: Mtime = setsTime ? wanted : found;
	if (formerSec !== undefined) time = advanceMtime(found, formerSec);
	const {mtimeSec, mtimeNsec} = time;
	const mtime = {sec: BigInt(mtimeSec), nsec: mtimeNsec};
	if (time !== found)
		orThrow(await pooled.utimensat(AT_FDCWD, procFdPath(file.fd), mtime, mtime), 'utimensat');
	return {...found, uid, gid, mode, xattrs, mtimeSec, mtimeNsec};
};

/** Creates a name, which an attempt on an earlier mount may have left behind. */
const recreate = async <T>(full: Buffer, create: () => Promise<T>): Promise<T> =>
	create().catch(async (error: unknown) => {
		if (!hasErrorCode(error, 'EEXIST')) throw error;
		await fs.unlink(full);
		return create();
	});

const stageFile = async (
	readContent: () => Uint8Array | Readable,
	directory: number,
	name: BytePath,
	wanted: CommittedState,
	setsTime: boolean,
	formerSec: number | undefined,
): Promise<CommittedState> => {
	const [full, {target, uid, gid}] = [buildFdPath(directory, name), wanted];
	if (target === undefined) {
		await using file = await recreate(full, async () => fs.open(full, 'wx', wanted.mode & 0o777));
		await fs.writeFile(file, readContent());
		return await setEntryAttributes(file, wanted, setsTime, formerSec);
	}
	await recreate(full, async () => fs.symlink(pathToBytes(target), full));
	await fs.lchown(full, uid, gid);
	const mtime = {sec: BigInt(wanted.mtimeSec), nsec: wanted.mtimeNsec};
	if (setsTime)
		orThrow(await pooled.utimensat(AT_FDCWD, full, mtime, mtime, AT.SYMLINK_NOFOLLOW), 'utimensat');
	return {...wanted, ...(await statOrThrow(directory, name))};
};

/**
 * Stages the written paths.
 * @param onStaged Called with the number of staged entries so far. May throw.
 * @returns Their states.
 * @throws HekafsError as `Backing.call`, and `discardedError`.
 */
export const stageEntries = async (
	{volume, files}: TransactionDirectory,
	request: TransactionRequest,
	{states: wanted, contents}: SourceEntries,
	onStaged: (done: number, total: number) => void,
): Promise<ReadonlyMap<BytePath, CommittedState>> => {
	const {source, changes, times} = request;
	const formerSecs = listFormerMtimes(request);
	const written = changes.filter(({what}) => what === 'write');
	const staged = new Map<BytePath, CommittedState>();
	/** Relative to `files`. */
	const places = new Map<BytePath, BytePath>();
	for (const {path} of written) {
		const parent = places.get(getParentPath(path));
		places.set(path, parent === undefined ? toStagedName(path) : joinPath(parent, getBaseName(path)));
	}
	const stageEach = async (
		some: readonly RequestedChange[],
		stage: (
			change: RequestedChange,
			directory: number,
			name: BytePath,
			base: number,
		) => Promise<CommittedState | undefined>,
	): Promise<boolean> =>
		volume.forEach(
			files,
			some,
			({path}) => getParentPath(joinPath(files, places.get(path)!)),
			async (change, directory, base) => {
				const state = await stage(change, directory, getBaseName(places.get(change.path)!), base);
				if (state !== undefined) onStaged(staged.set(change.path, state).size, written.length);
			},
		);

	const kinds = Map.groupBy(written, ({path, linkOf}) =>
		linkOf !== undefined ? 'link' : isDirectoryState(wanted.get(path)) ? 'directory' : 'file',
	);
	const directories = kinds.get('directory') ?? [];
	for (const level of Map.groupBy(directories, ({path}) => splitNames(places.get(path)!).length).values())
		await stageEach(level, async ({path}, directory, name) =>
			succeedsUnless(['EEXIST'], fs.mkdir(buildFdPath(directory, name), wanted.get(path)!.mode & 0o777)).then(
				() => undefined,
			),
		);
	await stageEach(kinds.get('file') ?? [], async ({path}, directory, name) => {
		const readContent = () => contents.get(path)?.data ?? createReadStream(fullPath(source, path));
		return stageFile(readContent, directory, name, wanted.get(path)!, times !== 'none', formerSecs.get(path));
	});
	await stageEach(kinds.get('link') ?? [], async ({linkOf}, directory, name, base) => {
		await succeedsUnless(
			['EEXIST'],
			fs.link(buildFdPath(base, places.get(linkOf!)!), buildFdPath(directory, name)),
		);
		return staged.get(linkOf!);
	});
	await stageEach(directories, async ({path}, directory, name) => {
		await using file = await fs.open(buildFdPath(directory, name));
		return await setEntryAttributes(file, wanted.get(path)!, times === 'all');
	});
	if (staged.size < written.length) throw discardedError();
	return staged;
};
