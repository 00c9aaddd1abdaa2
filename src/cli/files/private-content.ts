/** The rule for every command that gives a file's content to the holder of a grant. */
import {isGranted} from '../../grants/grant.ts';
import {displayPath} from '../../store/journal/log.ts';
import {HekafsError} from '../../system/errors.ts';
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

/**
 * Call it once per command, before private content is printed or sent. For a holder, it adds an entry to the audit log.
 * @param verb The command.
 * @param paths The private files; may be empty.
 * @throws HekafsError as `requireMayReadPrivate` and `runOperation`.
 */
export const releasePrivateContent = async (
	context: CommandContext,
	verb: string,
	paths: readonly BytePath[],
): Promise<void> => {
	if (context.holder === undefined || paths.length === 0) return;
	for (const path of paths) requireMayReadPrivate(context, path);
	const {author} = identifyAuthor(context);
	await runOperation(context, '/v1/record-read', {
		author,
		verb,
		paths: [...new Set(paths)],
		pid: process.pid,
	});
};
