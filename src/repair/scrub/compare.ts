/** Narrows the bricks' digests down to the paths whose replicas differ, and excludes changes in progress. Pure. */
import {crc32} from 'node:zlib';
import {S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, listAncestors, pathToBytes, splitNames} from '../../system/util/byte-path.ts';
import type {InspectedReplica, Inspection} from './protocol.ts';

/** Entries are assigned to this many buckets by their path. Only buckets whose digests differ are listed. */
export const BUCKETS = 1024;
/** Digests are sums modulo this, which are exact in a JavaScript number and independent of the order of entries. */
export const DIGEST_RANGE = 2 ** 48;

/** Returns a 32-bit hash of a path. */
export const hashPath = (path: BytePath): number => crc32(pathToBytes(path));

/** Returns the bucket of a path, from 0 to BUCKETS - 1. */
export const getBucket = (path: BytePath): number => hashPath(path) % BUCKETS;

const areEqual = (values: readonly unknown[]): boolean => values.every(value => value === values[0]);

/**
 * Returns the buckets whose digests are not the same on all servers.
 * @param digests For each server, the digest of each bucket.
 */
export const findDifferingBuckets = (digests: ReadonlyArray<readonly number[]>): number[] =>
	Array.from({length: BUCKETS}, (_, bucket) => bucket).filter(
		bucket => !areEqual(digests.map(ofServer => ofServer[bucket])),
	);

/**
 * Returns the paths whose digests differ, parents first. Omits the contents of a directory that some server lacks.
 * @param listings For each server, the digest of each path in the differing buckets.
 */
export const findCandidates = (listings: ReadonlyArray<ReadonlyMap<BytePath, number>>): BytePath[] => {
	const paths = [...new Set(listings.flatMap(listing => [...listing.keys()]))];
	const missing = new Set(paths.filter(path => listings.some(listing => !listing.has(path))));
	return paths
		.filter(path => !areEqual(listings.map(listing => listing.get(path))))
		.filter(path => !listAncestors(path).some(ancestor => missing.has(ancestor)))
		.sort((a, b) => splitNames(a).length - splitNames(b).length);
};

/**
 * The respect in which replicas differ, named as the kinds of split brain. `gfid`: the name is missing on a server, or
 * refers to different files. `data`: the contents of one regular file. `metadata`: its owner, mode or xattrs.
 */
export type Aspect = 'gfid' | 'data' | 'metadata';

/**
 * Returns a key that is equal for replicas that agree in one aspect.
 * @param entry null if the server lacks the name.
 * @returns undefined for a replica that is defective in itself, and so can never win.
 */
export const getVersionKey = (aspect: Aspect, entry: InspectedReplica | null): string | undefined => {
	if (entry === null) return 'absent';
	const {gfid, mode, uid, gid, content, xattrs} = entry;
	const type = mode & S_IFMT;
	switch (aspect) {
		case 'gfid':
			// The target of a symbolic link cannot be rewritten, so another target counts as another file.
			return gfid === null ? undefined : `${gfid} ${type} ${type === S_IFREG ? '' : content}`;
		case 'data':
			return content ?? undefined;
		case 'metadata':
			return `${mode} ${uid} ${gid} ${xattrs}`;
	}
};

/** Lists the aspects in which the replicas of a path differ. `gfid` excludes the others. */
export const findDifferingAspects = (replicas: readonly Inspection[]): readonly Aspect[] => {
	const differs = (aspect: Aspect): boolean =>
		!areEqual(replicas.map(({entry}) => getVersionKey(aspect, entry)));
	return differs('gfid') ? ['gfid'] : (['data', 'metadata'] as const).filter(differs);
};

/**
 * Classifies one inspection of a path on all servers.
 * @param previous The preceding inspection, in the same order of servers.
 * @returns `same` if the replicas agree, or if the difference is that of a parent directory; `busy` if a write or a
 *   heal may explain the difference; otherwise `different`.
 */
export const classify = (
	replicas: readonly Inspection[],
	previous: readonly Inspection[] = replicas,
): 'same' | 'busy' | 'different' => {
	if (!areEqual(replicas.map(({parent}) => parent)) || findDifferingAspects(replicas).length === 0)
		return 'same';
	const isBusy = replicas.some(
		({entry, isBlaming, isDirty}, i) => isBlaming || isDirty || entry?.stamp !== previous[i]?.entry?.stamp,
	);
	return isBusy ? 'busy' : 'different';
};
