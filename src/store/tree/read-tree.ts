/** Reads a whole tree in the order of an archive. */
import {crc32} from 'node:zlib';
import {HekafsError} from '../../system/errors.ts';
import {getSystemCode, isErrno} from '../../system/posix/errno.ts';
import {S_IFDIR, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {type BytePath, joinPath, pathToBytes} from '../../system/util/byte-path.ts';
import {getIno, getSize, isSameVersion} from '../mirror/record.ts';
import {DirectoryReader, type ListedFile, MirrorTree, type TreeEntry, type TreeAccess} from './reader.ts';
import {METADATA_DIRECTORY, unreadableError} from './scan.ts';

/** Quotes a path for an error message. */
export const quotePath = (path: BytePath): string => JSON.stringify(pathToBytes(path).toString() || '/');

const PADDING_BYTES = 1 << 18;

interface ReadTreeOptions {
	/** Called for an entry that has changed or vanished since it was listed. It may be torn or omitted. */
	readonly onChanged: (path: BytePath) => void;
	/** Receives the system error of an entry. Unless it throws, the entry is omitted. */
	readonly onError?: (path: BytePath, error: unknown) => void;
	/** Whether the mirror is frozen. An entry of which it lacks the version then counts as changed. */
	readonly isFrozen?: boolean;
	/** Whether to compare each file with the mirror's checksum of the same version. */
	readonly verifies?: boolean;
}

/**
 * Yields as many bytes as an entry's attributes announce. A file that has shrunk is padded with zeros, as by tar(1).
 * @throws HekafsError HEKAFS_REFUSED if the content is complete, and has another checksum than `expectedCrc`.
 */
async function* completeContent(
	{path, statx, content}: TreeEntry,
	expectedCrc?: number,
): AsyncGenerator<Buffer> {
	let [missing, crc] = [getSize(statx), 0];
	for await (const chunk of content) {
		[missing, crc] = [missing - chunk.length, crc32(chunk, crc)];
		yield chunk;
	}
	if (missing === 0 && crc !== (expectedCrc ?? crc))
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`no backup was written: the content of ${quotePath(path)} contradicts the checksum in this node's mirror`,
			{
				remedy:
					'A replica is damaged. Run `hfs_config scrub` once all config servers are up. If that finds no difference, write the file again; `hfs_config history PATH` lists its versions. --no-verify accepts the damage.',
			},
		);
	for (; missing > 0; missing -= PADDING_BYTES) yield Buffer.alloc(Math.min(missing, PADDING_BYTES));
}

/**
 * Yields each directory before its contents, which are sorted by name. A file has exactly the size in its attributes.
 * @throws HekafsError HEKAFS_REFUSED if an entry is unreadable or contradicts its checksum.
 */
export async function* readTree(tree: TreeAccess, options: ReadTreeOptions): AsyncGenerator<TreeEntry> {
	const {onChanged, onError, isFrozen, verifies} = options;
	const pending: Array<readonly [BytePath, ListedFile | undefined]> = [['', undefined]];
	const read = async (path: BytePath, listed: ListedFile | undefined): Promise<TreeEntry | null> => {
		const entry = await tree.read(path);
		if (entry === null) return null;
		const isMirrored = listed?.crc !== undefined && isSameVersion(listed.statx, entry.statx);
		if (isFrozen === true && !isMirrored && path !== '') onChanged(path);
		if (getFileType(entry.statx) === S_IFREG) {
			// An entry cannot be omitted once it was yielded.
			if (onError !== undefined) for await (const _ of entry.content);
			return {
				...entry,
				content: completeContent(entry, verifies === true && isMirrored ? listed.crc : undefined),
			};
		}
		if (getFileType(entry.statx) !== S_IFDIR) return entry;
		const listing = await tree.list(path, name => joinPath(path, name) !== METADATA_DIRECTORY);
		if (listing === null || getIno(listing.statx) !== getIno(entry.statx)) return null;
		if (isFrozen === true && listing.crc === undefined) onChanged(path);
		for (const name of [...listing.entries.keys()].sort().reverse()) {
			const child = listing.entries.get(name);
			pending.push([joinPath(path, name), isErrno(child) ? undefined : child]);
		}
		return entry;
	};
	for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
		const [path, listed] = next;
		const entry = await read(path, listed).catch((error: unknown) => {
			if (error instanceof HekafsError || getSystemCode(error) === undefined) throw error;
			if (onError === undefined) throw unreadableError(path, error);
			onError(path, error);
			return undefined;
		});
		if (entry === null) onChanged(path);
		else if (entry !== undefined) yield entry;
	}
}

/**
 * Reads a mirror that does not change meanwhile.
 * @param onProblem Called with a description if an entry is damaged, or its extended attributes did not fit into the
 *   mirror. Unless it throws, the entry or the attributes are omitted.
 */
export const readMirror = (
	directory: string,
	onProblem: (problem: string) => void,
): AsyncGenerator<TreeEntry> => {
	const onError = (path: BytePath): void => onProblem(`${quotePath(path)} is damaged`);
	const onMissingXattrs = (path: BytePath): void =>
		onProblem(`the extended attributes of ${quotePath(path)} are missing`);
	return readTree(new MirrorTree(directory, onMissingXattrs), {onChanged: onError, onError});
};

/** Reads an ordinary directory; see `readTree`. */
export const readDirectory = (
	root: string,
	onChanged: ReadTreeOptions['onChanged'],
): AsyncGenerator<TreeEntry> => readTree(new DirectoryReader(root, onChanged), {onChanged});
