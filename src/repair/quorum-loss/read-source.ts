/** Reads a brick, a mirror or an extracted backup for a recovery. Every call blocks, so only brick-process.ts may use this. */
import {crc32} from 'node:zlib';
import {type BrickEntry, isGone, readContent, readXattrs, statEntry} from '../../gluster/brick-entry.ts';
import {readClientAttributes, walkTree} from '../../gluster/brick-manifest.ts';
import {CHANGELOG_BYTES, CHANGELOG_OFFSETS} from '../../gluster/brick-tree.ts';
import {encodeTarStream} from '../../store/backup/create.ts';
import {quotePath, readMirror} from '../../store/tree/read-tree.ts';
import {METADATA_DIRECTORY, PATH_BYTES_MAX, toScannedFile} from '../../store/tree/scan.ts';
import {MirrorReader} from '../../store/mirror/reader.ts';
import {isSameVersion} from '../../store/mirror/record.ts';
import {DAMAGE_ERRORS, type TreeEntry} from '../../store/tree/reader.ts';
import {TRANSACTIONS} from '../../store/transaction/directory.ts';
import {HekafsError} from '../../system/errors.ts';
import {readNames} from '../../system/posix/blocking.ts';
import {USER_VISIBLE_XATTR} from '../../system/posix/xattr.ts';
import {type Errno, errnoName, getSystemCode, isErrno} from '../../system/posix/errno.ts';
import {getFileType, S_IFDIR, S_IFREG, STATX} from '../../system/posix/statx.ts';
import {type BytePath, getParentPath, splitNames} from '../../system/util/byte-path.ts';
import type {ChunkWriter} from '../brick-subprocess.ts';
import {CREDIBILITY, encodeManifest, type ManifestEntry} from './manifest.ts';
import type {SourceKind, SourceSummary, TreePart} from './protocol.ts';

/** Receives the problems of a tree. Unless a listener throws, the entry is skipped or incomplete. */
interface SourceListeners {
	readonly onDefect: (defect: string) => void;
	/** Called for an entry that changes while it is read. */
	readonly onChanged: (path: BytePath) => void;
}

/** `isBlaming` says whether AFR has recorded writes to the file that another server lacks. */
type SurvivingEntry = TreeEntry & {readonly isBlaming?: boolean};

const BLAME_XATTR = /^trusted\.afr\.(?!dirty$)/;
/** The names in `.hekafs/` that describe the old servers and operations in progress. All others are carried over. */
const OBSOLETE_METADATA =
	/^(set|markers|change|lock|keep-locks|renames|writers(\.lock)?|staging|init|transactions|returned-.*)$/;
/** How many defects a summary and the log describe. */
const DEFECTS_MAX = {summary: 5, log: 1000};

const isUserPath = (path: BytePath): boolean => path !== METADATA_DIRECTORY;

const isHistoryPath = (path: BytePath): boolean => {
	const [top, name = ''] = splitNames(path);
	return top === METADATA_DIRECTORY && !OBSOLETE_METADATA.test(name);
};

const withoutCtime = ({attributes}: BrickEntry): Buffer =>
	Buffer.from(attributes).fill(0, STATX.ctimeSec, STATX.mtimeSec);

/** Reads an entry of a brick with the times that clients see. One without such times was never healed, and gets ctime 0. */
const readReplica = (
	path: BytePath,
	entry: BrickEntry,
	{onDefect}: SourceListeners,
): Partial<SurvivingEntry> => {
	const isFile = getFileType(entry.attributes) === S_IFREG;
	const statx = readClientAttributes(entry);
	if (statx === undefined && isFile)
		onDefect(
			`${quotePath(path)} was never healed and may be empty, or the brick was copied without its extended attributes (use cp -a as root)`,
		);
	const changelogs = isFile ? readXattrs(entry, BLAME_XATTR) : [];
	return {
		statx: statx ?? withoutCtime(entry),
		isBlaming: changelogs.some(
			({value}) => value.length === CHANGELOG_BYTES && value.readUInt32BE(CHANGELOG_OFFSETS.data) > 0,
		),
	};
};

/** Reads a brick or an extracted backup. */
export function* readDirectory(
	root: string,
	part: TreePart | 'backup',
	listeners: SourceListeners,
	readUserXattrs = (entry: BrickEntry) => readXattrs(entry, USER_VISIBLE_XATTR),
): Generator<SurvivingEntry> {
	const reportUnreadable = (path: BytePath, code: string): void => {
		if (!DAMAGE_ERRORS.some(damage => damage === code))
			throw new HekafsError('HEKAFS_REFUSED', `cannot read ${quotePath(path)} in ${root}: ${code}`);
		listeners.onDefect(`${quotePath(path)} is unreadable (${code})`);
	};
	const onError = (errno: Errno, path: BytePath): void =>
		isGone(errno) ? listeners.onChanged(path) : reportUnreadable(path, errnoName(errno));
	const read = (path: BytePath, entry: BrickEntry): SurvivingEntry | undefined => {
		try {
			// An entry cannot be skipped once it was yielded, so its content is read twice.
			for (const _ of readContent(entry));
			const xattrs = readUserXattrs(entry);
			const replica = part === 'backup' ? {} : readReplica(path, entry, listeners);
			return {path, statx: entry.attributes, xattrs, content: readContent(entry), ...replica};
		} catch (error) {
			const code = getSystemCode(error);
			if (code === undefined || error instanceof HekafsError) throw error;
			reportUnreadable(path, code);
			// The entries of a directory follow. Without it, tar would create one that every user can read.
			const isDirectory = getFileType(entry.attributes) === S_IFDIR;
			return isDirectory ? {path, statx: withoutCtime(entry), xattrs: [], content: []} : undefined;
		}
	};
	// A directory whose path is too long is omitted, and its depth could exhaust the stack.
	const includes = (path: BytePath): boolean =>
		getParentPath(path).length <= PATH_BYTES_MAX && (part === 'history' ? isHistoryPath : isUserPath)(path);
	for (const [path, entry] of walkTree(root, {includes, onError})) {
		const found = read(path, entry);
		if (found !== undefined) yield found;
		const isFile = getFileType(entry.attributes) === S_IFREG;
		if (isFile && !isSameVersion(entry.attributes, statEntry(entry.fd).attributes)) listeners.onChanged(path);
	}
}

/**
 * Reads the entries of a tree that an archive can hold, each directory before its contents.
 * @throws HekafsError HEKAFS_REFUSED if the root is unreadable, or an entry is unreadable but not damaged.
 */
async function* readSource(
	directory: string,
	part: TreePart | 'backup',
	listeners: SourceListeners,
): AsyncGenerator<SurvivingEntry> {
	const {onDefect} = listeners;
	const readTree = (): Iterable<SurvivingEntry> | AsyncIterable<SurvivingEntry> =>
		part === 'mirror' ? readMirror(directory, onDefect) : readDirectory(directory, part, listeners);
	let hasRoot = false;
	for await (const entry of readTree()) {
		hasRoot ||= entry.path === '';
		if (toScannedFile(entry.statx).kind === 'other') onDefect(`${quotePath(entry.path)} is a special file`);
		else if (entry.path.length > PATH_BYTES_MAX) onDefect(`${quotePath(entry.path)} is too long`);
		else yield entry;
	}
	if (!hasRoot)
		throw new HekafsError('HEKAFS_REFUSED', `${directory} is not a readable ${part}`, {
			remedy: 'A copy needs the extended attributes of the original. Make it as root with: cp -a',
		});
}

/** Reads a whole brick or mirror, and summarizes it. Throws as `readSource`. */
export const scanSource = async (
	directory: string,
	kind: SourceKind,
): Promise<Omit<SourceSummary, 'lineageId'>> => {
	const manifest = new Map<BytePath, ManifestEntry>();
	const defects: string[] = [];
	let bytes = 0;
	const uncommitted =
		kind === 'mirror'
			? new MirrorReader(directory).listUncommitted()
			: readNames(`${directory}/${TRANSACTIONS}`);
	if (!isErrno(uncommitted) && uncommitted.length > 0)
		defects.push('it may have only a part of the last apply or restore; repeat that command afterwards');
	// Self-heal may be running. That matters only when the source is copied.
	const listeners: SourceListeners = {onDefect: defect => defects.push(defect), onChanged: () => undefined};
	for await (const {path, statx, content, isBlaming} of readSource(directory, kind, listeners)) {
		const file = toScannedFile(statx);
		let crc = 0;
		for await (const chunk of content) crc = crc32(chunk, crc);
		manifest.set(path, {
			ctime: Number(statx.readBigInt64LE(STATX.ctimeSec)) * 1000 + statx.readUInt32LE(STATX.ctimeNsec) / 1e6,
			content: file.kind === 'directory' ? '' : `${file.size}:${crc}`,
			credibility: CREDIBILITY[isBlaming === true ? 'blamingBrick' : kind],
		});
		if (file.kind === 'file') bytes += file.size;
	}
	const examples = defects.slice(0, DEFECTS_MAX.summary);
	return {kind, manifest: encodeManifest(manifest), bytes, omitted: defects.length, defects: examples};
};

/**
 * Writes a tree as an uncompressed tar archive.
 * @returns Descriptions of the first entries that are omitted or incomplete.
 * @throws HekafsError HEKAFS_BUSY if the tree changes; HEKAFS_REFUSED for a defect of a backup, and as `readSource`.
 */
export const archiveSource = async (
	write: ChunkWriter,
	directory: string,
	part: TreePart | 'backup',
): Promise<readonly string[]> => {
	const defects: string[] = [];
	const tree = readSource(directory, part, {
		onDefect(defect) {
			// The operator has confirmed the defects of a brick or mirror, but a backup is not scanned.
			if (part === 'backup') throw new HekafsError('HEKAFS_REFUSED', `cannot use the backup: ${defect}`);
			defects.push(defect);
		},
		onChanged(path) {
			throw new HekafsError('HEKAFS_BUSY', `${quotePath(path)} changed in ${directory} while it was read`, {
				remedy: 'Try again.',
			});
		},
	});
	for await (const chunk of encodeTarStream(tree)) write(chunk);
	return defects.slice(0, DEFECTS_MAX.log);
};
