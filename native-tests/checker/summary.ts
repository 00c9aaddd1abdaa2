/** Formats the result of a history checker run. Pure. */
import {type CheckResult} from './run.ts';

const formatCounts = (counts: ReadonlyMap<string, number>): string =>
	[...counts].map(([name, count]) => `${count} × ${name}`).join(', ');

const countBy = (names: Iterable<string>): ReadonlyMap<string, number> => {
	const counts = new Map<string, number>();
	for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1);
	return counts;
};

/** Returns two lines: the operation counts, and the fault counts with the outcome. */
export const formatSummary = ({histories, faults, changes, recoveryMs, violations}: CheckResult): string => {
	const operations = [...histories.values()].flat();
	const done = operations.filter(({result}) => result === 'done').length;
	const failed = operations.filter(({result, errno}) => result !== 'done' && errno !== 'none');
	const errnos = countBy(failed.map(({errno, action}) => `${errno} (${action})`));
	return [
		`${operations.length} operations on ${histories.size} nodes, ${done} done; errors: ${formatCounts(errnos) || 'none'}`,
		`${formatCounts(faults) || 'no fault'}; the server set changed ${changes} times; healthy ${(recoveryMs / 1000).toFixed(1)} s after the last fault; ${violations.length} violations`,
	].join('\n');
};
