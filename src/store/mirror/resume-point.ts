/**
 * The resume point: what a clean shutdown saves, so that the next start need not wait for a full scan (ADR-0025).
 *
 * A point is saved only if all bricks were in sync, and the mirror had every change except `changes` and the records
 * after the journal positions. Each later change is in the journals or in an announced scope, or has set a new scan stamp,
 * exactly as for a node that keeps running. A heal only copies between bricks, so it can change only the paths of those
 * changes, and `DivergentPaths` compares them again when it has ended. That fails if a brick was altered while it was
 * away, so the other servers must have kept running.
 *
 * The file is next to the tree, where the first scan of every release removes it. A start removes it too. So it never
 * describes a mirror that has changed since.
 */
import {fsyncSync, readFileSync, unlinkSync} from 'node:fs';
import {isDeepStrictEqual} from 'node:util';
import {deserialize, serialize} from 'node:v8';
import {type NodeUuid, type SetId} from '../../membership/ids.ts';
import {computeSetId, type ServerSet} from '../../membership/server-set.ts';
import {getSystemCode} from '../../system/posix/errno.ts';
import {replaceFileAsync, withFile} from '../../system/util/replace-file.ts';
import {VERSION} from '../../system/version.ts';
import {type SavedJournals} from '../journal/journal.ts';
import {type RemoteChange} from './dirty-queue.ts';
import {type SavedIndex} from './path-index.ts';
import {addChecksum, type MirrorMetadata, readMirrorMetadata, stripChecksum} from './record.ts';

/** The first bytes after the checksum. The types and their serialization may differ after an upgrade. */
const FORMAT = Buffer.from(`${VERSION} ${process.versions.v8}\n`);

/** The updater's part of a `ResumePoint`. */
export interface SavedMirror {
	/** Identifies the tree that the point describes. */
	readonly metadata: MirrorMetadata;
	readonly index: SavedIndex;
	/** The changes that the mirror may lack, although they precede the journal positions. */
	readonly changes: readonly RemoteChange[];
}

export interface ResumePoint extends SavedMirror {
	readonly setId: SetId;
	readonly scanStamp: bigint;
	/** When the bricks were in sync, in cluster time. */
	readonly inSyncMs: number;
	readonly journals: SavedJournals;
}

const getPointPath = (mirrorDirectory: string): string => `${mirrorDirectory}/resume`;

/**
 * Writes the point. The mirror must be on disk.
 * @throws As `replaceFileAsync`.
 */
export const saveResumePoint = async (mirrorDirectory: string, point: ResumePoint): Promise<void> =>
	replaceFileAsync(getPointPath(mirrorDirectory), addChecksum(FORMAT, serialize(point)));

/**
 * Reads the point and durably removes it.
 * @returns undefined if it is missing, damaged or of another release, cannot be removed, or describes another tree.
 */
export const takeResumePoint = (mirrorDirectory: string): ResumePoint | undefined => {
	let bytes: Buffer | undefined;
	try {
		bytes = stripChecksum(readFileSync(getPointPath(mirrorDirectory)));
		unlinkSync(getPointPath(mirrorDirectory));
		withFile(mirrorDirectory, 'r', fsyncSync);
	} catch (error) {
		if (getSystemCode(error) === undefined) throw error;
		return undefined;
	}
	if (bytes?.subarray(0, FORMAT.length).equals(FORMAT) !== true) return undefined;
	// Cast: only root can write the file, and its checksum and format match.
	const point = deserialize(bytes.subarray(FORMAT.length)) as ResumePoint;
	return isDeepStrictEqual(point.metadata, readMirrorMetadata(mirrorDirectory)) ? point : undefined;
};

/**
 * Whether the servers are the same as at the point, and all but this node have run since. At least one must have, since
 * the whole volume could otherwise have been replaced. Never rejects.
 * @param fetchStartMs Returns when a server's hekafsd started, in cluster time; undefined if it does not respond.
 */
export const haveServersKeptRunning = async (
	{setId, inSyncMs}: ResumePoint,
	set: ServerSet,
	self: NodeUuid,
	fetchStartMs: (server: NodeUuid) => Promise<number | undefined>,
): Promise<boolean> => {
	const others = set.servers.filter(({uuid}) => uuid !== self);
	if (computeSetId(set) !== setId || others.length === 0) return false;
	const starts = await Promise.all(others.map(async ({uuid}) => fetchStartMs(uuid)));
	return starts.every(startMs => startMs !== undefined && startMs < inSyncMs);
};
