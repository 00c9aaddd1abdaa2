/**
 * Transfers the SOURCE of `apply` from a holder to a member: a line for each entry, followed by those of its content,
 * and `null` at the end. The holder unpacks archives, so the member runs no tar or decompressor on its input.
 */
import * as fs from 'node:fs';
import * as z from 'zod';
import {type SourceFile} from '../../deploy/plan/file-plan.ts';
import {type ExtractedArchive} from '../../store/backup/restore.ts';
import {fullPath, type ScannedFile} from '../../store/tree/scan.ts';
import {type SourceLimits, SourceMeter} from '../../store/backup/size-limits.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {HekafsError} from '../../system/errors.ts';
import {assumeBytePath, type BytePath, getParentPath} from '../../system/util/byte-path.ts';
import {isNormalPath} from '../grant.ts';
import {CHUNK_BYTES} from './protocol.ts';

/** Bounds the member's temporary files and memory, whatever the quota is. */
const HOLDER_LIMITS = {bytes: 128 * 2 ** 20, entries: 100_000};
const FILE_NAME = assumeBytePath('file');
/** chown(2) takes the next ID to mean "unchanged". */
const id = z
	.int()
	.min(0)
	.max(2 ** 32 - 2);

const entrySchema = z.object({
	path: z.string().refine(path => path === '' || isNormalPath(path)),
	kind: z.enum(['directory', 'file', 'symlink']),
	mode: z.int().min(0).max(0o7777),
	uid: id,
	gid: id,
	/** Of the content or the link's target. */
	size: z.int().min(0),
	/** Whether the owner and mode are accidental. */
	isImplied: z.boolean(),
});

/** An entry to send. Of an excluded one, only the name and whether it is a directory matter. */
export type HolderEntry = Pick<ScannedFile, 'kind' | 'mode' | 'uid' | 'gid'> & {
	readonly path: BytePath;
	readonly isImplied: boolean;
	readonly read: () => Buffer;
};

/** Reads and checks the holder's next line. */
export type ReadReply = <T>(schema: z.ZodType<T>) => Promise<T>;

/** Lowers the limits of a source to those for a holder. */
export const limitForHolder = ({bytes, entries, depth}: SourceLimits): SourceLimits => ({
	bytes: Math.min(bytes, HOLDER_LIMITS.bytes),
	entries: Math.min(entries, HOLDER_LIMITS.entries),
	depth,
});

/** Yields the values of the lines. @param entries Begins with the top, and has each directory before its contents. */
export function* encodeTree(entries: Iterable<HolderEntry>): Generator {
	for (const {path, kind, mode, uid, gid, isImplied, read} of entries) {
		const content = read();
		yield {path, kind, mode, uid, gid, isImplied, size: content.length};
		for (let at = 0; at < content.length; at += CHUNK_BYTES)
			yield content.toString('base64', at, at + CHUNK_BYTES);
	}
	yield null;
}

/** As `encodeTree`, for `receiveFile`. */
export const encodeFile = ({file, access}: SourceFile): Generator => {
	const common = {mode: 0o644, uid: 0, gid: 0, isImplied: access === undefined};
	return encodeTree([
		{...common, path: '', kind: 'directory', read: () => Buffer.alloc(0)},
		{...common, ...access, path: FILE_NAME, kind: 'file', read: () => fs.readFileSync(file)},
	]);
};

const invalidSourceError = (): HekafsError =>
	new HekafsError('HEKAFS_USAGE', 'the source was not transferred as a tree', {
		remedy: 'Nothing was changed. Use the hfs_config of the same version as hekafsd.',
	});

const receiveContent = async (next: ReadReply, size: number, add: (piece: Buffer) => void): Promise<void> => {
	for (let left = size; left > 0;) {
		const piece = Buffer.from(await next(z.string()), 'base64');
		if (piece.length !== Math.min(left, CHUNK_BYTES)) throw invalidSourceError();
		left -= piece.length;
		add(piece);
	}
};

/**
 * Creates the entries in a private directory, each exclusively and in a directory that this function has made.
 * @returns The paths whose owner and mode are not accidental.
 */
const receiveInto = async (root: string, next: ReadReply, limits: SourceLimits): Promise<Set<BytePath>> => {
	const [kinds, listed] = [new Map<BytePath, ScannedFile['kind']>(), new Set<BytePath>()];
	const [meter, schema] = [new SourceMeter('the source', limits), entrySchema.nullable()];
	for (let entry = await next(schema); entry !== null; entry = await next(schema)) {
		const [{kind, size}, path] = [entry, assumeBytePath(entry.path)];
		const full = fullPath(root, path);
		const parentKind = path === '' ? kind : kinds.get(getParentPath(path));
		if (kinds.has(path) || parentKind !== 'directory' || (kind !== 'file' && size > CHUNK_BYTES))
			throw invalidSourceError();
		if (path !== '') meter.add(path, kind === 'file' ? size : 0);
		if (kind === 'file') {
			using cleanup = new DisposableStack();
			const fd = cleanup.adopt(fs.openSync(full, 'wx'), fs.closeSync);
			await receiveContent(next, size, piece => fs.writeFileSync(fd, piece));
		} else if (kind === 'symlink') await receiveContent(next, size, target => fs.symlinkSync(target, full));
		else if (path !== '') fs.mkdirSync(full);
		fs.lchownSync(full, entry.uid, entry.gid);
		if (kind !== 'symlink') fs.chmodSync(full, entry.mode);
		kinds.set(path, kind);
		if (!entry.isImplied) listed.add(path);
	}
	return listed;
};

/**
 * Receives a tree into a temporary directory, which the caller disposes.
 * @throws HekafsError HEKAFS_USAGE for an invalid tree; as `SourceMeter.add`; the system error.
 */
export const receiveTree = async (next: ReadReply, limits: SourceLimits): Promise<ExtractedArchive> => {
	const directory = new UnpackDirectory();
	try {
		return Object.assign(directory, {listed: await receiveInto(directory.tree, next, limits)});
	} catch (error) {
		directory[Symbol.dispose]();
		throw error;
	}
};

/** Receives a single file into `spool`. Throws as `receiveTree`. */
export const receiveFile = async (
	next: ReadReply,
	spool: UnpackDirectory,
	bytes: number,
): Promise<SourceFile> => {
	const listed = await receiveInto(spool.tree, next, {bytes, entries: 1, depth: 1});
	const file = `${spool.tree}/${FILE_NAME}`;
	const stats = fs.lstatSync(file);
	if (!stats.isFile()) throw invalidSourceError();
	const {mode, uid, gid} = stats;
	return {file, access: listed.has(FILE_NAME) ? {mode: mode & 0o7777, uid, gid} : undefined};
};
