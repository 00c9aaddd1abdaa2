/**
 * Checks a proposal against a grant. Hooks run as root on these files, so an entry that only root may create is neither
 * written nor removed: a rollback would have to create it again.
 */
import {readlinkSync} from 'node:fs';
import {type ChooseOwner, getNewOwner, SET_GROUP_ID} from '../../deploy/plan/assign-access.ts';
import {isPublicIn, isWider} from '../../deploy/plan/exposure.ts';
import {type PlanHost} from '../../deploy/plan/host.ts';
import {listRequestedChanges, type Proposal} from '../../deploy/plan/proposal.ts';
import {readXattrsOf} from '../../store/backup/copy-entry.ts';
import {fullPath, type ScannedFile, scanTree, type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {
	assumeBytePath,
	type BytePath,
	getParentPath,
	isWithin,
	listAncestors,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {formatList} from '../../system/util/format.ts';
import {confinePath, type Grant, isGranted, listGranted} from '../grant.ts';
import {LinkRules} from './links.ts';

const SET_USER_ID = 0o4000;
const WRITE_BY_OTHERS = 0o002;

/** See `Grant.owners`. */
export const chooseOwnerFor =
	({owners}: Grant): ChooseOwner =>
	directory =>
		owners[0] ?? directory;

/**
 * Returns the outermost directory of the grant that contains a path.
 * @throws HekafsError as `confinePath`.
 */
const findDeployDirectory = (grant: Grant, access: 'deploy' | 'review', path: BytePath): BytePath => {
	confinePath(grant, access, path);
	return listGranted(grant, access)
		.filter(directory => isWithin(path, directory))
		.sort()[0]!;
};

const isSetId = ({kind, mode}: ScannedFile): boolean =>
	(mode & (kind === 'directory' ? SET_USER_ID : SET_USER_ID | SET_GROUP_ID)) !== 0;

const readTarget = (root: string, path: BytePath): BytePath => {
	using link = new ResolvedPath(root, pathToBytes(path));
	return toBytePath(readlinkSync(link.full, 'buffer'));
};

/** Returns why the grant does not allow the owner or mode that an entry gets. */
const checkAccess = (
	grant: Grant,
	{current, proposed, isOwnReversal}: Proposal,
	path: BytePath,
): string | undefined => {
	const [after, parentPath] = [proposed.get(path)!, getParentPath(path)];
	const before = current.get(path)?.kind === after.kind ? current.get(path) : undefined;
	const parent = proposed.get(parentPath) ?? current.get(parentPath)!;
	const isOwner = (owner?: Pick<ScannedFile, 'uid' | 'gid'>): boolean =>
		owner?.uid === after.uid && owner.gid === after.gid;
	const isAllowed = grant.owners.some(isOwner) || isOwner(getNewOwner(parent, chooseOwnerFor(grant)));
	const added = after.kind === 'symlink' ? 0 : after.mode & ~(before?.mode ?? 0);
	// The grant's own change has found the entry like this.
	if (isOwnReversal === true) return undefined;
	// A directory with the set-group-ID bit passes its group on.
	if (!isAllowed && (!isOwner(before) || (added & SET_GROUP_ID) !== 0))
		return `the owner ${after.uid}:${after.gid}`;
	// Any user could then create the entries that the grant does not allow.
	return (added & WRITE_BY_OTHERS) === 0 ? undefined : 'write access for all users';
};

/**
 * Lists the changes that would let the holder, or further local users, read private content that it has not supplied.
 * @param existing The present entries below the changed directories.
 */
const listDisclosures = (grant: Grant, proposal: Proposal, existing: TreeScan): string[] => {
	const {changes, current, proposed, privateVersions, isOwnReversal} = proposal;
	const changed = new Set(changes.map(({path}) => path));
	const isKept = (path: BytePath): boolean =>
		!changed.has(path) && (privateVersions !== undefined || !proposed.has(path));
	const protecting = [...existing].flatMap(([path, {kind}]) =>
		kind === 'file' && isKept(path) && !isGranted(grant, 'read', path) ? listAncestors(path) : [],
	);
	const opened = [...changed.intersection(new Set(protecting))].filter(path =>
		isWider(proposed.get(path), current.get(path)),
	);
	// The holder could read the version that its own change has replaced, if that was public.
	const published = [...changed.intersection(privateVersions ?? new Set())].filter(
		path =>
			isOwnReversal !== true && !isGranted(grant, 'read', path) && isPublicIn([proposed, current], path),
	);
	return [
		...opened.map(path => `${displayPath(path)}: more access to a directory with private files`),
		...published.map(path => `${displayPath(path)}: access for all users to a private version`),
	];
};

/**
 * @param access `review` for a preview. It checks no owners, unless the grant could also make the change.
 * @throws HekafsError HEKAFS_REFUSED with each change that the grant does not allow; as `scanTree`; the system error if
 *   a link is removed meanwhile.
 */
export const requirePermitted = async (
	{proveTree, signal, report: {mountpoint}}: Pick<PlanHost, 'proveTree' | 'signal' | 'report'>,
	grant: Grant,
	proposal: Proposal,
	access: 'deploy' | 'review' = 'deploy',
): Promise<void> => {
	const {current, proposed, source} = proposal;
	const isReview = access === 'review' && !isGranted(grant, 'deploy', proposal.top);
	const top = findDeployDirectory(grant, isReview ? 'review' : 'deploy', proposal.top);
	const changes = listRequestedChanges(proposal);
	if (changes.some(({path}) => !isWithin(path, top)))
		throw new HekafsError('HEKAFS_REFUSED', `the change would reach beyond ${displayPath(top)}`, {
			remedy: `Nothing was changed. If its parent is missing, root must run: mkdir -p ${mountpoint}/${displayPath(getParentPath(top))}`,
		});
	const toRelative = (path: BytePath): BytePath => assumeBytePath(path.slice(top.length + 1));
	const hasOnlyFiles = changes.every(({path}) =>
		[current, proposed].every(tree => (tree.get(path)?.kind ?? 'file') === 'file'),
	);
	const existing = hasOnlyFiles ? [] : [...(await scanTree(await proveTree(), {signal, top}))];
	const links = existing.flatMap(([path, {kind}]) =>
		kind === 'symlink' && isWithin(path, top) ? [path] : [],
	);
	const rules = new LinkRules(new Map(links.map(path => [toRelative(path), readTarget(mountpoint, path)])));
	const checkEntry = (root: string, path: BytePath, entry: ScannedFile): string | undefined => {
		if (entry.kind === 'other') return 'a FIFO, a socket or a device';
		if (entry.kind === 'symlink') return rules.checkLink(toRelative(path), readTarget(root, path));
		return isSetId(entry) ? 'a set-user-ID or set-group-ID bit' : undefined;
	};
	const checkNew = (path: BytePath, entry: ScannedFile, isWritten: boolean): string | undefined => {
		if (path === top && entry.kind !== 'directory') return 'another type for the granted directory';
		const xattrs = entry.kind === 'symlink' ? [] : readXattrsOf(fullPath(source, path));
		if (xattrs.some(({name}) => !name.toString('latin1').startsWith('user.')))
			return 'a privileged extended attribute';
		return (
			checkEntry(source, path, entry) ??
			(isWritten && entry.kind !== 'file' ? rules.checkName(toRelative(path)) : undefined) ??
			(isReview ? undefined : checkAccess(grant, proposal, path))
		);
	};
	const problems = changes.flatMap(({what, path}) => {
		const old = current.has(path) ? checkEntry(mountpoint, path, current.get(path)!) : undefined;
		if (old !== undefined) return [`${displayPath(path)}: changing or removing ${old}`];
		const problem = what === 'remove' ? undefined : checkNew(path, proposed.get(path)!, what === 'write');
		return problem === undefined ? [] : [`${displayPath(path)}: ${problem}`];
	});
	if (!isReview) problems.push(...listDisclosures(grant, proposal, new Map(existing)));
	const owners = grant.owners.map(({uid, gid}) => `${uid}:${gid}`).join(', ') || 'that of its directory';
	if (problems.length > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`the grant ${grant.name} does not allow:${formatList(problems)}`,
			{
				remedy: `Nothing was changed. Correct or exclude these entries, or have root make the change. A new owner must be ${owners}.`,
			},
		);
};
