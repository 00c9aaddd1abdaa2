/** Compares the bricks of all config servers, and returns the differences that no write in progress explains. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type Clock, sleep} from '../../system/util/wait.ts';
import {BUCKETS, classify, DIGEST_RANGE, findCandidates, findDifferingBuckets} from './compare.ts';
import {DIFFERENCES_MAX, type Inspection, type ScanReply} from './protocol.ts';
import {type ServerInspection} from './verdict.ts';

/** Access to the bricks. Each method rejects if a server fails or the server set changes. */
export interface BrickAccess {
	/** All config servers, in set order. */
	readonly servers: readonly NodeUuid[];
	/** Reads the next part of a brick; see `BrickTask`. */
	scan(server: NodeUuid, after: BytePath | null, buckets: number[] | null): Promise<ScanReply>;
	/** Returns one inspection per path. */
	inspect(server: NodeUuid, paths: readonly BytePath[]): Promise<readonly Inspection[]>;
}

/** The replicas of each path, in set order. */
export type Replicas = ReadonlyMap<BytePath, readonly ServerInspection[]>;

export interface Comparison {
	/** The number of entries on the largest brick. */
	readonly entries: number;
	readonly differences: Replicas;
	/** The paths that differed, but were being changed or healed, or exceeded DIFFERENCES_MAX. */
	readonly skipped: readonly BytePath[];
	/** The paths whose extended attributes exceed their budget on any server. */
	readonly oversized: readonly BytePath[];
}

/**
 * The pauses between the inspections of a difference, which counts only if no replica changes throughout. AFR sets no
 * flag during a change of names or attributes. Within 10 s, a client has either reached every server, or has given up
 * on it and blamed it (PING_TIMEOUT_S in src/gluster/volfile.ts). The short pauses end a scrub early if only files in
 * use differ.
 */
const CONFIRM_PAUSES_MS = [0, 300, 1700, 8000];

/** Inspects paths on all servers. */
export const inspectAll = async (bricks: BrickAccess, paths: readonly BytePath[]): Promise<Replicas> => {
	const replies = await Promise.all(bricks.servers.map(async server => bricks.inspect(server, paths)));
	return new Map(
		paths.map((path, i) => [path, bricks.servers.map((server, j) => ({...replies[j]![i]!, server}))]),
	);
};

const scanAll = async (
	bricks: BrickAccess,
	buckets: number[] | null,
	onEntries: (slowest: number) => void,
): Promise<
	ReadonlyArray<{entries: number; digests: number[]; listed: Map<BytePath, number>; oversized: BytePath[]}>
> => {
	const totals = bricks.servers.map(() => ({
		entries: 0,
		digests: Array.from({length: BUCKETS}, () => 0),
		listed: new Map<BytePath, number>(),
		oversized: new Array<BytePath>(),
	}));
	const scanServer = async (server: NodeUuid, i: number): Promise<void> => {
		const total = totals[i]!;
		let after: BytePath | null = null;
		do {
			const reply: ScanReply = await bricks.scan(server, after, buckets);
			total.entries += reply.entries;
			for (const [bucket, digest] of reply.digests.entries())
				total.digests[bucket] = (total.digests[bucket]! + digest) % DIGEST_RANGE;
			for (const [path, digest] of reply.listed) total.listed.set(path, digest);
			for (const path of reply.oversized ?? []) total.oversized.push(path);
			after = reply.next;
			if (after !== null) onEntries(Math.min(...totals.map(({entries}) => entries)));
		} while (after !== null);
	};
	await Promise.all(bricks.servers.map(scanServer));
	return totals;
};

/**
 * Reads every brick completely, and confirms the differences.
 * @param progress Receives the current step and, while the bricks are read, the number of entries read on all of them.
 * @throws The errors of `bricks`.
 */
export const findDifferences = async (
	bricks: BrickAccess,
	clock: Clock,
	progress: (text: string, done?: number) => void,
): Promise<Comparison> => {
	if (bricks.servers.length === 1) {
		// There is nothing to compare, and no content is read for an empty list of buckets.
		const [only] = await scanAll(bricks, [], () => undefined);
		return {entries: 0, differences: new Map(), skipped: [], oversized: only!.oversized};
	}
	progress('reading the bricks', 0);
	const totals = await scanAll(bricks, null, done => progress('reading the bricks', done));
	const entries = Math.max(...totals.map(total => total.entries));
	progress('reading the bricks', entries);
	const buckets = findDifferingBuckets(totals.map(({digests}) => digests));
	const listings = buckets.length === 0 ? [] : await scanAll(bricks, buckets, () => undefined);
	const candidates = findCandidates(listings.map(({listed}) => listed));
	const skipped = candidates.splice(DIFFERENCES_MAX);
	let differences: Replicas | undefined;
	for (const pauseMs of CONFIRM_PAUSES_MS) {
		const paths = differences === undefined ? candidates : [...differences.keys()];
		if (paths.length === 0) break;
		if (pauseMs === CONFIRM_PAUSES_MS.at(-1))
			progress(`confirming ${paths.length} ${paths.length === 1 ? 'difference' : 'differences'}`);
		await sleep(clock, pauseMs);
		const remaining = new Map<BytePath, readonly ServerInspection[]>();
		for (const [path, replicas] of await inspectAll(bricks, paths)) {
			const outcome = classify(replicas, differences?.get(path));
			if (outcome === 'busy') skipped.push(path);
			else if (outcome === 'different') remaining.set(path, replicas);
		}
		differences = remaining;
	}
	const oversized = [...new Set(totals.flatMap(total => total.oversized))];
	return {entries, differences: differences ?? new Map(), skipped, oversized};
};
