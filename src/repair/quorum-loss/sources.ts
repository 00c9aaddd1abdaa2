/** Finds this node's bricks and mirrors, as sources of a recovery. None is modified. */
import {readdir} from 'node:fs/promises';
import {basename, join} from 'node:path';
import {describeErrorInline, HekafsError} from '../../system/errors.ts';
import {checkBrick} from '../../gluster/brick-directory.ts';
import {GLUSTERFS_DIRECTORY} from '../../gluster/brick-tree.ts';
import {INTERNAL_METADATA} from '../../heal/metadata.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {formatLineageId, hasServer} from '../../membership/server-set.ts';
import {fetchMirrorMetadata, MIRROR_TREE_NAME} from '../../store/mirror/record.ts';
import {type SourceKind, type SourceSummary, type SurveyReply, type TreePart} from './protocol.ts';
import type {scanSource} from './read-source.ts';

/** Where this node's sources are. */
export interface LocalSources {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	readonly mirrorDirectory: string;
	readonly brickDirectory: string;
	/** The directories that hold archived bricks and mirrors. */
	readonly retiredDirectories: readonly string[];
}

/** The brick of a node that has not finished joining has no data yet. */
const findBrick = ({self, state}: LocalSources): string | undefined =>
	state !== undefined && !state.founding && hasServer(state.set, self) ? state.brick?.directory : undefined;

/**
 * Returns the directory of the brick or mirror in use that has a part.
 * @throws HekafsError HEKAFS_REFUSED if there is none.
 */
export const locatePart = (sources: LocalSources, part: TreePart): string => {
	const directory = part === 'mirror' ? sources.mirrorDirectory : findBrick(sources);
	if (directory === undefined) throw new HekafsError('HEKAFS_REFUSED', 'this node has no brick');
	return directory;
};

const listNames = async (directory: string): Promise<readonly string[]> => readdir(directory).catch(() => []);

const findKind = async (directory: string): Promise<SourceKind | undefined> => {
	const names = await listNames(directory);
	if (names.includes(GLUSTERFS_DIRECTORY)) return 'brick';
	return names.includes(MIRROR_TREE_NAME) ? 'mirror' : undefined;
};

/** Recognizes an archived brick or mirror. @throws HekafsError HEKAFS_REFUSED if the directory is neither. */
export const identifyArchived = async (directory: string): Promise<SourceKind> => {
	const kind = await findKind(directory);
	if (kind !== undefined) return kind;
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
export const surveySources = async (sources: LocalSources, scan: typeof scanSource): Promise<SurveyReply> => {
	const problems: string[] = [];
	const scanBrick = async (): Promise<SourceSummary | undefined> => {
		const [directory, set] = [findBrick(sources), sources.state?.set];
		if (directory === undefined || set === undefined) return undefined;
		const {kind} = await checkBrick(directory, set.filesystemId);
		if (kind !== 'ok') throw new Error(`${directory} is missing or is not a brick of this filesystem`);
		return {...(await scan(directory, 'brick')), lineageId: formatLineageId(set)};
	};
	const scanMirror = async (): Promise<SourceSummary | undefined> => {
		const directory = sources.mirrorDirectory;
		const metadata = await fetchMirrorMetadata(directory);
		return metadata && {...(await scan(directory, 'mirror')), lineageId: metadata.filesystem};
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
