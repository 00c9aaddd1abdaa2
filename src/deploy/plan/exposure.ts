/** The guards against a change that shows files to more users. Pure. */
import {type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {listAncestors, type BytePath} from '../../system/util/byte-path.ts';
import {formatList} from '../../system/util/format.ts';
import {type Proposal} from './proposal.ts';

/** The bits that let group and others list and search a directory. */
const PUBLIC_DIRECTORY = 0o055;

/** Whether a directory may show its entries to users to which another one does not. */
export const isWider = (one: ScannedFile | undefined, other: ScannedFile | undefined): boolean =>
	one?.kind === 'directory' &&
	other?.kind === 'directory' &&
	(other.mode & PUBLIC_DIRECTORY) !== PUBLIC_DIRECTORY &&
	((one.mode & ~other.mode & 0o077) !== 0 || one.uid !== other.uid || one.gid !== other.gid);

/**
 * Whether every user can read an entry.
 * @param trees The first has the entry. The others supply the directories that it lacks.
 */
export const isPublicIn = (trees: readonly TreeScan[], path: BytePath): boolean => {
	const getMode = (each: BytePath): number => trees.find(tree => tree.has(each))?.get(each)!.mode ?? 0;
	return (
		trees[0]!.has(path) &&
		(getMode(path) & 0o004) !== 0 &&
		['' as const, ...listAncestors(path)].every(each => (getMode(each) & 0o001) !== 0)
	);
};

type DirectoryAccess = Pick<ScannedFile, 'mode' | 'uid' | 'gid'>;

/** Whether a directory lets a user pass whom another one stops. Root passes both. */
const admitsMore = (one: DirectoryAccess, other: DirectoryAccess): boolean => {
	if ((other.mode & 0o001) !== 0) return false;
	const admitsGroup = (one.mode & 0o010) !== 0 && !(one.gid === other.gid && (other.mode & 0o010) !== 0);
	return (one.mode & 0o001) !== 0 || admitsGroup || (one.uid !== 0 && one.uid !== other.uid);
};

/** Whether the directories of a copy stop all users whom a directory of the original has stopped. */
export const isProtectedLike = (copy: readonly DirectoryAccess[], original: DirectoryAccess): boolean =>
	copy.some(directory => !admitsMore(directory, original));

type Modes = Pick<Proposal, 'changes' | 'proposed' | 'current'>;

/** Describes each existing entry that group or others could newly read, write or search. */
export const listWiderModes = ({changes, proposed, current}: Modes): string[] =>
	[...new Set(changes.map(({path}) => path))].sort().flatMap(path => {
		const [before, after] = [current.get(path), proposed.get(path)];
		if (before === undefined || before.kind !== after?.kind) return [];
		const added = after.mode & ~before.mode & (after.kind === 'directory' ? 0o077 : 0o066);
		return added === 0
			? []
			: [`${displayPath(path)}: ${before.mode.toString(8)} -> ${after.mode.toString(8)}`];
	});

/** Formats a mode and an owner. */
export const describeAccess = ({mode, uid, gid}: DirectoryAccess): string =>
	`${mode.toString(8)} ${uid}:${gid}`;

/** Describes each directory that has protected the restored entries, and has been opened since. */
const listOpenedParents = ({changes, current}: Modes, past: TreeScan): string[] => {
	const changed = new Set(changes.map(({path}) => path));
	const parents = changes.flatMap(({what, path}) => (what === 'remove' ? [] : listAncestors(path)));
	return [...new Set(parents)]
		.filter(path => !changed.has(path) && isWider(current.get(path), past.get(path)))
		.map(
			path =>
				`${displayPath(path)}: was ${describeAccess(past.get(path)!)}, but is now ${describeAccess(current.get(path)!)}`,
		);
};

/**
 * @param past The restored state, with the directories that the restore does not change.
 * @throws HekafsError HEKAFS_REFUSED if a restore widens a mode, or puts an entry below a directory that has been opened.
 */
export const requireNoExposure = (proposal: Modes, past: TreeScan): void => {
	const exposed = [...listWiderModes(proposal), ...listOpenedParents(proposal, past)];
	if (exposed.length > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`the restore would give group or others more access:${formatList(exposed)}`,
			{remedy: 'Nothing was changed. If this is intended, add --widen.'},
		);
};
