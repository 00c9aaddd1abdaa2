/** The rule for every command that gives a file's content to the holder of a grant. */
import {findPrivateFiles, readPresentFile} from '../../deploy/plan/present-file.ts';
import {isGranted} from '../../grants/grant.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type CommandContext, runOperation} from '../context.ts';
import {identifyAuthor} from './author.ts';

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
	// Another writer may be removing files.
	const files = grant.read.flatMap(
		top => ignoreSystemError(() => [...findPrivateFiles(mountpoint, top)]) ?? top,
	);
	const isQuoted = (path: BytePath): boolean => {
		const content = ignoreSystemError(() => readPresentFile(mountpoint, path).content);
		return words.some(word => content?.includes(word) ?? true);
	};
	await releasePrivateContent(context, 'quote', files.filter(isQuoted));
};
