/** Reads this node's brick and mirror from disk, as sources of a recovery. Neither is modified. */
import {setImmediate as yieldToEventLoop} from 'node:timers/promises';
import {PATH_BYTES_MAX} from '../backup/create.ts';
import {quotePath, readMirror, readMount, type TreeEntry} from '../backup/read-tree.ts';
import {fullPath, toScannedFile} from '../backup/scan.ts';
import {describeErrorInline, HekafsError} from '../errors.ts';
import {checkBrick} from '../gluster/brick-directory.ts';
import {readBrickTimes} from '../gluster/brick-times.ts';
import {INTERNAL_METADATA} from '../heal/metadata.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type NodeState} from '../membership/node-state.ts';
import {formatLineageId, hasServer} from '../membership/server-set.ts';
import {fetchMirrorMetadata} from '../mirror/record.ts';
import {STATX} from '../posix/statx.ts';
import {type BytePath, splitNames} from '../util/byte-path.ts';
import {encodeManifest} from './manifest.ts';
import {type SourceKind, type SourceSummary, type SurveyReply, type TreePart} from './protocol.ts';

/** Where this node's sources are. */
export interface LocalSources {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	readonly mirrorDirectory: string;
}

/** The names in `.hekafs/` that describe the old servers and operations in progress. All others are carried over. */
const OBSOLETE_METADATA =
	/^(set|markers|change|lock|keep-locks|renames|writers(\.lock)?|staging|init|returned-.*)$/;

const isUserPath = (path: BytePath): boolean =>
	path !== INTERNAL_METADATA.directory && !path.startsWith('.glusterfs');

const isHistoryPath = (path: BytePath): boolean => {
	const [top, name = ''] = splitNames(path);
	return top === INTERNAL_METADATA.directory && !OBSOLETE_METADATA.test(name);
};

/**
 * Reads a directory that must not change meanwhile.
 * @throws HekafsError HEKAFS_BUSY if it does; HEKAFS_REFUSED if an entry is unreadable.
 */
export const readDirectoryTree = (root: string, includes = isUserPath): AsyncGenerator<TreeEntry> => {
	const onChanged = (path: BytePath): never => {
		throw new HekafsError('HEKAFS_BUSY', `${quotePath(path)} changed in ${root} while it was read`, {
			remedy: 'Try again.',
		});
	};
	return readMount(root, undefined, onChanged, includes);
};

/** Reads a brick with the times that clients see. An entry without such times was never healed, and gets ctime 0. */
async function* readBrick(brick: string, includes: (path: BytePath) => boolean): AsyncGenerator<TreeEntry> {
	for await (const entry of readDirectoryTree(brick, includes)) {
		const times = await readBrickTimes(fullPath(brick, entry.path));
		const statx = Buffer.from(entry.statx);
		statx.writeBigInt64LE(times?.ctime.sec ?? 0n, STATX.ctimeSec);
		statx.writeUInt32LE(times?.ctime.nsec ?? 0, STATX.ctimeNsec);
		if (times !== undefined) {
			statx.writeBigInt64LE(times.mtime.sec, STATX.mtimeSec);
			statx.writeUInt32LE(times.mtime.nsec, STATX.mtimeNsec);
		}
		yield {...entry, statx};
	}
}

/** The brick of a node that has not finished joining has no data yet. */
const findBrick = ({self, state}: LocalSources): string | undefined =>
	state !== undefined && !state.founding && hasServer(state.set, self) ? state.brick?.directory : undefined;

/** The mirror is read with blocking calls. */
const YIELD_EVERY = 100;

/**
 * Reads the entries of a tree that an archive can hold, each directory before its contents.
 * @param onOmitted Called for each entry that is skipped or incomplete.
 * @throws HekafsError HEKAFS_REFUSED if this node has no such tree or cannot read it; HEKAFS_BUSY if it changes.
 */
export async function* readPart(
	sources: LocalSources,
	part: TreePart,
	onOmitted: () => void = () => undefined,
): AsyncGenerator<TreeEntry> {
	const brick = findBrick(sources);
	const tree =
		part === 'mirror'
			? readMirror(sources.mirrorDirectory, onOmitted)
			: brick === undefined
				? []
				: readBrick(brick, part === 'brick' ? isUserPath : isHistoryPath);
	let count = 0;
	for await (const entry of tree) {
		if (++count % YIELD_EVERY === 0) await yieldToEventLoop();
		if (toScannedFile(entry.statx).kind === 'other' || entry.path.length > PATH_BYTES_MAX) onOmitted();
		else yield entry;
	}
	if (count === 0) throw new HekafsError('HEKAFS_REFUSED', `this node has no readable ${part}`);
}

const scanSource = async (
	sources: LocalSources,
	kind: SourceKind,
	lineageId: string,
): Promise<SourceSummary> => {
	const manifest = new Map<BytePath, number>();
	let [omitted, bytes] = [0, 0];
	for await (const {path, statx} of readPart(sources, kind, () => omitted++)) {
		const file = toScannedFile(statx);
		manifest.set(
			path,
			Number(statx.readBigInt64LE(STATX.ctimeSec)) * 1000 + statx.readUInt32LE(STATX.ctimeNsec) / 1e6,
		);
		if (file.kind === 'file') bytes += file.size;
	}
	return {kind, lineageId, manifest: encodeManifest(manifest), bytes, omitted};
};

/** Summarizes this node's brick and mirror. Never rejects: a source that cannot be read is reported as a problem. */
export const surveySources = async (sources: LocalSources): Promise<SurveyReply> => {
	const problems: string[] = [];
	const scanBrick = async (): Promise<SourceSummary | undefined> => {
		const [directory, set] = [findBrick(sources), sources.state?.set];
		if (directory === undefined || set === undefined) return undefined;
		const {kind} = await checkBrick(directory, set.filesystemId);
		if (kind !== 'ok') throw new Error(`${directory} is missing or is not a brick of this filesystem`);
		return scanSource(sources, 'brick', formatLineageId(set));
	};
	const scanMirror = async (): Promise<SourceSummary | undefined> => {
		const metadata = await fetchMirrorMetadata(sources.mirrorDirectory);
		return metadata && scanSource(sources, 'mirror', metadata.filesystem);
	};
	const noteProblem = (kind: SourceKind) => (error: unknown) =>
		void problems.push(`cannot read the ${kind}: ${describeErrorInline(error)}`);
	const brick = await scanBrick().catch(noteProblem('brick'));
	const mirror = await scanMirror().catch(noteProblem('mirror'));
	return {sources: [brick, mirror].filter(each => each !== undefined), problems};
};
