/** Sends a planned change to hekafsd as one transaction: the common part of apply, edit, undo, restore and init. */
import {type CommitLine} from '../../cluster/api/control-handlers.ts';
import {scanTarget} from '../../deploy/plan/apply-scan.ts';
import {type Proposal, listRequestedChanges, requireUnreserved} from '../../deploy/plan/proposal.ts';
import {XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {type StatusReport} from '../../membership/report.ts';
import {readXattrsOf} from '../../store/backup/copy-entry.ts';
import {quotePath} from '../../store/tree/read-tree.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {compileExclusions} from '../../store/transaction/exclusions.ts';
import {formatStamp} from '../../store/transaction/manifest.ts';
import {limitXattrs} from '../../store/transaction/stage.ts';
import {type TransactionOutcome} from '../../store/transaction/transactions.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {sanitizeText} from '../../system/util/terminal-text.ts';
import {type CommandContext, runOperation, fetchLines} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {fetchStatus, fetchStableStatus} from '../inspect/status.ts';
import {identifyAuthor} from './author.ts';
import {formatLogLine} from './log.ts';
import {proveTree} from './snapshot.ts';

/** Each journal record of the transaction repeats the message. */
const MESSAGE_MAX_CHARS = 200;
const CONFLICTS_SHOWN = 10;

/**
 * Fetches the status.
 * @throws HekafsError HEKAFS_REFUSED if writes are refused, unless this is a dry run.
 */
export const requireWritable = async (
	context: CommandContext,
	verb: string,
	dryRun = false,
): Promise<StatusReport> => {
	const {report} = await fetchStableStatus(context);
	if (report.gate.state === 'open' || dryRun) return report;
	throw new HekafsError('HEKAFS_REFUSED', `cannot ${verb} while writes are refused`, {
		remedy: 'Nothing was changed. For the cause, run: hfs_config status',
	});
};

/** Returns the error for paths that another writer has changed, with their last entries in the log. */
export const conflictError = async (
	context: CommandContext,
	paths: readonly BytePath[],
	since: string,
	remedy = 'Review these changes before you try again.',
): Promise<HekafsError> => {
	const nameNode = createNodeNamer((await fetchStatus(context)).report);
	const shown = paths.slice(0, CONFLICTS_SHOWN);
	const entries = new Set<string>();
	for (const path of shown)
		await runOperation(
			context,
			'/v1/log',
			{path: pathToBytes(path).toString() || '.', lines: paths.length > 1 ? 1 : 3},
			line => entries.add(`\n  ${formatLogLine(line, nameNode)}`),
		);
	const names =
		shown.map(displayPath).join(', ') +
		(paths.length > shown.length ? ` and ${paths.length - shown.length} more` : '');
	return new HekafsError(
		'HEKAFS_CONFLICT',
		`${names} changed since ${since}${entries.size > 0 ? '. The last changes were:' : ''}${[...entries].join('')}`,
		{
			remedy: `Nothing was changed. ${remedy}`,
		},
	);
};

/** Returns `TransactionRequest.excluded` for the holder of a grant. Throws as `scanTarget`. */
const listExcluded = async (
	context: CommandContext,
	{top, exclude, current, conflicts}: Proposal,
): Promise<BytePath[] | undefined> => {
	const {holder, signal} = context;
	if (holder === undefined || exclude === undefined || conflicts !== 'tree') return undefined;
	const isExcluded = await compileExclusions(top, exclude);
	const tree = await proveTree(context, holder.mountpoint);
	const entries = [...current, ...(await scanTarget(tree, top, signal, isExcluded))];
	return entries.flatMap(([path, {kind}]) => (isExcluded(path, kind === 'directory') ? [path] : []));
};

/**
 * Commits a proposal that the validators have accepted.
 * @param verb The command, for the log.
 * @throws HekafsError HEKAFS_CONFLICT unless the proposal skips conflicts; HEKAFS_REFUSED for a reserved name; as
 *   `Transactions.commit` and `runOperation`.
 */
export const commitProposal = async (
	context: CommandContext,
	proposal: Proposal,
	verb: string,
	message = '',
): Promise<TransactionOutcome> => {
	const {source, times, top, current, proposed} = proposal;
	const changes = listRequestedChanges(proposal);
	for (const {what, path} of changes) {
		requireUnreserved(path);
		const xattrs =
			what === 'remove' || proposed.get(path)!.kind === 'symlink' ? [] : readXattrsOf(fullPath(source, path));
		if (limitXattrs(xattrs).length < xattrs.length)
			context.terminal.err(
				`hfs_config: ${quotePath(path)}: omitted extended attributes beyond the limit of ${XATTR_BUDGET_BYTES} bytes\n`,
			);
	}
	// Cast: only root can serve this socket.
	const lines = (await fetchLines(context, '/v1/commit', {
		verb,
		source,
		times,
		changes,
		conflicts: proposal.conflicts,
		exclude: proposal.exclude,
		excluded: await listExcluded(context, proposal),
		top: pathToBytes(top).toString(),
		...identifyAuthor(context),
		message: sanitizeText(message.trim().replaceAll(/\s+/g, ' ').slice(0, MESSAGE_MAX_CHARS)),
		pid: process.pid,
		expected: [...current].map(([path, entry]) => [path, formatStamp(entry)] as const),
	})) as readonly CommitLine[];
	const conflicts = lines.flatMap(line => ('conflict' in line ? [line.conflict] : []));
	if (conflicts.length > 0 && proposal.conflicts !== 'skip')
		throw await conflictError(context, conflicts, 'the comparison');
	return {conflicts, ...lines.find(line => 'note' in line)};
};
