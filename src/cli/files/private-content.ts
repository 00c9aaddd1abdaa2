/** The rule for every command that gives a file's content to the holder of a grant. */
import {isPublicIn} from '../../deploy/plan/exposure.ts';
import {readPresentFile} from '../../deploy/plan/present-file.ts';
import {isOnlyPem} from '../../deploy/plan/private-keys.ts';
import {type UnreadableFiles} from '../../grants/deployer/requests.ts';
import {isGranted, listGranted} from '../../grants/grant.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {scanTree} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {type BytePath, isWithin, listAncestors} from '../../system/util/byte-path.ts';
import {type CommandContext, runOperation} from '../context.ts';
import {identifyAuthor} from './author.ts';
import {proveTree} from './snapshot.ts';

/** Whether the user may read a path even if not every local user can. */
export const mayReadPrivate = ({holder}: CommandContext, path: BytePath): boolean =>
	holder === undefined || isGranted(holder.grant, 'read', path);

/** @throws HekafsError HEKAFS_REFUSED unless `mayReadPrivate`. */
export const requireMayReadPrivate = (context: CommandContext, path: BytePath): void => {
	if (mayReadPrivate(context, path)) return;
	const {grant} = context.holder!;
	const advice = isGranted(grant, 'deploy', path) ? ' To replace the file, use: hfs_config apply --file' : '';
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`the grant ${grant.name} may not read the private file ${displayPath(path)}`,
		{
			remedy: `That needs a grant with --read.${advice}`,
		},
	);
};

/** The files that are in the audit log for this command. A process runs only one. */
const recorded = new Set<BytePath>();

/**
 * Call it before private content is printed or sent. For a holder, it adds one entry to the audit log.
 * @param verb The command.
 * @param paths The private files; may be empty.
 * @throws HekafsError as `requireMayReadPrivate` and `runOperation`.
 */
export const releasePrivateContent = async (
	context: CommandContext,
	verb: string,
	paths: readonly BytePath[],
): Promise<void> => {
	const added = [...new Set(paths).difference(recorded)];
	if (context.holder === undefined || added.length === 0) return;
	for (const path of added) requireMayReadPrivate(context, path);
	const {author} = identifyAuthor(context);
	await runOperation(context, '/v1/record-read', {author, verb, paths: added, pid: process.pid});
	for (const path of added) recorded.add(path);
};

/**
 * Lists the private files in some directories of a holder. A directory that cannot be scanned stands for its files.
 * @throws The signal's reason.
 */
const listPrivateFiles = async (context: CommandContext, tops: readonly BytePath[]): Promise<BytePath[]> => {
	const [{holder, signal}, files] = [context, new Set<BytePath>()];
	let tree: TreeAccess | undefined;
	for (const top of tops)
		try {
			// A rollback waits for this scan, which takes ten times as long through the mount.
			tree ??= await proveTree(context, holder!.mountpoint);
			const scan = await scanTree(tree, {signal, top});
			if (listAncestors(top).some(each => scan.get(each)?.kind === 'symlink')) files.add(top);
			for (const [path, {kind}] of scan)
				if (kind === 'file' && isWithin(path, top) && !isPublicIn([scan], path)) files.add(path);
		} catch (error) {
			signal.throwIfAborted();
			if (!(error instanceof HekafsError)) throw error;
			files.add(top);
		}
	return [...files];
};

/** Classifies the files that a holder may not read. One that cannot be examined may be a password. */
export const findUnreadable = async (context: CommandContext): Promise<UnreadableFiles> => {
	const {grant, mountpoint} = context.holder!;
	const tops = listGranted(grant, 'inspect').filter(each => !isGranted(grant, 'read', each));
	const files = await listPrivateFiles(context, tops);
	const isPem = (path: BytePath): boolean =>
		ignoreSystemError(() => isOnlyPem(readPresentFile(mountpoint, path).content)) === true;
	if (files.length === 0) return 'none';
	return files.every(isPem) ? 'pem' : 'any';
};

/** Shorter words occur in any text. */
const QUOTED_WORD = /\w{6,}/g;

/**
 * Adds an entry to the audit log if the messages of plugins have a word of a private file that a holder may read.
 * @throws HekafsError as `runOperation`.
 */
export const recordQuotes = async (
	context: CommandContext,
	messages: ReadonlyArray<string | null>,
): Promise<void> => {
	const [{holder}, words] = [context, [...new Set(messages.join(' ').match(QUOTED_WORD))]];
	if (holder === undefined || words.length === 0) return;
	const {mountpoint, grant} = holder;
	const files = await listPrivateFiles(context, grant.read);
	const isQuoted = (path: BytePath): boolean => {
		const content = ignoreSystemError(() => readPresentFile(mountpoint, path).content);
		return words.some(word => content?.includes(word) ?? true);
	};
	await releasePrivateContent(context, 'quote', files.filter(isQuoted));
};
