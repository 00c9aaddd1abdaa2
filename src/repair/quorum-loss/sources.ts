/** Reads this node's bricks and mirrors from disk, as sources of a recovery. None is modified. */
import {readdir} from 'node:fs/promises';
import {basename, join} from 'node:path';
import {crc32} from 'node:zlib';
import {PATH_BYTES_MAX} from '../../store/backup/create.ts';
import {quotePath, readDirectory, readMirror} from '../../store/backup/read-tree.ts';
import {fullPath, toScannedFile} from '../../store/backup/scan.ts';
import {MirrorReader} from '../../store/mirror/reader.ts';
import {type TreeEntry} from '../../store/mirror/tree-reader.ts';
import {TRANSACTIONS} from '../../store/transaction/directory.ts';
import {describeErrorInline, HekafsError} from '../../system/errors.ts';
import {isBlamingForData} from '../../gluster/data-blame.ts';
import {checkBrick} from '../../gluster/brick-directory.ts';
import {readBrickTimes} from '../../gluster/brick-times.ts';
import {ANONYMOUS_INODE_PREFIX, GLUSTERFS_DIRECTORY} from '../../gluster/brick-tree.ts';
import {INTERNAL_METADATA} from '../../heal/metadata.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {formatLineageId, hasServer} from '../../membership/server-set.ts';
import {fetchMirrorMetadata, MIRROR_TREE_NAME} from '../../store/mirror/record.ts';
import {STATX} from '../../system/posix/statx.ts';
import {type BytePath, splitNames} from '../../system/util/byte-path.ts';
import {CREDIBILITY, encodeManifest, type ManifestEntry} from './manifest.ts';
import {type SourceKind, type SourceSummary, type SurveyReply, type TreePart} from './protocol.ts';

/** Where this node's sources are. */
export interface LocalSources {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	readonly mirrorDirectory: string;
	readonly brickDirectory: string;
	/** The directories that hold archived bricks and mirrors. */
	readonly retiredDirectories: readonly string[];
}

/** A brick or mirror on this node, in use or archived. */
export interface SourceDirectory {
	readonly kind: SourceKind;
	readonly directory: string;
}

/** Receives the description of an entry that is skipped or incomplete. */
type DefectListener = (defect: string) => void;

/** The names in `.hekafs/` that describe the old servers and operations in progress. All others are carried over. */
const OBSOLETE_METADATA =
	/^(set|markers|change|lock|keep-locks|renames|writers(\.lock)?|staging|init|transactions|returned-.*)$/;

const isUserPath = (path: BytePath): boolean =>
	path !== INTERNAL_METADATA.directory &&
	path !== GLUSTERFS_DIRECTORY &&
	!path.startsWith(ANONYMOUS_INODE_PREFIX);

const isHistoryPath = (path: BytePath): boolean => {
	const [top, name = ''] = splitNames(path);
	return top === INTERNAL_METADATA.directory && !OBSOLETE_METADATA.test(name);
};

const rejectChanges =
	(root: string) =>
	(path: BytePath): never => {
		throw new HekafsError('HEKAFS_BUSY', `${quotePath(path)} changed in ${root} while it was read`, {
			remedy: 'Try again.',
		});
	};

/**
 * Reads a directory that must not change meanwhile.
 * @throws HekafsError HEKAFS_BUSY if it does; HEKAFS_REFUSED if an entry is unreadable.
 */
export const readDirectoryTree = (root: string): AsyncGenerator<TreeEntry> =>
	readDirectory(root, rejectChanges(root), isUserPath);

/** Gives a brick's entries the times that clients see. An entry without such times was never healed, and gets ctime 0. */
async function* withClientTimes(
	brick: string,
	tree: AsyncIterable<TreeEntry>,
	onDefect: DefectListener,
): AsyncGenerator<TreeEntry> {
	for await (const entry of tree) {
		const times = await readBrickTimes(fullPath(brick, entry.path));
		const statx = Buffer.from(entry.statx);
		statx.writeBigInt64LE(times?.ctime.sec ?? 0n, STATX.ctimeSec);
		statx.writeUInt32LE(times?.ctime.nsec ?? 0, STATX.ctimeNsec);
		if (times !== undefined) {
			statx.writeBigInt64LE(times.mtime.sec, STATX.mtimeSec);
			statx.writeUInt32LE(times.mtime.nsec, STATX.mtimeNsec);
		} else if (toScannedFile(statx).kind === 'file')
			onDefect(
				`${quotePath(entry.path)} was never healed and may be empty, or the brick was copied without its extended attributes (use cp -a as root)`,
			);
		yield {...entry, statx};
	}
}

/** The brick of a node that has not finished joining has no data yet. */
const findBrick = ({self, state}: LocalSources): string | undefined =>
	state !== undefined && !state.founding && hasServer(state.set, self) ? state.brick?.directory : undefined;

/**
 * Reads the entries of a tree that an archive can hold, each directory before its contents.
 * @param directory The brick or mirror.
 * @param onChanged Called for an entry of a brick that changes while it is read. By default that is an error.
 * @throws HekafsError HEKAFS_REFUSED if the root is unreadable; HEKAFS_BUSY if the tree changes.
 */
export async function* readSource(
	directory: string,
	part: TreePart,
	onDefect: DefectListener,
	onChanged: (path: BytePath) => void = rejectChanges(directory),
): AsyncGenerator<TreeEntry> {
	const includes = part === 'history' ? isHistoryPath : isUserPath;
	const tree =
		part === 'mirror'
			? readMirror(directory, onDefect)
			: withClientTimes(directory, readDirectory(directory, onChanged, includes, onDefect), onDefect);
	let count = 0;
	for await (const entry of tree) {
		count++;
		if (toScannedFile(entry.statx).kind === 'other') onDefect(`${quotePath(entry.path)} is a special file`);
		else if (entry.path.length > PATH_BYTES_MAX) onDefect(`${quotePath(entry.path)} is too long`);
		else yield entry;
	}
	if (count === 0)
		throw new HekafsError('HEKAFS_REFUSED', `${directory} is not a readable ${part}`, {
			remedy: 'A copy needs the extended attributes of the original. Make it as root with: cp -a',
		});
}

/**
 * Reads a part of the brick or mirror that this node uses.
 * @throws HekafsError HEKAFS_REFUSED if there is none; as `readSource`.
 */
export async function* readPart(
	sources: LocalSources,
	part: TreePart,
	onDefect: DefectListener,
): AsyncGenerator<TreeEntry> {
	const directory = part === 'mirror' ? sources.mirrorDirectory : findBrick(sources);
	if (directory === undefined) throw new HekafsError('HEKAFS_REFUSED', 'this node has no brick');
	yield* readSource(directory, part, onDefect);
}

const hasUnfinishedCommit = async ({kind, directory}: SourceDirectory): Promise<boolean> =>
	(kind === 'mirror'
		? new MirrorReader(directory).listUncommitted()
		: await listNames(join(directory, TRANSACTIONS))
	).length > 0;

const DEFECT_EXAMPLES = 5;

/** Reads a whole brick or mirror, and summarizes it. @throws HekafsError HEKAFS_REFUSED if its root is unreadable. */
export const scanSource = async ({
	kind,
	directory,
}: SourceDirectory): Promise<Omit<SourceSummary, 'lineageId'>> => {
	const manifest = new Map<BytePath, ManifestEntry>();
	const defects: string[] = [];
	let [omitted, bytes] = [0, 0];
	const onDefect = (defect: string): void => {
		if (++omitted <= DEFECT_EXAMPLES) defects.push(defect);
	};
	if (await hasUnfinishedCommit({kind, directory}))
		onDefect('it may have only a part of the last apply or restore; repeat that command afterwards');
	// Self-heal may be running. That matters only when the source is copied.
	for await (const {path, statx, content} of readSource(directory, kind, onDefect, () => undefined)) {
		const file = toScannedFile(statx);
		let crc = 0;
		for await (const chunk of content) crc = crc32(chunk, crc);
		const isBlaming =
			kind === 'brick' && file.kind === 'file' && (await isBlamingForData(fullPath(directory, path)));
		manifest.set(path, {
			ctime: Number(statx.readBigInt64LE(STATX.ctimeSec)) * 1000 + statx.readUInt32LE(STATX.ctimeNsec) / 1e6,
			content: file.kind === 'directory' ? '' : `${file.size}:${crc}`,
			credibility: CREDIBILITY[isBlaming ? 'blamingBrick' : kind],
		});
		if (file.kind === 'file') bytes += file.size;
	}
	return {kind, manifest: encodeManifest(manifest), bytes, omitted, defects};
};

const listNames = async (directory: string): Promise<readonly string[]> => readdir(directory).catch(() => []);

const findKind = async (directory: string): Promise<SourceKind | undefined> => {
	const names = await listNames(directory);
	if (names.includes(GLUSTERFS_DIRECTORY)) return 'brick';
	return names.includes(MIRROR_TREE_NAME) ? 'mirror' : undefined;
};

/** Recognizes an archived brick or mirror. @throws HekafsError HEKAFS_REFUSED if the directory is neither. */
export const identifyArchived = async (directory: string): Promise<SourceDirectory> => {
	const kind = await findKind(directory);
	if (kind !== undefined) return {kind, directory};
	throw new HekafsError('HEKAFS_REFUSED', `${directory} is not an archived brick or mirror`, {
		remedy: `Name a directory that contains \`${GLUSTERFS_DIRECTORY}\` (a brick) or \`${MIRROR_TREE_NAME}\` (a mirror), or a backup file.`,
	});
};

const LISTED_ARCHIVES = 4;

/** Lists the latest archives, whose names start with the time. `reset-identity` archives the mirror one level deeper. */
const listArchives = async (parent: string, mirrorName: string): Promise<readonly string[]> => {
	const archives: string[] = [];
	for (const name of (await listNames(parent)).toSorted())
		for (const directory of [join(parent, name), join(parent, name, mirrorName)])
			if ((await findKind(directory)) !== undefined) {
				archives.push(directory);
				break;
			}
	return archives.slice(-LISTED_ARCHIVES);
};

/** Lists the bricks with data that the state file does not name, for example because it was lost. */
const listUnusedBricks = async ({brickDirectory, state}: LocalSources): Promise<readonly string[]> => {
	const bricks: string[] = [];
	// Names with a leading dot are unfinished copies.
	for (const name of (await listNames(brickDirectory)).filter(each => !each.startsWith('.'))) {
		const directory = join(brickDirectory, name);
		if (
			directory !== state?.brick?.directory &&
			(await listNames(directory)).includes(INTERNAL_METADATA.directory)
		)
			bricks.push(directory);
	}
	return bricks;
};

/** Summarizes this node's brick and mirror. Never rejects: a source that cannot be read is reported as a problem. */
export const surveySources = async (sources: LocalSources): Promise<SurveyReply> => {
	const problems: string[] = [];
	const scanBrick = async (): Promise<SourceSummary | undefined> => {
		const [directory, set] = [findBrick(sources), sources.state?.set];
		if (directory === undefined || set === undefined) return undefined;
		const {kind} = await checkBrick(directory, set.filesystemId);
		if (kind !== 'ok') throw new Error(`${directory} is missing or is not a brick of this filesystem`);
		return {...(await scanSource({kind: 'brick', directory})), lineageId: formatLineageId(set)};
	};
	const scanMirror = async (): Promise<SourceSummary | undefined> => {
		const directory = sources.mirrorDirectory;
		const metadata = await fetchMirrorMetadata(directory);
		return metadata && {...(await scanSource({kind: 'mirror', directory})), lineageId: metadata.filesystem};
	};
	const noteProblem = (kind: SourceKind) => (error: unknown) =>
		void problems.push(`cannot read the ${kind}: ${describeErrorInline(error)}`);
	const brick = await scanBrick().catch(noteProblem('brick'));
	const mirror = await scanMirror().catch(noteProblem('mirror'));
	const unused = await listUnusedBricks(sources);
	for (const directory of unused)
		problems.push(
			`a brick is not in use; to recover from it, run on that node: hfs_config recover --from ${directory}`,
		);
	const mirrorName = basename(sources.mirrorDirectory);
	const retired = await Promise.all(
		sources.retiredDirectories.map(async each => listArchives(each, mirrorName)),
	);
	const archives = [...unused, ...retired.flat()];
	return {sources: [brick, mirror].filter(each => each !== undefined), problems, archives};
};
