/** Formats the result of a consistency checker run. Pure. */
import {computeMirrorPercent} from './coverage.ts';
import {isRead} from './ledger.ts';
import {type CheckResult} from './run.ts';

const formatCounts = (counts: ReadonlyMap<string, number>): string =>
	[...counts].map(([name, count]) => `${count} × ${name}`).join(', ');

const countBy = (names: Iterable<string>): ReadonlyMap<string, number> => {
	const counts = new Map<string, number>();
	for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1);
	return counts;
};

/** Returns three lines: the operation counts, the read counts, and the fault counts with the outcome. */
export const formatSummary = ({
	ledgers,
	readCounts,
	faults,
	ineffectiveFaults,
	acknowledgedWrites,
	commits,
	changes,
	followedCommits,
	failovers,
	schedules,
	seededBricks,
	recoveryMs,
	violations,
}: CheckResult): string => {
	const operations = [...ledgers.values()].flat();
	const done = operations.filter(({result}) => result === 'done').length;
	const failed = operations.filter(({result, errno}) => result !== 'done' && errno !== 'none');
	const errnos = countBy(failed.map(({errno, action}) => `${errno} (${action})`));
	const reads = operations.filter(operation => isRead(operation) && operation.result === 'done');
	const withQuorum = reads.filter(({action}) => action === 'read').length;
	const unknownValues = new Set(
		operations
			.filter(({action, result}) => action === 'set' && result === 'unknown')
			.map(({key, number}) => `${key} ${number}`),
	);
	const ofUnknown = reads.filter(({key, number}) => unknownValues.has(`${key} ${number}`)).length;
	return [
		`${operations.length} operations on ${ledgers.size} nodes, ${done} done, ${acknowledgedWrites} of them writes and ${commits} commits of several files; errors: ${formatCounts(errnos) || 'none'}`,
		`${withQuorum} reads with quorum and ${reads.length - withQuorum} without, ${ofUnknown} of them of an unacknowledged value; read requests by source: ${formatCounts(new Map(Object.entries(readCounts)))} (${computeMirrorPercent(readCounts)} % from the mirror); schedules with moved and linked files: ${schedules}; each follower showed at least ${followedCommits} commits; failovers: ${failovers}`,
		`${formatCounts(faults)}; attempts without effect: ${ineffectiveFaults}; the server set changed ${changes} times, ${seededBricks} of them with a copied brick; healthy ${(recoveryMs / 1000).toFixed(1)} s after the last fault; ${violations.length} violations`,
	].join('\n');
};

/** Returns the result as docs/reference/RELIABILITY.md states it: the totals, and one line per violation. */
export const formatReport = (result: CheckResult): string => {
	const {ledgers, acknowledgedWrites, commits, changes, recoveryMs, violations} = result;
	const operations = [...ledgers.values()].flat().length;
	const faults = [...result.faults.values()].reduce((sum, count) => sum + count, 0);
	return [
		`${operations} operations, among them ${acknowledgedWrites} acknowledged writes and ${commits} commits, during ${faults} faults and ${changes} changes of the server set: ${violations.length} violations. All nodes were healthy ${(recoveryMs / 1000).toFixed(1)} s after the last fault.`,
		...violations.map(line => `- ${line}`),
	].join('\n');
};
