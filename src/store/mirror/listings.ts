/**
 * Finds the outdated paths of the mirror by comparing its listing with those of the bricks. Listings are read from local
 * disks, whereas a scan of the mount sends a lookup for each name to every server (ADR-0025).
 */
import {type BytePath, getParentPath} from '../../system/util/byte-path.ts';

/** Scanning the mount for fewer entries costs less than starting the processes that list the mirror and the bricks. */
export const LISTED_MIN_ENTRIES = 200;

/** A path and a digest of the attributes that clients see. The digest is 0 if the entry is damaged. */
export type ListedEntry = readonly [path: BytePath, digest: number];

/** An entry of the mirror. `ino` is in decimal, and `bytes` is 0 for a directory. */
export type MirroredEntry = readonly [...ListedEntry, ino: string, links: number, bytes: number];

/** Lists trees in pages, without the internal directories. Iterators reject if a disk or a server fails. */
export interface TreeListings {
	/** @param verifies Whether a content that does not match its checksum counts as damage. */
	listMirror(verifies: boolean): AsyncIterable<readonly MirroredEntry[]>;
	/**
	 * Returns one listing per brick. Each is read after this call.
	 * @param extent `connected` includes a quorum, and therefore every acknowledged change. `one` may lack changes.
	 * @throws If the connected servers are no quorum.
	 */
	listBricks(extent: 'one' | 'connected'): ReadonlyArray<AsyncIterable<readonly ListedEntry[]>>;
	/** Returns the CRC-32 of a file on each server; undefined if a server lacks the file or does not respond. */
	readChecksums(path: BytePath): Promise<ReadonlyArray<number | undefined>>;
}

/**
 * Returns the paths at which any brick differs from the mirror, parents first. The entries of a directory that the mirror
 * lacks are omitted, because a new directory is read recursively.
 * @param mirrored Resolves with the mirror's digests by path. The bricks' first pages are read meanwhile.
 * @throws The errors of the listings.
 */
export const findDifferingPaths = async (
	mirrored: Promise<ReadonlyMap<BytePath, number>>,
	bricks: ReturnType<TreeListings['listBricks']>,
): Promise<readonly BytePath[]> => {
	const differing = new Set<BytePath>();
	const matches = new Map<BytePath, number>();
	const compare = async (pages: (typeof bricks)[number]): Promise<void> => {
		for await (const page of pages) {
			const digests = await mirrored;
			for (const [path, digest] of page)
				if (digest !== 0 && digests.get(path) === digest) matches.set(path, (matches.get(path) ?? 0) + 1);
				else if (digests.has(getParentPath(path))) differing.add(path);
		}
	};
	await Promise.all(bricks.map(compare));
	for (const path of (await mirrored).keys()) if (matches.get(path) !== bricks.length) differing.add(path);
	return [...differing].sort();
};
