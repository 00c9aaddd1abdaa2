/** Plans the reversal of one transaction, which leaves all other paths alone. */
import {mkdirSync} from 'node:fs';
import {join} from 'node:path';
import {type StatusReport} from '../../membership/report.ts';
import {copyEntry, readXattrsOf} from '../../store/backup/copy-entry.ts';
import {planRestore, type DigestedTree, type RestoreAction} from '../../store/backup/restore-plan.ts';
import {type ScannedFile, scanTree, fullPath, type TreeScan} from '../../store/backup/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../store/journal/log.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {orThrow} from '../../system/backing/files.ts';
import {utimensat} from '../../system/posix/attributes.ts';
import {HekafsError} from '../../system/errors.ts';
import {AT_FDCWD, cstring, AT} from '../../system/posix/libc.ts';
import {S_IFMT, S_IFDIR} from '../../system/posix/statx.ts';
import {pathToBytes, listAncestors, toBytePath, getParentPath} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {runOperation, type CommandContext} from '../context.ts';
import {conflictError, type Proposal} from './commit.ts';
import {parseLogLine} from './log.ts';
import {formatInexact, fetchPastFiles} from './past-files.ts';
import {planPastRestore} from './past-plan.ts';

type LoggedChange = ReturnType<typeof parseLogLine>;

/** Inode numbers are not compared, because undoing a later change brings the same file back under a new one. */
const isStillInPlace = ({operation, after}: LoggedChange, current: ScannedFile | undefined): boolean => {
	if (operation === 'unlink' || operation === 'rmdir') return current === undefined;
	const {mode, uid, gid, size, mtimeSec, mtimeNsec} = after!;
	if (current?.mode !== (mode & 0o7777) || current.uid !== uid || current.gid !== gid) return false;
	return current.kind === 'directory'
		? (mode & S_IFMT) === S_IFDIR
		: current.size === size && Number(current.mtime.sec) === mtimeSec && current.mtime.nsec === mtimeNsec;
};

/** Returns a transaction's note, and its changes by their displayed path. */
const fetchLogged = async (context: CommandContext, id: string) => {
	const logged = new Map<string, LoggedChange>();
	await runOperation(context, '/v1/log', {transaction: id, locks: true}, line => {
		const change = parseLogLine(line);
		logged.set(String(change.to ?? change.path) || '.', change);
	});
	const note = [...logged.values()][0]?.transaction;
	if (note?.changes !== logged.size)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`the log ${note ? 'lacks a part of the' : 'has no'} change with the ID ${id}`,
			{remedy: 'Find the ID with `hfs_config log`, or run: hfs_config restore PATH --at TIME'},
		);
	const requireInPlace = async (changes: readonly RestoreAction[], current: TreeScan): Promise<void> => {
		const changed = [...new Set(changes.map(({path}) => path))].filter(
			path => !isStillInPlace(logged.get(displayPath(path))!, current.get(path)),
		);
		if (changed.length > 0) throw await conflictError(context, changed, id);
	};
	return {note, logged, requireInPlace};
};

/**
 * Copies the entries that a proposal changes, so that its rollback depends on no gap or limit of the history.
 * @param root The mount point.
 * @returns A function that plans the rollback of the committed transaction, and throws as `planUndo`.
 * @throws HekafsError HEKAFS_REFUSED if an entry cannot be copied.
 */
export const prepareRollback = (
	context: CommandContext,
	root: string,
	proposal: Proposal,
	{tree: source}: UnpackDirectory,
): ((id: string) => Promise<Proposal>) => {
	const paths = new Set(proposal.changes.map(({path}) => path));
	const select = (scan: TreeScan, digest: string): DigestedTree =>
		new Map([...scan].flatMap(([path, entry]) => (paths.has(path) ? [[path, {...entry, digest}]] : [])));
	const proposed = select(proposal.current, 'before');
	for (const [path, entry] of proposed)
		try {
			using file = new ResolvedPath(root, pathToBytes(path));
			mkdirSync(fullPath(source, getParentPath(path)), {recursive: true});
			copyEntry(
				root,
				path,
				fullPath(source, path),
				entry,
				entry.kind === 'symlink' ? [] : readXattrsOf(file.full),
			);
			orThrow(
				utimensat(AT_FDCWD, cstring(fullPath(source, path)), entry.mtime, entry.mtime, AT.SYMLINK_NOFOLLOW),
				'utimensat',
			);
		} catch (cause) {
			throw new HekafsError('HEKAFS_REFUSED', `cannot copy ${displayPath(path)} for a rollback`, {
				cause,
				remedy: 'Nothing was changed. Check that TMPDIR (default /var/tmp) has space, and try again.',
			});
		}
	return async id => {
		const scanned = new Set([...paths].flatMap(path => [path, ...listAncestors(path)]));
		const current = await scanTree(root, {signal: context.signal, includes: path => scanned.has(path)});
		const {changes} = planRestore(proposed, select(current, 'after'), true);
		await (await fetchLogged(context, id)).requireInPlace(changes, current);
		return {top: proposal.top, changes, source, proposed, current, times: 'files', conflicts: 'paths'};
	};
};

/**
 * Returns the changes that bring the paths of a transaction back to their state before it. Disposal removes the files.
 * @throws HekafsError HEKAFS_CONFLICT if one of them has changed since; HEKAFS_REFUSED if the log or the history lacks
 *   a part; as `fetchPastFiles`.
 */
export const planUndo = async (
	context: CommandContext,
	report: StatusReport,
	id: string,
): Promise<Proposal & Disposable> => {
	const {note, logged, requireInPlace} = await fetchLogged(context, id);
	const top = listAncestors(toBytePath(Buffer.from(note.top))).find(each => logged.has(displayPath(each)));
	const path = top === undefined ? note.top || '.' : pathToBytes(top).toString();
	const files = await fetchPastFiles(context, {path, at: {timeMs: note.beforeMs}});
	try {
		const {changes: all, past, scan, inexact} = await planPastRestore(files, report, context.signal);
		const changes = all.filter(change => logged.has(displayPath(change.path)));
		await requireInPlace(changes, scan);
		const doubts = inexact.filter(each => each.path === null || logged.has(each.path));
		if (doubts.length > 0)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`the history cannot tell the state before ${id} exactly:\n${formatInexact(doubts).trimEnd()}`,
				{
					remedy: `Nothing was changed. See: hfs_config restore ${quoteWord(join(report.mountpoint, path))} --at ${new Date(note.beforeMs).toISOString()} --inexact --dry-run`,
				},
			);
		// A hard link that has changed since must not be rewritten together with its former file.
		const proposed = new Map(past);
		for (const change of all) if (!logged.has(displayPath(change.path))) proposed.delete(change.path);
		return {
			top: files.path,
			changes,
			source: files.directory,
			proposed,
			current: scan,
			times: 'files',
			conflicts: 'paths',
			[Symbol.dispose]: () => files[Symbol.dispose](),
		};
	} catch (error) {
		files[Symbol.dispose]();
		throw error;
	}
};
