/**
 * Converts the mirror of version 0.1.0, which may be the last copy of a tree. It consists of `index-N`, with the names
 * and attributes, and `pack-N`, with the contents. An index has a header, a hash table, the files, the names, and blobs
 * to which those refer. Numbers are little-endian, and offsets in a pack are doubles.
 */
import {mkdir, readdir, readFile} from 'node:fs/promises';
import {join} from 'node:path';
import {crc32} from 'node:zlib';
import {type FileRecord, getIno, MIRROR_TREE_NAME} from '../store/mirror/record.ts';
import {buildFdPath} from '../store/mirror/source.ts';
import {MirrorStore, setRecord, StagedEntry, writeMetadata} from '../store/mirror/store.ts';
import {fsync, open, orNull, orThrow, readInto, withDescriptor} from '../system/backing/files.ts';
import {HekafsError} from '../system/errors.ts';
import {O} from '../system/posix/files.ts';
import * as pooled from '../system/posix/pooled.ts';
import {getFileType, S_IFDIR, S_IFREG} from '../system/posix/statx.ts';
import {type Xattr} from '../system/posix/xattr.ts';
import {type BytePath, toBytePath} from '../system/util/byte-path.ts';
import {isNoSpace, noSpaceError} from '../system/util/replace-file.ts';

/** Byte offsets in the header, in the entry of a file, and in the entry of a name. `size` is the entry's own. */
const HEADER = {
	crc: 12,
	files: 16,
	slots: 20,
	names: 24,
	quiet: 28,
	checkedMs: 32,
	updatedMs: 40,
	pack: 48,
	root: 64,
	filesystem: 80,
	size: 128,
};
const FILE = {
	offset: 144,
	length: 152,
	crc: 160,
	firstName: 164,
	names: 168,
	target: 172,
	xattrs: 180,
	size: 192,
};
const NAME = {file: 0, text: 4, size: 12};
const UUID_LENGTH = 36;
const CHUNK_BYTES = 1 << 20;

/** One file or directory of an index. */
interface PackedFile extends FileRecord {
	/** Of a regular file: its range in the pack. */
	readonly offset: number;
	readonly length: number;
	/** Empty, except for a symbolic link. */
	readonly target: Buffer;
	readonly entries: ReadonlyArray<readonly [name: BytePath, file: number]>;
}

const decodeXattrs = (bytes: Buffer): Xattr[] => {
	const xattrs: Xattr[] = [];
	for (let at = 0; at < bytes.length;) {
		const valueAt = at + 8 + bytes.readUInt32LE(at);
		const end = valueAt + bytes.readUInt32LE(at + 4);
		xattrs.push({name: bytes.subarray(at + 8, valueAt), value: bytes.subarray(valueAt, end)});
		at = end;
	}
	return xattrs;
};

const decodeFiles = (index: Buffer): PackedFile[] => {
	const read = (at: number): number => index.readUInt32LE(at);
	const filesAt = HEADER.size + 4 * read(HEADER.slots);
	const namesAt = filesAt + FILE.size * read(HEADER.files);
	const blobs = index.subarray(namesAt + NAME.size * read(HEADER.names));
	const readBlob = (at: number): Buffer => blobs.subarray(read(at), read(at) + read(at + 4));
	return Array.from({length: read(HEADER.files)}, (_, i) => {
		const at = filesAt + i * FILE.size;
		const [statx, target] = [index.subarray(at, at + FILE.offset), readBlob(at + FILE.target)];
		return {
			statx,
			crc: getFileType(statx) === S_IFREG ? read(at + FILE.crc) : crc32(target),
			xattrs: decodeXattrs(readBlob(at + FILE.xattrs)),
			offset: index.readDoubleLE(at + FILE.offset),
			length: index.readDoubleLE(at + FILE.length),
			target,
			entries: Array.from({length: read(at + FILE.names)}, (__, n) => {
				const nameAt = namesAt + (read(at + FILE.firstName) + n) * NAME.size;
				return [toBytePath(readBlob(nameAt + NAME.text)), read(nameAt + NAME.file)] as const;
			}),
		};
	});
};

/** @returns Whether the content matches its checksum. */
const copyContent = async (pack: number, file: PackedFile, to: StagedEntry): Promise<boolean> => {
	if (file.target.length > 0) await to.write(file.target, 0);
	let crc = crc32(file.target);
	for (let at = 0; at < file.length; at += CHUNK_BYTES) {
		const chunk = Buffer.alloc(Math.min(CHUNK_BYTES, file.length - at));
		await readInto(pack, chunk, file.offset + at);
		await to.write(chunk, at);
		crc = crc32(chunk, crc);
	}
	return crc === file.crc;
};

/**
 * Fills an open directory with the tree of an index.
 * @returns False if a content is damaged.
 */
const writeTree = async (root: number, index: Buffer, pack: number): Promise<boolean> => {
	const files = decodeFiles(index);
	const counts = {files: 0, bytes: 0};
	const fill = async (entry: StagedEntry, file: PackedFile): Promise<boolean> => {
		if (!(await copyContent(pack, file, entry))) return false;
		await setRecord(entry.fd, file);
		counts.files++;
		counts.bytes += entry.length;
		for (const [name, number] of file.entries) {
			const [child, path] = [files[number]!, buildFdPath(entry.fd, name)];
			const isDirectory = getFileType(child.statx) === S_IFDIR;
			if (isDirectory) await mkdir(path, 0o700);
			const opening = open(path, isDirectory ? O.RDONLY : O.WRONLY | O.CREAT | O.EXCL, 0o600);
			if (!(await withDescriptor(opening, async fd => fill(new StagedEntry(fd, path), child)))) return false;
		}
		return true;
	};
	const top = files.find(({statx}) => getIno(statx) === index.readBigUInt64LE(HEADER.root))!;
	if (!(await fill(new StagedEntry(root, buildFdPath(root, '')), top))) return false;
	await writeMetadata(root, {
		filesystem: index.toString('latin1', HEADER.filesystem, HEADER.filesystem + UUID_LENGTH),
		checkedMs: index.readDoubleLE(HEADER.checkedMs),
		updatedMs: index.readDoubleLE(HEADER.updatedMs),
		quiet: index.readUInt32LE(HEADER.quiet) === 1,
		...counts,
	});
	return true;
};

/** @returns False if the index or a content is damaged, as the newest ones can be after a power cut. */
const unpackIndex = async (directory: string, name: string): Promise<boolean> => {
	const index = await readFile(join(directory, name));
	if (index.length < HEADER.size || index.readUInt32LE(HEADER.crc) !== crc32(index.subarray(HEADER.crc + 4)))
		return false;
	const store = new MirrorStore(directory);
	const unpack = async (pack: number): Promise<boolean> =>
		store.withStagedEntry('directory', async tree => {
			if (!(await writeTree(tree.fd, index, pack))) return false;
			orThrow(await pooled.syncfs(tree.fd), 'syncfs');
			await withDescriptor(store.openTop(), async top => {
				await store.put(tree, top, '', MIRROR_TREE_NAME);
				await fsync(top);
			});
			return true;
		});
	const pack = await orNull(open(join(directory, `pack-${index.readUInt32LE(HEADER.pack)}`), O.RDONLY));
	return pack !== null && withDescriptor(Promise.resolve(pack), unpack);
};

/**
 * Builds `tree/` from the newest intact index, unless it exists. The tree appears atomically, and `MirrorStore.prepare`
 * later removes the old files.
 * @param directory The mirror's directory, which may be missing.
 * @throws HekafsError HEKAFS_NO_SPACE or HEKAFS_STATE_UNREADABLE. The old files are then unchanged.
 */
export const unpackMirror = async (directory: string): Promise<void> => {
	// An unreadable mirror is reported by the mirror itself, and does not prevent the start.
	const names = await readdir(directory).catch((): string[] => []);
	if (names.includes(MIRROR_TREE_NAME)) return;
	const serials = names.flatMap(name => /^index-(\d+)$/.exec(name)?.[1] ?? []).map(Number);
	try {
		for (const serial of serials.sort((a, b) => b - a))
			if (await unpackIndex(directory, `index-${serial}`)) return;
	} catch (error) {
		if (isNoSpace(error)) throw noSpaceError(directory, error);
		throw new HekafsError(
			'HEKAFS_STATE_UNREADABLE',
			`cannot convert the mirror of HekaFS 0.1 in ${directory}`,
			{
				cause: error,
				remedy:
					'Repair its disk, or move that directory away: hekafsd then copies the tree from the servers.',
			},
		);
	}
};
