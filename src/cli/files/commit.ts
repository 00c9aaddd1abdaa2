/** Sends a planned change to hekafsd as one transaction: the common part of apply, edit, undo, restore and init. */
import {hostname} from 'node:os';
import {type CommitLine} from '../../cluster/api/control-handlers.ts';
import {sanitizeText} from '../../cluster/api/responses.ts';
import {XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {type StatusReport} from '../../membership/report.ts';
import {readXattrsOf} from '../../store/backup/copy-entry.ts';
import {PATH_BYTES_MAX} from '../../store/backup/create.ts';
import {quotePath} from '../../store/backup/read-tree.ts';
import {type RestorePlan, type RestoreAction} from '../../store/backup/restore-plan.ts';
import {fullPath, type TreeScan} from '../../store/backup/scan.ts';
import {displayPath} from '../../store/journal/log.ts';
import {
	formatStamp,
	type RequestedChange,
	type TransactionRequest,
} from '../../store/transaction/manifest.ts';
import {limitXattrs} from '../../store/transaction/stage.ts';
import {type TransactionOutcome} from '../../store/transaction/transactions.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath, pathToBytes, getParentPath} from '../../system/util/byte-path.ts';
import {groupBy} from '../../system/util/group-by.ts';
import {type CommandContext, runOperation, fetchLines} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {fetchStatus, fetchStableStatus} from '../inspect/status.ts';
import {formatLogLine} from './log.ts';

/** Each journal record of the transaction repeats the message. */
const MESSAGE_MAX_CHARS = 200;
const CONFLICTS_SHOWN = 10;

/** A change that is ready to be committed. */
export interface Proposal extends Pick<TransactionRequest, 'source' | 'times' | 'conflicts' | 'exclude'> {
	/** Contains all changes, except for the creation of its ancestors. */
	readonly top: BytePath;
	readonly changes: readonly RestoreAction[];
	/** The entries in `source`, at least those that change. */
	readonly proposed: TreeScan;
	/** The state on which the changes are based. */
	readonly current: TreeScan;
	/** Of a reversal: the paths that it omits, because they conflict with later changes. */
	readonly left?: readonly BytePath[];
	/** The directories in `left` whose files the reversal would show to more users. */
	readonly exposing?: readonly BytePath[];
}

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

/** @throws HekafsError HEKAFS_REFUSED if a plan needs `--delete` to replace a directory. */
export const requireNothingInTheWay = ({inTheWay: [path]}: RestorePlan, source: string): void => {
	if (path !== undefined)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${displayPath(path)} is a directory, but has another type in ${source}`,
			{remedy: 'Move it away, or use --delete to remove it. Nothing was changed.'},
		);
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

/** Reduces a plan to one change per path. Pure. */
export const listRequestedChanges = ({changes, proposed, times}: Proposal): readonly RequestedChange[] => {
	const requested = new Map<BytePath, RequestedChange>();
	for (const {what, path} of changes)
		requested.set(path, {what: what === 'make' || what === 'replace' ? 'write' : what, path});
	// Staging a link to a file in the tree would change that file before the commit, so all its names get a new one.
	for (const links of groupBy(proposed.keys(), path => proposed.get(path)!.ino).values())
		if (links.length > 1 && links.some(path => requested.has(path)))
			for (const path of links)
				requested.set(path, {what: 'write', path, linkOf: path === links[0] ? undefined : links[0]});
	// Changing a directory's entries also changes its mtime.
	for (const path of times === 'all' ? [...requested.keys()].map(getParentPath) : [])
		if (path !== '' && !requested.has(path)) requested.set(path, {what: 'adjust', path});
	return [...requested.values()].sort((a, b) => (a.path < b.path ? -1 : 1));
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
		top: pathToBytes(top).toString(),
		author: sanitizeText(`${process.env['SUDO_USER'] ?? 'root'}@${hostname()}`),
		message: sanitizeText(message.trim().replaceAll(/\s+/g, ' ').slice(0, MESSAGE_MAX_CHARS)),
		pid: process.pid,
		expected: [...current].map(([path, entry]) => [path, formatStamp(entry)] as const),
	})) as readonly CommitLine[];
	const conflicts = lines.flatMap(line => ('conflict' in line ? [line.conflict] : []));
	if (conflicts.length > 0 && proposal.conflicts !== 'skip')
		throw await conflictError(context, conflicts, 'the comparison');
	return {conflicts, ...lines.find(line => 'note' in line)};
};

/** @throws HekafsError HEKAFS_REFUSED if the path belongs to HekaFS or GlusterFS, or is too long for a backup. */
export const requireUnreserved = (path: BytePath): void => {
	if (/^(\.hekafs|\.meta|\.glusterfs[^/]*)(\/|$)/.test(path) || path.length > PATH_BYTES_MAX)
		throw new HekafsError('HEKAFS_REFUSED', `${displayPath(path)} has a reserved name or is too long`, {
			remedy: `Nothing was changed. The top-level names .hekafs, .meta and .glusterfs* are reserved, and a path has at most ${PATH_BYTES_MAX} bytes.`,
		});
};
