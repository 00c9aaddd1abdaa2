/** Checks a plan against the quota and the limits of the history, before any content is read or committed. */
import {type HistoryReport, type StatusReport} from '../../membership/report.ts';
import {getOverdraftLimit, type TreeSize} from '../../membership/space.ts';
import {type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {LARGEST_SOURCE, type SourceLimits} from '../../store/backup/size-limits.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {describeUndoRisk} from './past-losses.ts';
import {type Proposal} from './proposal.ts';

/**
 * Returns the size of the largest source that could fit. A tree beyond its quota may be replaced by one of its size.
 * @param isBackup A restore may exceed the quota a little, and takes any depth that the tree can have had.
 */
export const getSourceLimits = ({quota}: StatusReport, isBackup = false): SourceLimits => {
	const depth = isBackup ? Infinity : LARGEST_SOURCE.depth;
	if (quota === undefined) return {...LARGEST_SOURCE, depth};
	const getLimit = (limit: number, used: number | null): number =>
		Math.max(isBackup ? getOverdraftLimit(limit) : limit, used ?? 0);
	return {
		bytes: getLimit(quota.limitBytes, quota.usedBytes),
		entries: getLimit(quota.limitEntries, quota.usedEntries),
		depth,
	};
};

const getBytes = (entry: ScannedFile | undefined): number => (entry?.kind === 'file' ? entry.size : 0);

/**
 * Returns the least that the tree grows if it gets the proposed entries.
 * @param mayRemove Whether the current entries that are not proposed may be removed.
 */
export const measureGrowth = (proposed: TreeScan, current: TreeScan, mayRemove: boolean): TreeSize => {
	const sum = (entries: ReadonlyArray<readonly [BytePath, ScannedFile]>): number =>
		entries.reduce((total, [, entry]) => total + getBytes(entry), 0);
	const discarded = [...current].filter(([path]) => mayRemove || proposed.has(path));
	return {bytes: sum([...proposed]) - sum(discarded), entries: proposed.size - discarded.length};
};

/** Lists the files that a change discards and that are too large for the history. */
export const findUnretained = (
	{changes, current}: Pick<Proposal, 'changes' | 'current'>,
	history: HistoryReport | undefined,
): readonly BytePath[] =>
	changes
		.map(({path}) => path)
		.filter(path => getBytes(current.get(path)) > (history?.fileLimitBytes ?? Infinity));

/**
 * Returns a warning for each part of a change that cannot be undone.
 * @param history Undefined if a backup has the discarded files.
 */
export const listIrreversible = (
	proposal: Pick<Proposal, 'changes' | 'current'>,
	history: HistoryReport | undefined,
): readonly string[] => {
	const special = proposal.changes.filter(({path}) => proposal.current.get(path)?.kind === 'other');
	const warnings = [
		...special.map(
			({path}) =>
				`${displayPath(path)} is a FIFO, a socket or a device, which no undo or rollback brings back`,
		),
		...findUnretained(proposal, history).map(
			path => `the change cannot be undone, because ${displayPath(path)} is larger than --history-file-limit`,
		),
	];
	if (history?.since === null && proposal.changes.length > 0)
		warnings.push('the change cannot be undone, because the history has not begun');
	return warnings.concat(describeUndoRisk(proposal, history?.limitBytes ?? Infinity) ?? []);
};
