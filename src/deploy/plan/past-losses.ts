/** Finds what a restore from the history would lose, and excludes the contents that exist nowhere else. Pure. */
import {type DigestedTree, planRestore} from '../../store/backup/restore-plan.ts';
import {EVENT_COST_BYTES, LARGE_LOSS_BYTES} from '../../store/history/retention.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {formatSize} from '../../system/util/format.ts';
import {describeInexactPath, type Inexactness, type PastFiles} from './past-files.ts';
import {listParents, type PastPlan} from './past-plan.ts';
import {type Proposal} from './proposal.ts';

const listLineage = (path: BytePath): readonly BytePath[] => [...listParents(path), path];

/** Lists the existing paths that a plan replaces or removes. */
const listDiscarded = ({changes}: Pick<PastPlan, 'changes'>): readonly BytePath[] =>
	changes.flatMap(({what, path}) => (what === 'replace' || what === 'remove' ? [path] : []));

/** Plans again without the paths whose present content is not in the history, and names those paths. */
const preserveUnsaved = (plan: PastPlan, {unsaved}: Pick<PastFiles, 'unsaved'>): PastPlan => {
	const affected = new Set(listDiscarded(plan).flatMap(listLineage));
	// A FIFO, a socket or a device has no content.
	const preserved = unsaved.filter(({path, cause}) => cause !== 'special' && affected.has(path));
	if (preserved.length === 0) return plan;
	const subtrees = new Set(preserved.map(({path}) => path));
	// Their directories must stay too, even where the past has a file or nothing.
	const directories = new Set(
		preserved
			.flatMap(({path}) => listParents(path))
			.filter(path => plan.past.get(path)?.kind !== 'directory'),
	);
	const select = (tree: DigestedTree): DigestedTree =>
		new Map(
			[...tree].filter(
				([path]) => !directories.has(path) && !listLineage(path).some(each => subtrees.has(each)),
			),
		);
	const [past, current] = [select(plan.past), select(plan.current)];
	const inexact = [
		...plan.inexact,
		...preserved.map(describeInexactPath).map(({path, why}) => ({
			path,
			why: `it is left in place, because its current content would be lost: ${why}`,
		})),
		...[...directories]
			.filter(path => plan.past.has(path))
			.map(path => ({
				path: displayPath(path),
				why: 'it is now a directory with a file that is left in place',
			})),
	];
	return {changes: planRestore(past, current, true).changes, past, current, inexact};
};

/**
 * Returns a plan that neither removes nor replaces a content that the history lacks. Its `inexact` also names the
 * special files that it removes and the hard links that it breaks.
 */
export const limitLosses = (original: PastPlan, files: Pick<PastFiles, 'unsaved' | 'linked'>): PastPlan => {
	const plan = preserveUnsaved(original, files);
	const discarded = new Set(listDiscarded(plan));
	const written = new Set(plan.changes.flatMap(({what, path}) => (what === 'remove' ? [] : [path])));
	const inexact: readonly Inexactness[] = [
		...plan.inexact,
		...files.unsaved
			.filter(({path}) => discarded.has(path))
			.map(describeInexactPath)
			.map(({path, why}) => ({path, why: `its current state would be lost, because ${why}`})),
		...files.linked
			.filter(path => written.has(path))
			.map(path => ({
				path: displayPath(path),
				why: 'it would become a separate file, but has or had a hard link outside the restored path',
			})),
	];
	return {...plan, inexact};
};

/**
 * Returns a warning if the files that a plan discards may soon be pruned from the history. They share the limit with
 * all other past versions, so the warning begins at half of it. A large loss is exempt from the limit.
 */
export const describeUndoRisk = (
	plan: Pick<Proposal, 'changes' | 'current'>,
	limitBytes: number,
): string | undefined => {
	// Each has an event for its name and one for its inode.
	const bytes = listDiscarded(plan).reduce((sum, path) => {
		const {kind, size} = plan.current.get(path)!;
		return sum + 2 * EVENT_COST_BYTES + (kind === 'file' ? size : 0);
	}, 0);
	if (bytes <= limitBytes / 2 || bytes > LARGE_LOSS_BYTES) return undefined;
	return `This change removes or replaces ${formatSize(bytes)}, and --history-limit is ${formatSize(limitBytes)}. The history may prune these files at once, so that it cannot be undone. To save them first, run: hfs_config backup FILE`;
};
