/** What a run of the consistency checker must have exercised before the absence of violations counts. Pure. */
import {type ReadCounts} from '../support/cluster/read-sources.ts';
import {isRead, type Operation} from './ledger.ts';

/** What a run has done so far. */
export interface RunCoverage {
	readonly acknowledgedWrites: number;
	/** Commits of several files that were acknowledged and read. */
	readonly commits: number;
	/** The fewest commits that a follower has shown. */
	readonly followedCommits: number;
	/** Read requests by source, of all nodes. */
	readonly readCounts: ReadCounts;
	/** How often each selected fault has taken effect. */
	readonly faults: ReadonlyMap<string, number>;
	/** Completed changes of the server set. */
	readonly changes: number;
	/** Completed runs of the schedule in read-after-write.ts. */
	readonly schedules: number;
}

const WRITES_PER_MINUTE = 150;
const MINIMUM_COMMITS = 3;
/** Fewer than `MINIMUM_COMMITS`, because a follower skips states. */
const MINIMUM_FOLLOWED_COMMITS = 2;
const READS_PER_SOURCE_AND_MINUTE = 600;
export const MIRROR_PERCENT = 34;

/** Counts the acknowledged commits whose value was also read, in the ledgers of the committers. */
export const countObservedCommits = (operations: readonly Operation[]): number => {
	const values = new Set(operations.filter(isRead).map(({number}) => number));
	return operations.filter(
		({action, result, number}) => action === 'commit' && result === 'done' && values.has(number),
	).length;
};

/** Returns the percentage of the read requests that the mirrors have served, rounded down. */
export const computeMirrorPercent = ({mirror, lease, uncached}: ReadCounts): number =>
	Math.floor((100 * mirror) / Math.max(1, mirror + lease + uncached));

/**
 * Describes each minimum that a run has not reached.
 * @param durationMs The requested duration. The minimums grow with it, and are at least those of one minute.
 */
export const listShortfalls = (
	{acknowledgedWrites, commits, followedCommits, readCounts, faults, changes, schedules}: RunCoverage,
	durationMs: number,
): string[] => {
	const minutes = Math.max(1, Math.floor(durationMs / 60_000));
	const check = (what: string, count: number, minimum: number): string[] =>
		count < minimum ? [`${what}: ${count} of ${minimum}`] : [];
	return [
		...check('acknowledged writes', acknowledgedWrites, WRITES_PER_MINUTE * minutes),
		...check('commits of several files', commits, Math.max(MINIMUM_COMMITS, minutes)),
		...check('commits on each follower', followedCommits, MINIMUM_FOLLOWED_COMMITS),
		...Object.entries(readCounts).flatMap(([source, count]) =>
			check(`reads from the source "${source}"`, count, READS_PER_SOURCE_AND_MINUTE * minutes),
		),
		...check('percentage of reads from the mirror', computeMirrorPercent(readCounts), MIRROR_PERCENT),
		...check('schedules with moved and linked files', schedules, 1),
		...[...faults].flatMap(([name, count]) => check(name, count, 1)),
		...check('changes of the server set', changes, 1),
	];
};
