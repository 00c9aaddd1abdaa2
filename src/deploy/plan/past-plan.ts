/** Compares a past state with the current files, for `hfs_config restore --at` and `diff --at`. */
import {
	type DigestedFile,
	type DigestedTree,
	planRestore,
	type RestoreAction,
} from '../../store/backup/restore-plan.ts';
import {addDigests, mayBeSame} from '../../store/backup/restore.ts';
import {scanTree, type TreeScan} from '../../store/tree/scan.ts';
import {SCRIPT_LOCKS} from '../../store/transaction/manifest.ts';
import {HekafsError} from '../../system/errors.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type BytePath, listAncestors} from '../../system/util/byte-path.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type PastRequest, type PlanHost} from './host.ts';
import {
	describeGaps,
	describeInexactPath,
	fetchPastFiles,
	type Inexactness,
	type PastFiles,
} from './past-files.ts';

const LOCKS_PREFIX = `${SCRIPT_LOCKS}/`;

/** The changes that bring a past state back. */
export interface PastPlan {
	readonly changes: readonly RestoreAction[];
	readonly past: DigestedTree;
	readonly current: DigestedTree;
	/** Why the result would differ from the past state. */
	readonly inexact: readonly Inexactness[];
}

/** Returns the ancestors of a path, including the root. */
export const listParents = (path: BytePath): readonly BytePath[] =>
	path === '' ? [] : ['', ...listAncestors(path)];

/** The history does not follow the mtime of a directory. */
const adoptMtime = (past: DigestedFile, current: DigestedFile | undefined): DigestedFile =>
	current?.kind === 'directory' && past.kind === 'directory' ? {...past, mtime: current.mtime} : past;

/** A plan, and the files that it restores. Disposal removes them. */
export interface FetchedPlan extends PastPlan, Disposable {
	readonly files: PastFiles;
	/** The current state, including the ancestors. */
	readonly scan: TreeScan;
	/** The past state, including the ancestors. */
	readonly pastScan: TreeScan;
}

const comparePast = async (
	files: PastFiles,
	host: PlanHost,
): Promise<PastPlan & Pick<FetchedPlan, 'scan' | 'pastScan'>> => {
	const {path: top, directory} = files;
	const [{signal}, tree] = [host, await host.proveTree()];
	const allPast: TreeScan = new Map([...(await scanTree(directory, {signal})), ...files.omitted]);
	const allCurrent = await scanTree(tree, {signal, top});
	if (!allPast.has(top) && !allCurrent.has(top) && files.inexact.length + files.gaps.length === 0)
		throw new HekafsError('HEKAFS_REFUSED', `${displayPath(top)} exists neither now nor at that time`, {
			remedy:
				'Check the path and the time with `hfs_config log`. Patterns are not expanded; name the directory instead.',
		});
	const parents = listParents(top);
	const blocked = parents.find(path => (allCurrent.get(path)?.kind ?? 'directory') !== 'directory');
	if (blocked !== undefined && allPast.has(top))
		throw new HekafsError('HEKAFS_REFUSED', `${displayPath(blocked)} is no longer a directory`, {
			remedy: `Nothing was changed. Move it away, or restore ${displayPath(blocked)} as a whole with --at.`,
		});
	const omitted = new Set(files.inexact.flatMap(({path, isOmitted}) => (isOmitted ? [path] : [])));
	const isSelected = (path: BytePath): boolean => {
		if (parents.includes(path)) return allPast.has(top) && !allCurrent.has(path);
		if (path.startsWith(LOCKS_PREFIX) && !top.startsWith(LOCKS_PREFIX)) return false;
		return ![...listParents(path), path].some(each => omitted.has(each));
	};
	const select = (scan: TreeScan): TreeScan => new Map([...scan].filter(([path]) => isSelected(path)));
	const [pastScan, currentScan] = [select(allPast), select(allCurrent)];
	const current = await addDigests(
		tree,
		currentScan,
		path => mayBeSame(pastScan.get(path), currentScan.get(path)),
		signal,
	);
	const past = new Map(
		[...(await addDigests(directory, pastScan, path => !files.omitted.has(path), signal))].map(
			([path, entry]) => [path, adoptMtime(files.omitted.get(path) ?? entry, current.get(path))],
		),
	);
	const concerns = (path: BytePath): boolean =>
		parents.includes(path)
			? omitted.has(path) || past.has(path)
			: !path.startsWith(LOCKS_PREFIX) || top.startsWith(LOCKS_PREFIX);
	const inexact = [
		...describeGaps(files, host.nameNode),
		...files.inexact
			// A doubt about the name of an ancestor is a doubt about the path.
			.filter(
				({path, cause, isUnchanged}) =>
					!isUnchanged && (concerns(path) || (cause === 'uncertain' && parents.includes(path))),
			)
			.map(describeInexactPath),
	];
	return {
		changes: planRestore(past, current, true).changes,
		past,
		current,
		inexact,
		scan: allCurrent,
		pastScan: allPast,
	};
};

/**
 * Fetches a past state and plans its restore. The ancestors of the path are created if necessary, and otherwise left alone.
 * At first, only the contents that the history shows as changed are fetched. If the plan needs another one, all are.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read, an ancestor is no longer a directory, or the path
 *   exists neither now nor then; as `fetchPastFiles`.
 */
export const planPastRestore = async (host: PlanHost, request: PastRequest): Promise<FetchedPlan> => {
	const startMs = monotonicMs();
	const {at, omitsUnchanged = true} = request;
	const files = await fetchPastFiles(host, {...request, omitsUnchanged});
	{
		using cleanup = new DisposableStack();
		cleanup.use(files);
		const plan = await comparePast(files, host);
		if (!plan.changes.some(({path}) => files.omitted.has(path))) {
			cleanup.move();
			return {...plan, files, [Symbol.dispose]: () => files[Symbol.dispose]()};
		}
	}
	const sameTime = 'ageMs' in at ? {ageMs: at.ageMs + Math.round(monotonicMs() - startMs)} : at;
	return planPastRestore(host, {...request, at: sameTime, omitsUnchanged: false});
};

/** Formats an action as one line. */
export const formatAction = ({what, path, kind, linkOf}: RestoreAction): string => {
	const action = (what === 'make' ? 'create' : what).padEnd(7);
	if (linkOf !== undefined)
		return `${action} ${displayPath(path)}, as a hard link to ${displayPath(linkOf)}\n`;
	return `${action} ${displayPath(path)}${kind === 'directory' ? '/' : ''}\n`;
};

/** Converts an action to its JSON form (docs/reference/DEPLOYMENTS.md). */
export const actionToJson = ({what, path, kind, linkOf}: RestoreAction) => ({
	what,
	path: path === '' ? '' : displayPath(path),
	kind,
	linkOf: linkOf === undefined ? null : displayPath(linkOf),
});
