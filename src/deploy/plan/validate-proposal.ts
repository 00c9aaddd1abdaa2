/** Runs this node's validators on a proposed change, with a copy of the tree as it would be afterwards. */
import {chmodSync, mkdirSync, readlinkSync, realpathSync, symlinkSync, unlinkSync} from 'node:fs';
import {join, resolve} from 'node:path';
import {type StatusReport} from '../../membership/report.ts';
import {sanitizeText} from '../../system/util/terminal-text.ts';
import {VALIDATE_MAX_BYTES} from '../plugins/size-limit.ts';
import {compileUnchecked} from '../validators/peer-validators.ts';
import {COPY_PARENT, listEnclosingDirectories, TreeCopy} from '../validators/tree-copy.ts';
import {METADATA_DIRECTORY, scanTree, fullPath, type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {
	type BytePath,
	isWithin,
	pathToBytes,
	joinPath,
	assumeBytePath,
	listAncestors,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {compileGlobs, namesDirectory} from '../../system/util/globs.ts';
import {formatSize} from '../../system/util/format.ts';
import {isPublicIn} from './exposure.ts';
import {type PathResult, type PlanHost} from './host.ts';
import {type Inexactness} from './past-files.ts';
import {hidePrivateKey, isOnlyPem, mayQuotePem} from './private-keys.ts';
import {type Proposal, readEntryContent} from './proposal.ts';

/** A file or directory that a validator has not accepted. */
interface ProposalRejection {
	/** A directory has a final slash. */
	readonly path: BytePath;
	readonly why: string;
}

/**
 * Follows an absolute path up to the mount point, possibly through symbolic links such as /etc/nginx.
 * @param linksLeft The default is the limit in path_resolution(7).
 * @returns The rest of the path, which need not exist yet; undefined if the path leads elsewhere.
 */
const findPathInMount = (mountpoint: string, absolute: BytePath, linksLeft = 40): string | undefined => {
	for (const prefix of linksLeft > 0 ? [...listAncestors(absolute).slice(1), absolute] : []) {
		const rest = absolute.slice(prefix.length);
		if (resolve(prefix) === mountpoint) return `.${rest}`;
		try {
			const target = resolve(prefix, '..', readlinkSync(pathToBytes(prefix), 'latin1'));
			return findPathInMount(mountpoint, assumeBytePath(target + rest), linksLeft - 1);
		} catch (error) {
			// Mostly EINVAL, for no link. Any user can choose the path, so no system error may prevent a deployment.
			if (!(error instanceof Error && 'errno' in error)) throw error;
		}
	}
	return undefined;
};

/** Makes an absolute link in the copy relative if it leads into the mount, where a validator would see the old files. */
const redirectLink = (root: string, copy: string, path: BytePath): void => {
	const link = fullPath(copy, path);
	const target = toBytePath(readlinkSync(link, 'buffer'));
	const inside = target.startsWith('/')
		? findPathInMount(realpathSync.native(root, 'latin1'), target)
		: undefined;
	if (inside === undefined) return;
	unlinkSync(link);
	symlinkSync(Buffer.from('../'.repeat(listAncestors(path).length) + inside, 'latin1'), link);
};

/** @returns The entries of the copy, with their real modes. */
const copyProposedTree = async (
	host: PlanHost,
	{changes, source, proposed}: Proposal,
	copy: TreeCopy,
	isIncluded: (path: BytePath) => boolean,
): Promise<TreeScan> => {
	const replaced = new Set<string>([
		METADATA_DIRECTORY,
		...changes.flatMap(({what, path}) => (what === 'adjust' ? [] : [path])),
	]);
	const [{signal}, tree] = [host, await host.proveTree()];
	const includes = (path: BytePath): boolean => !replaced.has(path) && isIncluded(path);
	const current = await scanTree(tree, {signal, includes, skipsDamage: true});
	await copy.addAll(tree, current);
	// A configuration may refer to this node's own files through the link.
	const link = `${METADATA_DIRECTORY}/local`;
	const target = ignoreSystemError(() => readlinkSync(join(host.report.mountpoint, link)));
	if (target !== undefined) {
		mkdirSync(join(copy.tree, METADATA_DIRECTORY));
		chmodSync(join(copy.tree, METADATA_DIRECTORY), 0o755);
		symlinkSync(target, join(copy.tree, link));
	}
	for (const {what, path} of changes) {
		// Fails if a directory has become a symbolic link since the change was planned.
		using _parent =
			what === 'remove'
				? undefined
				: new ResolvedPath(
						copy.tree,
						pathToBytes(what === 'adjust' ? joinPath(path, assumeBytePath('-')) : path),
					);
		if (what !== 'remove') await copy.add(source, path, proposed.get(path)!);
	}
	return new Map([
		...current,
		...changes.flatMap(({what, path}) => (what === 'remove' ? [] : [[path, proposed.get(path)!] as const])),
	]);
};

/** Returns the paths that a validator matches, each once. */
export const selectValidated = ({plugins}: StatusReport, paths: readonly BytePath[]): BytePath[] => {
	const matches = compileGlobs(plugins?.validators.flatMap(({patterns}) => patterns) ?? []);
	return [...new Set(paths)].filter(path => matches(pathToBytes(path).toString()));
};

/** Lists the files that a proposal writes, and the directories in which it changes anything. */
const listAffected = ({changes, current}: Proposal): BytePath[] => [
	...changes.flatMap(({what, kind, path}) => (what !== 'remove' && kind === 'file' ? [path] : [])),
	...changes.flatMap(({kind, path}) => {
		// A symbolic link may stand for a directory.
		const isFile = kind === 'file' && (current.get(path)?.kind ?? 'file') === 'file';
		return listEnclosingDirectories(isFile ? path : joinPath(path, assumeBytePath('-')));
	}),
];

/** Lists the files of a copy whose content the user may not read: those that are private before or after the change. */
const listUnreadable = (host: PlanHost, {current, privateVersions}: Proposal, copied: TreeScan): BytePath[] =>
	[...copied].flatMap(([path, {kind}]) => {
		if (kind !== 'file' || host.mayReadPrivate(path)) return [];
		const wasPrivate =
			privateVersions?.has(path) === true || (current.has(path) && !isPublicIn([current], path));
		return wasPrivate || !isPublicIn([copied], path) ? [path] : [];
	});

/**
 * @param only The directories that the validators see, in which the files that the user may not read are empty, unless
 *   they satisfy `isOnlyPem`. Default: the whole tree.
 */
const validateCopy = async (
	host: PlanHost,
	proposal: Proposal,
	request: {readonly paths: BytePath[]; readonly all?: boolean},
	only?: readonly BytePath[],
): Promise<{
	readonly results: readonly PathResult[];
	readonly hasEmptied: boolean;
	readonly hasPem: boolean;
}> => {
	const isIncluded = (path: BytePath): boolean =>
		only?.some(directory => isWithin(path, directory) || isWithin(directory, path)) ?? true;
	const {mountpoint} = host.report;
	using copy: TreeCopy = new TreeCopy(mountpoint, path => redirectLink(mountpoint, copy.tree, path));
	const copied = await copyProposedTree(host, proposal, copy, isIncluded).catch((cause: unknown) => {
		throw new HekafsError('HEKAFS_REFUSED', 'cannot copy the tree for the validators', {
			// The cause can name any file.
			cause: host.readable === undefined ? cause : undefined,
			remedy: `Nothing was changed. Check that the tree fits into ${COPY_PARENT}, and try again.`,
		});
	});
	const unreadable = only === undefined ? [] : listUnreadable(host, proposal, copied);
	// A server loads its key before it has checked all of its configuration.
	const isPem = (path: BytePath): boolean =>
		ignoreSystemError(() => isOnlyPem(readEntryContent(copy.tree, path, copied.get(path)))) === true;
	const emptied = unreadable.filter(path => !isPem(path));
	for (const path of emptied) copy.empty(path);
	const results = await host.validateTree({root: copy.tree, ...request, isIsolated: only !== undefined});
	return {results, hasEmptied: emptied.length > 0, hasPem: emptied.length < unreadable.length};
};

/** Replaces the output of a plugin for the holder of a grant. */
export const WITHHELD =
	'the cause is shown only to root, because it may quote private files or other directories';

/** Times and process IDs differ between two runs. */
const omitNumbers = (message: string): string => message.replaceAll(/\d+/g, '');

/**
 * Runs the validators of some paths on a copy of the proposed tree; see `ValidationService.checkTree`. The whole tree
 * decides. A user who may read only a part gets the messages of a second run, which sees only that part, unless they are
 * caused by a file that was emptied for it, or may quote a key.
 * @throws HekafsError HEKAFS_REFUSED if the tree cannot be copied; as the host.
 */
export const validateProposedTree = async (
	host: PlanHost,
	proposal: Proposal,
	request: {readonly paths: BytePath[]; readonly all?: boolean},
): Promise<readonly PathResult[]> => {
	const [{readable}, {results}] = [host, await validateCopy(host, proposal, request)];
	if (readable === undefined) return results;
	const paths = [...new Set(results.flatMap(({path, message}) => (message === null ? [] : [path])))].filter(
		path => readable.some(directory => isWithin(path, directory)),
	);
	const repeated =
		paths.length === 0 ? undefined : await validateCopy(host, proposal, {paths, all: true}, readable);
	const identify = ({path, name, result}: PathResult): string => JSON.stringify([path, name, result]);
	const messages = new Map(repeated?.results.map(each => [identify(each), each.message]));
	return results.map(each => {
		if (each.message === null) return each;
		const message = messages.get(identify(each));
		const isShown =
			typeof message === 'string' &&
			!(repeated!.hasEmptied && omitNumbers(message) !== omitNumbers(each.message)) &&
			!(repeated!.hasPem && mayQuotePem(message));
		return {...each, message: isShown ? message : `${WITHHELD}; root can run the same command`};
	});
};

/** @throws HekafsError HEKAFS_REFUSED if another member has a validator for one of the paths, and this node lacks it. */
const requirePeerValidators = async (host: PlanHost, paths: readonly BytePath[]): Promise<void> => {
	const lines = (paths.length === 0 ? [] : await host.listPeerValidators()).flatMap(peer => {
		const isUnchecked = compileUnchecked(peer, host.report.plugins?.validators ?? []);
		const path = paths.find(each => isUnchecked(pathToBytes(each).toString()));
		return path === undefined ? [] : [`\n  ${peer.host} checks ${displayPath(path)} with ${peer.name}`];
	});
	if (lines.length > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`this node lacks validators that other members have:${lines.join('')}`,
			{
				remedy:
					'Nothing was changed. Install them in the plugin folder of this node, or run the command on such a member.',
			},
		);
};

/** Lists all rejections of a proposal. Throws as `requirePeerValidators` and `validateProposedTree`. */
const findRejections = async (host: PlanHost, proposal: Proposal): Promise<readonly ProposalRejection[]> => {
	const affected = listAffected(proposal);
	await requirePeerValidators(host, affected);
	const paths = selectValidated(host.report, affected);
	if (paths.length === 0) return [];
	const isLarge = (path: BytePath): boolean =>
		!namesDirectory(path) && proposal.proposed.get(path)!.size > VALIDATE_MAX_BYTES;
	const results = await validateProposedTree(host, proposal, {
		paths: paths.filter(path => !isLarge(path)),
	});
	return [
		...paths.filter(isLarge).map(path => ({
			path,
			why: `it exceeds ${formatSize(VALIDATE_MAX_BYTES)}, the size limit for validated files`,
		})),
		...results.map(({path, name, result, message}) => ({
			path,
			why: sanitizeText(
				`the validator ${name} ${result === 'failed' ? 'failed' : 'rejects that version'}: ${hidePrivateKey(message!)}`,
			),
		})),
	];
};

/** @throws HekafsError HEKAFS_REJECTED, with all rejections; as `findRejections`. */
export const requireAccepted = async (
	host: PlanHost,
	proposal: Proposal,
	remedy = 'Correct the files, and try again.',
): Promise<void> => {
	const lines = (await findRejections(host, proposal)).map(
		({path, why}) => `\n  ${displayPath(path)}: ${why}`,
	);
	if (lines.length > 0)
		throw new HekafsError('HEKAFS_REJECTED', `the change is rejected:${lines.join('')}`, {
			remedy: `Nothing was changed. ${remedy}`,
		});
};

/** Returns the path below which a rejection omits all changes. A directory that stays needs its ancestors. */
const findOmittedTop = ({changes, current}: Proposal, rejected: BytePath): BytePath => {
	const isRemoved = (directory: BytePath): boolean =>
		current.get(directory)?.kind === 'directory' &&
		changes.some(({what, path}) => path === directory && what !== 'adjust');
	return listAncestors(rejected).find(isRemoved) ?? assumeBytePath(rejected.replace(/\/$/, ''));
};

/** Omits rejected files and directories until the validators accept the rest. Throws as `findRejections`. */
export const omitRejected = async (
	host: PlanHost,
	proposal: Proposal,
): Promise<{readonly proposal: Proposal; readonly rejected: readonly Inexactness[]}> => {
	const found = await findRejections(host, proposal);
	if (found.length === 0) return {proposal, rejected: []};
	const omitted = found.map(({path}) => findOmittedTop(proposal, path));
	const isKept = (path: BytePath): boolean => !omitted.some(top => isWithin(path, top));
	const rest = await omitRejected(host, {
		...proposal,
		changes: proposal.changes.filter(({path}) => isKept(path)),
		proposed: new Map([...proposal.proposed].filter(([path]) => isKept(path))),
	});
	return {
		...rest,
		rejected: [...found.map(({path, why}) => ({path: displayPath(path), why})), ...rest.rejected],
	};
};
