/** Compares a local directory with a path in the filesystem, for `hfs_config apply`, `edit` and `init`. */
import {mkdirSync, writeFileSync} from 'node:fs';
import {type QuotaUsage, requireQuota} from '../../membership/space.ts';
import {copyEntry, readXattrsOf, setAccess} from '../../store/backup/copy-entry.ts';
import {planRestore, type DigestedTree} from '../../store/backup/restore-plan.ts';
import {addDigests, mayBeSame} from '../../store/backup/restore.ts';
import {
	fullPath,
	pollSignal,
	type ReadableTree,
	type TreeScan,
	unreadableError,
} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {NOTHING_EXCLUDED} from '../../store/transaction/exclusions.ts';
import {isUnmanaged} from '../../store/transaction/manifest.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {
	assumeBytePath,
	findCommonAncestor,
	getParentPath,
	pathToBytes,
	joinPath,
	isWithin,
	type BytePath,
	listAncestors,
} from '../../system/util/byte-path.ts';
import {formatCount, formatList} from '../../system/util/format.ts';
import {ACCESS_FILE} from './access-file.ts';
import {type AccessRule, checkAccessRules, readStoredRules, sortRules} from './access-rules.ts';
import {type AccessBasis, type AccessFlags, assignAccess, type ChooseOwner} from './assign-access.ts';
import {type LocalSource} from './apply-scan.ts';
import {checkExclusions} from './exclusions.ts';
import {listWiderModes} from './exposure.ts';
import {requireGuardsKept} from './import-guard.ts';
import {measureGrowth} from './limits.ts';
import {selectComparable} from './owners.ts';
import {listParents} from './past-plan.ts';
import {findCopies, PrivateOrigins} from './private-origins.ts';
import {type Proposal, requireNothingInTheWay, readEntryContent} from './proposal.ts';

/** The options of the same names of `hfs_config apply`. */
export interface CopyFlags extends AccessFlags {
	readonly delete?: boolean;
	readonly preserveRoot?: boolean;
	readonly maxDelete?: number;
}

/** The present state of the path that a source stands for. */
export interface ApplyTarget {
	/** The mount point. */
	readonly root: string;
	/** From `scanTarget` of `tree`. */
	readonly current: TreeScan;
	/** Default: `root`. */
	readonly tree?: ReadableTree;
	readonly quota?: QuotaUsage | undefined;
	readonly chooseOwner?: ChooseOwner | undefined;
	/** See `readStoredRules`. */
	readonly isConfined?: boolean | undefined;
	/** Scans all that the user may see, to find the private originals of new files. */
	readonly scanVisible?: () => Promise<TreeScan>;
}

const NO_TIME = {sec: 0n, nsec: 0};
/** How much of the source stays in memory between the search for secrets and the copy. */
const CONTENTS_MAX_BYTES = 64 << 20;
const FILES_PER_TURN = 100;

/** Times and hard links are no differences. */
const withoutIdentity = (tree: DigestedTree): DigestedTree =>
	new Map([...tree].map(([path, entry], i) => [path, {...entry, ino: BigInt(i), mtime: NO_TIME}]));

const toRelativePath = (top: BytePath, path: BytePath): BytePath =>
	assumeBytePath(top === '' ? path : path.slice(top.length + 1));

/** Returns the rules that apply to the deployed entries: those of the source, and those that stay in the tree. */
const collectRules = async (
	{top, found, rules = [], exclusions}: LocalSource,
	{root, current, tree = root, isConfined}: ApplyTarget,
	deployed: TreeScan,
	removes: boolean,
): Promise<{readonly rules: readonly AccessRule[]; readonly warnings: readonly string[]}> => {
	const stays = (directory: BytePath): boolean => {
		const file = joinPath(directory, assumeBytePath(ACCESS_FILE));
		if ((found ?? deployed).has(file)) return false;
		return !removes || !isWithin(directory, top) || exclusions?.matches(file, false) === true;
	};
	const directories = [...current].filter(
		([path, {kind}]) => kind === 'directory' && deployed.get(path)?.kind === kind && stays(path),
	);
	const stored = await readStoredRules({root, tree, isConfined}, new Map(directories), deployed);
	const kept = [...current].filter(
		([path, {kind}]) => !removes || exclusions?.matches(path, kind === 'directory'),
	);
	const {warnings, used} =
		found === undefined ? {warnings: [], used: rules} : await checkAccessRules(rules, found, new Map(kept));
	return {rules: sortRules([...stored, ...used]), warnings};
};

/** See `AccessBasis.orphans`. @param used The rules that match a deployed entry. */
const listOrphans = (
	declared: readonly AccessRule[],
	used: readonly AccessRule[],
	current: TreeScan,
	isAbandoned: (path: BytePath) => boolean,
): BytePath[] => {
	const stale = declared.filter(rule => !used.includes(rule) && ((rule.mode ?? 0o004) & 0o004) === 0);
	return [...current].flatMap(([path, {kind}]) =>
		kind === 'file' && stale.some(({matches}) => matches(path, false)) && isAbandoned(path) ? [path] : [],
	);
};

const locateDeclaration = (
	{top, entries, hasSingleFiles}: LocalSource,
	root: string,
): AccessBasis['declaration'] => {
	if (hasSingleFiles !== true) return {directory: top, place: `Add to ${ACCESS_FILE} in the source`};
	const directory = findCommonAncestor(
		[...entries].flatMap(([path, {kind}]) => (kind === 'file' ? [getParentPath(path)] : [])),
	);
	const file = displayPath(joinPath(directory, assumeBytePath(ACCESS_FILE)));
	return {directory, place: `Use --mode, or add to ${root}/${file}`};
};

/** Compares the contents, and decides the owners and modes. Throws as `planApply`. */
const proposeEntries = async (
	source: LocalSource,
	target: ApplyTarget,
	flags: CopyFlags,
	signal: AbortSignal,
) => {
	const {directory, top, entries, listed, exclusions, hasSingleFiles = false} = source;
	const {root, current, tree = root, chooseOwner} = target;
	// A new entry is compared with nothing, but the top also stands for its ancestors.
	const isCompared = (path: BytePath): boolean => path === '' || current.has(joinPath(top, path));
	const own = await addDigests(directory, entries, isCompared, signal, false);
	const deployed = new Map([
		...listParents(top).map(path => [path, own.get('')!] as const),
		...[...own].map(([path, entry]) => [path === '' ? top : joinPath(top, path), entry] as const),
	]);
	const needsDigest = (path: BytePath): boolean => mayBeSame(deployed.get(path), current.get(path));
	const digested = await addDigests(tree, current, needsDigest, signal, false);
	const removes = flags.delete === true;
	const {rules, warnings} = await collectRules(source, target, deployed, removes);
	const readCurrent = (path: BytePath): Buffer => readEntryContent(root, path, current.get(path));
	const isAbandoned = (path: BytePath): boolean =>
		deployed.get(path)?.kind !== 'file' && exclusions?.matches(path, false) !== true;
	const origins = new PrivateOrigins({top, current, isAbandoned, removes, readCurrent});
	const isImplied = (path: BytePath): boolean =>
		!isWithin(path, top) ||
		(deployed.get(path)!.kind === 'directory' &&
			(hasSingleFiles || listed?.has(toRelativePath(top, path)) === false));
	// The attributes of a checkout's top directory are accidental. An empty PATH can become private without harm.
	const takesTop = (): boolean =>
		top !== '' &&
		(deployed.get(top)!.mode & ~current.get(top)!.mode & 0o077) === 0 &&
		(deployed.get(top)!.mode & 0o001) === 0 &&
		flags.perms === true &&
		![...current.keys()].some(path => path !== top && isWithin(path, top));
	const contents = new Map<BytePath, Buffer>();
	let bytes = 0;
	const readProposed = (path: BytePath): Buffer => {
		if (contents.has(path)) return contents.get(path)!;
		const entry = deployed.get(path)!;
		try {
			const content = readEntryContent(directory, toRelativePath(top, path), entry);
			// A file that has changed since the scan is left to `copyEntry`, which checks it.
			if (content.length === entry.size && (bytes += content.length) <= CONTENTS_MAX_BYTES)
				contents.set(path, content);
			return content;
		} catch (error) {
			throw unreadableError(toRelativePath(top, path), error);
		}
	};
	const access = await assignAccess(deployed, flags, {
		current,
		rules,
		chooseOwner,
		isImplied,
		keepsAccess: path => path === top && current.has(top) && !takesTop(),
		isPassage: path => current.get(path)?.kind === 'directory' && (hasSingleFiles || !isWithin(path, top)),
		isUnchanged: path => digested.get(path)?.digest === deployed.get(path)!.digest,
		readProposed,
		findCopies: async files =>
			findCopies(files, readProposed, root, (await target.scanVisible?.()) ?? new Map()),
		readCurrent,
		origins,
		orphans: removes ? listOrphans(source.rules ?? [], rules, current, isAbandoned) : [],
		declaration: locateDeclaration(source, root),
	});
	const isImport = flags.perms === true || flags.owner === true;
	const ownTop =
		isImport && !isImplied(top)
			? [{...deployed.get(top)!, name: source.name ?? 'at the top of the source'}]
			: [];
	return {
		proposed: withoutIdentity(access.assigned),
		digested: withoutIdentity(digested),
		contents,
		widened: access.widened,
		// A directory above the mount point protects the copies too.
		guards: [...ownTop, ...(source.guards ?? []).filter(({name}) => !root.startsWith(`${name}/`))],
		ruleWarnings: warnings,
		fileWarnings: access.warnings,
		accounts: selectComparable(rules.flatMap(({origin, accounts}) => (origin === 'shared' ? [] : accounts))),
	};
};

/**
 * Plans the changes, and copies the changed entries, so that later changes of the source have no effect.
 * @param into Receives the copies.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read or copied, a directory is in the way, or the changes
 *   need a further option; as `checkAccessRules`, `readStoredRules`, `assignAccess` and `checkExclusions`;
 *   HEKAFS_TREE_FULL, before any content is read.
 */
export const planApply = async (
	source: LocalSource,
	target: ApplyTarget,
	flags: CopyFlags,
	into: UnpackDirectory,
	signal: AbortSignal,
): Promise<Proposal> => {
	const [{directory, name = directory, top, entries, found = new Map(), exclusions}, {root, current, quota}] =
		[source, target];
	if (flags.delete === true && top === '' && flags.preserveRoot !== false)
		throw new HekafsError('HEKAFS_REFUSED', `--delete would apply to the whole filesystem, ${root}`, {
			remedy: 'Nothing was changed. Check PATH. If it is correct, add --no-preserve-root.',
		});
	const targets = new Map(
		[...entries].map(([path, entry]) => [path === '' ? top : joinPath(top, path), entry]),
	);
	requireQuota(quota, measureGrowth(targets, current, flags.delete === true));
	const isExcluded = exclusions?.matches ?? NOTHING_EXCLUDED;
	const {proposed, digested, contents, guards, accounts, ...access} = await proposeEntries(
		source,
		target,
		flags,
		signal,
	);
	const plan = planRestore(proposed, digested, flags.delete === true);
	if (flags.widen !== true) {
		const widened = [...listWiderModes({...plan, proposed, current}), ...access.widened];
		if (widened.length > 0)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`the new modes would give group or others more access:${formatList(widened)}`,
				{
					remedy: `Nothing was changed. Check .hekafs-access${flags.perms === true ? ', and omit --perms for files from git, which stores no private modes' : ''}. If these modes are intended, add --widen.`,
				},
			);
		requireGuardsKept(guards, {...plan, proposed}, flags);
	}
	requireNothingInTheWay(plan, 'the source');
	const excluded = [...current].flatMap(([path, {kind}]) =>
		isExcluded(path, kind === 'directory') ? [path] : [],
	);
	for (const path of excluded.flatMap(each => [each, ...listAncestors(each)]))
		if (proposed.has(path) && proposed.get(path)!.kind !== current.get(path)!.kind)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${displayPath(path)} is or contains an excluded entry, but has another type in the source`,
				{
					remedy: 'Nothing was changed. Move it away, or change --exclude.',
				},
			);
	const preserved = new Set(
		[...[...current.keys()].filter(isUnmanaged), ...excluded].flatMap(path => [path, ...listAncestors(path)]),
	);
	const changes = plan.changes.filter(({what, path}) => what !== 'remove' || !preserved.has(path));
	const warnings = [
		...access.ruleWarnings,
		...changes.flatMap(({what, path}) => (what === 'remove' ? [] : (access.fileWarnings.get(path) ?? []))),
	];
	if (exclusions !== undefined)
		warnings.push(...(await checkExclusions(exclusions, {top, directory: name}, [found, current], changes)));
	const removed = changes.flatMap(({what, path}) => (what === 'remove' ? [displayPath(path)] : []));
	if (removed.length > (flags.maxDelete ?? Infinity))
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`--delete would remove ${formatCount(removed.length, 'entry', 'entries')}, but --max-delete is ${flags.maxDelete!}:${formatList(removed.sort())}`,
			{remedy: 'Nothing was changed. Check SOURCE and PATH, or raise the limit.'},
		);
	const parents = new Set<BytePath>();
	for (const [i, {what, kind, path}] of changes.entries())
		try {
			if (i % FILES_PER_TURN === 0) await pollSignal(signal);
			if (what === 'remove') continue;
			using existing =
				kind !== 'symlink' && current.get(path)?.kind === kind
					? new ResolvedPath(root, pathToBytes(path))
					: undefined;
			if (parents.size < parents.add(getParentPath(path)).size)
				mkdirSync(fullPath(into.tree, getParentPath(path)), {recursive: true});
			const [copy, entry] = [fullPath(into.tree, path), proposed.get(path)!];
			const xattrs = existing && readXattrsOf(existing.full);
			if (contents.has(path)) {
				writeFileSync(copy, contents.get(path)!, {flag: 'wx'});
				setAccess(copy, entry, xattrs);
			} else await copyEntry(directory, toRelativePath(top, path), copy, entry, xattrs, signal);
		} catch (cause) {
			signal.throwIfAborted();
			throw new HekafsError('HEKAFS_REFUSED', `cannot copy ${displayPath(path)} to a temporary directory`, {
				cause,
				remedy: 'Nothing was changed. Check that TMPDIR (default /var/tmp) has space, and try again.',
			});
		}
	const exclude = exclusions?.patterns;
	return {
		top,
		changes,
		source: into.tree,
		proposed,
		contents,
		current,
		times: 'none',
		conflicts: 'tree',
		exclude,
		warnings,
		accounts,
	};
};
