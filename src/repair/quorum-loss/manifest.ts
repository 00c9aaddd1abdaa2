/**
 * Compares bricks and mirrors by the ctimes and checksums of their entries. GlusterFS stores the writer's time, so a version has the
 * same ctime in every source. Pure.
 */
import {gzipSync} from 'node:zlib';
import {type BytePath, getParentPath} from '../../system/util/byte-path.ts';

/** One version of a path. */
export interface ManifestEntry {
	/** In ms of Unix time. */
	readonly ctime: number;
	/** The size and CRC-32 of a file's content or a link's target; empty for a directory. */
	readonly content: string;
	/** Decides between different contents with the same ctime. One of `CREDIBILITY`. */
	readonly credibility: number;
}

/**
 * A brick that has missed a write still gets the ctime of the next chmod. A brick that blames another has seen such a
 * write, and a mirror was read through AFR, which avoids stale replicas.
 */
export const CREDIBILITY = {brick: 0, blamingBrick: 1, mirror: 2} as const;

/** The root is the empty string. */
export type Manifest = ReadonlyMap<BytePath, ManifestEntry>;

/** Encodes a manifest as compressed JSON in base64, which takes about 30 bytes per entry. */
export const encodeManifest = (manifest: Manifest): string =>
	gzipSync(JSON.stringify([...manifest])).toString('base64');

/** Whether `other` is later, or contradicts `own` and is at least as credible. */
const isSuperseded = (own: ManifestEntry, other: ManifestEntry): boolean =>
	own.ctime === other.ctime
		? own.content !== other.content && own.credibility <= other.credibility
		: own.ctime < other.ctime;

/** Whether `own` may have removed a path after `other` last saw it: its closest directory has changed since. */
const mayHaveRemoved = (own: Manifest, other: Manifest, path: BytePath): boolean => {
	if (path === '') return false;
	const parent = getParentPath(path);
	const ctime = own.get(parent)?.ctime;
	return ctime === undefined ? mayHaveRemoved(own, other, parent) : ctime > (other.get(parent)?.ctime ?? 0);
};

/**
 * Counts the paths of which another source has a later version. A missed removal counts through its directory. The latest
 * change alone would not do: a brick that is being healed, or a mirror that awaits a scan, gets new changes before old ones.
 */
export const countMissed = (own: Manifest, others: Iterable<Manifest>): number => {
	const missed = new Set<BytePath>();
	for (const other of others)
		for (const [path, entry] of other) {
			const known = own.get(path);
			if (known === undefined ? !mayHaveRemoved(own, other, path) : isSuperseded(known, entry))
				missed.add(path);
		}
	return missed.size;
};

/** Lists the paths that only other sources have. The times do not tell whether each was removed or never arrived. */
export const listAbsent = (own: Manifest, others: readonly Manifest[]): readonly BytePath[] => [
	...new Set(others.flatMap(other => [...other.keys()].filter(path => !own.has(path)))),
];
