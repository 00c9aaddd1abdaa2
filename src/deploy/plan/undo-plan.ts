/** Plans the reversal of one transaction, which leaves all other paths alone. */
import {mkdirSync} from 'node:fs';
import {join} from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import {parseNodeUuid} from '../../membership/ids.ts';
import {copyEntry, readXattrsOf} from '../../store/backup/copy-entry.ts';
import {planRestore, type DigestedTree, type RestoreAction} from '../../store/backup/restore-plan.ts';
import {type ScannedFile, scanTree, fullPath, type TreeScan} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {compileExclusions} from '../../store/transaction/exclusions.ts';
import {isUnmanaged} from '../../store/transaction/manifest.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {orThrow} from '../../system/backing/files.ts';
import {utimensat} from '../../system/posix/attributes.ts';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {getSystemCode, hasErrorCode} from '../../system/posix/errno.ts';
import {AT_FDCWD, cstring, AT} from '../../system/posix/libc.ts';
import {S_IFMT, S_IFDIR} from '../../system/posix/statx.ts';
import {
	type BytePath,
	pathToBytes,
	isWithin,
	listAncestors,
	toBytePath,
	getParentPath,
} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {isWider} from './exposure.ts';
import {type LoggedChange, type PlanHost} from './host.ts';
import {formatInexact, fetchPastFiles} from './past-files.ts';
import {planPastRestore} from './past-plan.ts';
import {type Proposal, readEntryContent} from './proposal.ts';

/** The history gives each change of a transaction up to two events, which are 1/1024 ms apart. */
const CHANGE_MAX_MS = 2 / 1024;

/** Inode numbers are not compared, because undoing a later change brings the same file back under a new one. */
const isStillInPlace = ({operation, after}: LoggedChange, current: ScannedFile | undefined): boolean => {
	if (operation === 'unlink' || operation === 'rmdir') return current === undefined;
	const {mode, uid, gid, size, mtimeSec, mtimeNsec} = after!;
	if (current?.mode !== (mode & 0o7777) || current.uid !== uid || current.gid !== gid) return false;
	return current.kind === 'directory'
		? (mode & S_IFMT) === S_IFDIR
		: current.size === size && Number(current.mtime.sec) === mtimeSec && current.mtime.nsec === mtimeNsec;
};

/** A directory that stands for the root, and some of its entries. */
interface ScannedTree {
	readonly root: string;
	readonly entries: TreeScan;
}

/** Whether two trees have the same type, owner, mode and content at a path, or both lack it. Times do not count. */
const isSameIn = (path: BytePath, trees: readonly [ScannedTree, ScannedTree]): boolean => {
	const [a, b] = trees.map(({entries}) => entries.get(path));
	if (a === undefined || b === undefined) return a === b;
	if (a.kind !== b.kind || a.mode !== b.mode || a.uid !== b.uid || a.gid !== b.gid) return false;
	if (a.kind === 'directory') return true;
	const read = ({root}: ScannedTree): Buffer => readEntryContent(root, path, a);
	try {
		return a.size === b.size && read(trees[0]).equals(read(trees[1]));
	} catch (error) {
		// Another writer has just removed or replaced the file.
		if (getSystemCode(error) !== undefined) return false;
		throw error;
	}
};

/** Returns a test for the entries that are no part of a deployment, which its reversal neither removes nor counts as conflicts. */
const compileIsForeign = async (
	{top, exclude}: Pick<Proposal, 'top' | 'exclude'>,
	current: TreeScan,
): Promise<(path: BytePath) => boolean> => {
	const isExcluded = await compileExclusions(top, exclude);
	return path =>
		!isWithin(path, top) ||
		isExcluded(path, current.get(path)!.kind === 'directory') ||
		[path, ...listAncestors(path)].some(each => !isWithin(top, each) && isUnmanaged(each));
};

/** Whether an entry has been created or written since an earlier scan. */
const isWrittenSince = (before: ScannedFile | undefined, now: ScannedFile): boolean =>
	before?.kind !== now.kind || (now.kind !== 'directory' && !isDeepStrictEqual(before.mtime, now.mtime));

/**
 * Omits from a reversal the conflicting paths, the directories that would not be empty, and the entries that would have
 * no directory. No entry ends up in a directory that is more open than the one that has protected it.
 * @param current Includes the entries of the directories to remove, and of those that the reversal opens.
 * @param past The state before the transaction, also of the paths that it has not changed.
 * @param isForeign Selects the entries that keep their directories without being a conflict.
 */
const omitConflicts = (
	all: readonly RestoreAction[],
	{current, past}: {readonly current: TreeScan; readonly past: TreeScan},
	isConflict: (path: BytePath) => boolean,
	isForeign: (path: BytePath) => boolean,
): Required<Pick<Proposal, 'changes' | 'left' | 'exposing'>> => {
	const paths = new Set(all.map(({path}) => path));
	const isLater = (path: BytePath): boolean =>
		!paths.has(path) && isWrittenSince(past.get(path), current.get(path)!) && !isForeign(path);
	const conflicts = [...paths].filter(isConflict);
	const exposing = new Set(
		[...conflicts, ...[...current.keys()].filter(isLater)]
			.flatMap(listAncestors)
			.filter(directory => paths.has(directory) && isWider(past.get(directory), current.get(directory))),
	);
	const left = new Set([...conflicts, ...exposing]);
	const removed = new Set(
		all.flatMap(({what, path}) => (what === 'remove' && !left.has(path) ? [path] : [])),
	);
	const kept = new Set<BytePath>();
	for (const path of [...current.keys()].filter(each => !removed.has(each)))
		for (const directory of listAncestors(path).filter(each => removed.has(each)))
			(isForeign(path) && !past.has(directory) ? kept : left).add(directory);
	const directories = new Set([...current].flatMap(([path, {kind}]) => (kind === 'directory' ? [path] : [])));
	const isExposing = (directory: BytePath): boolean =>
		(left.has(directory) || !paths.has(directory)) && isWider(current.get(directory), past.get(directory));
	// A plan creates a directory before its entries.
	for (const {path, kind} of all.filter(({what}) => what !== 'remove')) {
		const opened = listAncestors(path).filter(isExposing);
		for (const directory of opened) exposing.add(directory);
		if (!directories.has(getParentPath(path)) || opened.length > 0) left.add(path);
		else if (kind === 'directory' && !left.has(path)) directories.add(path);
	}
	return {
		changes: all.filter(({path}) => !left.has(path) && !kept.has(path)),
		left: [...new Set([...left, ...exposing])].sort(),
		exposing: [...exposing],
	};
};

/** A hard link that a reversal omits must not be rewritten together with its former file. */
const omitPaths = (tree: TreeScan, paths: readonly BytePath[]): TreeScan => {
	const omitted = new Set(paths);
	return new Map([...tree].filter(([path]) => !omitted.has(path)));
};

/** Returns a transaction's note, and its changes by their displayed path. */
const fetchLogged = async (host: PlanHost, id: string) => {
	const logged = new Map(
		(await host.readTransaction(id)).map(change => [String(change.to ?? change.path) || '.', change]),
	);
	const note = [...logged.values()][0]?.transaction;
	if (note?.changes !== logged.size)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`the log ${note ? 'lacks a part of the' : 'has no'} change with the ID ${id}`,
			{remedy: 'Find the ID with `hfs_config log`, or run: hfs_config restore PATH --at TIME'},
		);
	return {note, logged};
};

/**
 * Lists the paths that differ from what a transaction has left. If only an mtime differs, the history decides.
 * @param top The path for the history, which contains all paths.
 */
const listChangedSince = async (
	host: PlanHost,
	{note, logged}: Awaited<ReturnType<typeof fetchLogged>>,
	top: string,
	paths: readonly BytePath[],
	current: ScannedTree,
): Promise<readonly BytePath[]> => {
	const isAsLogged = (path: BytePath, {entries}: ScannedTree): boolean =>
		isStillInPlace(logged.get(displayPath(path))!, entries.get(path));
	const changed = paths.filter(path => !isAsLogged(path, current));
	const mayBeEqual = (path: BytePath): boolean =>
		current.entries.has(path) &&
		current.entries.get(path)!.size === logged.get(displayPath(path))!.after?.size;
	if (!changed.some(mayBeEqual)) return changed;
	const {node, time} = [...logged.values()][0]!;
	try {
		// The log has the time of one node's clock, which only hekafsd can relate to the history.
		using before = await fetchPastFiles(host, {
			path: top,
			at: {timeMs: Date.parse(time), node: parseNodeUuid(node)!},
			omitsUnchanged: true,
		});
		const timeMs = Math.ceil(before.timeMs + note.changes * CHANGE_MAX_MS) + 1;
		using after = await fetchPastFiles(host, {path: top, at: {timeMs}});
		const committed = {
			root: after.directory,
			entries: await scanTree(after.directory, {signal: host.signal}),
		};
		return changed.filter(path => !isAsLogged(path, committed) || !isSameIn(path, [committed, current]));
	} catch (error) {
		if (getErrorCode(error) === 'HEKAFS_REFUSED') return changed;
		throw error;
	}
};

/**
 * Copies the entries that a proposal changes, so that its rollback depends on no gap or limit of the history.
 * @param root The mount point.
 * @returns A function that plans the rollback, given the paths that the commit has skipped. It throws as `scanTree`.
 * @throws HekafsError HEKAFS_REFUSED if an entry cannot be copied, unless it is unreadable and the proposal skips conflicts.
 */
export const prepareRollback = async (
	root: string,
	proposal: Proposal,
	{tree: source}: UnpackDirectory,
	signal: AbortSignal,
): Promise<(skipped: readonly BytePath[]) => Promise<Proposal>> => {
	const isSpecial = (path: BytePath): boolean => proposal.current.get(path)?.kind === 'other';
	const changed = proposal.changes.map(({path}) => path);
	const [paths, lost] = [new Set(changed.filter(path => !isSpecial(path))), changed.filter(isSpecial)];
	const select = (scan: TreeScan, digest: string): DigestedTree =>
		new Map([...scan].flatMap(([path, entry]) => (paths.has(path) ? [[path, {...entry, digest}]] : [])));
	const unreadable: BytePath[] = [];
	for (const [path, entry] of select(proposal.current, ''))
		try {
			using file = new ResolvedPath(root, pathToBytes(path));
			mkdirSync(fullPath(source, getParentPath(path)), {recursive: true});
			await copyEntry(
				root,
				path,
				fullPath(source, path),
				entry,
				entry.kind === 'symlink' ? [] : readXattrsOf(file.full),
				signal,
			);
			orThrow(
				utimensat(AT_FDCWD, cstring(fullPath(source, path)), entry.mtime, entry.mtime, AT.SYMLINK_NOFOLLOW),
				'utimensat',
			);
		} catch (cause) {
			signal.throwIfAborted();
			// A damaged file, or one that is being replaced, must not prevent a restore.
			if (proposal.conflicts === 'skip' && hasErrorCode(cause, 'EIO', 'ESTALE', 'ENOENT')) {
				unreadable.push(path);
				continue;
			}
			throw new HekafsError('HEKAFS_REFUSED', `cannot copy ${displayPath(path)} for a rollback`, {
				cause,
				remedy: 'Nothing was changed. Check that TMPDIR (default /var/tmp) has space, or add --no-rollback.',
			});
		}
	return async skipped => {
		for (const path of skipped) paths.delete(path);
		const proposed = select(proposal.current, 'before');
		const scanned = new Set([...paths].flatMap(path => [path, ...listAncestors(path)]));
		const isNew = (directory: BytePath): boolean =>
			paths.has(directory) && proposed.get(directory)?.kind !== 'directory';
		const isOpened = (directory: BytePath): boolean =>
			isWider(proposed.get(directory), proposal.proposed.get(directory));
		const includes = (path: BytePath): boolean =>
			scanned.has(path) || isNew(getParentPath(path)) || listAncestors(path).some(isOpened);
		const current = await scanTree(root, {signal, includes});
		const known = [
			{root: proposal.source, entries: await scanTree(proposal.source, {signal, includes})},
			{root: source, entries: proposed},
		];
		const {changes, left, exposing} = omitConflicts(
			planRestore(proposed, select(current, 'after'), true).changes,
			{current, past: proposal.current},
			path =>
				unreadable.includes(path) || !known.some(tree => isSameIn(path, [tree, {root, entries: current}])),
			await compileIsForeign(proposal, current),
		);
		return {
			top: proposal.top,
			exclude: proposal.exclude,
			changes,
			left,
			lost,
			exposing,
			unreadable,
			source,
			proposed: omitPaths(proposed, left),
			current,
			times: 'files',
			conflicts: 'skip',
		};
	};
};

/**
 * Returns the changes that bring the paths of a transaction back to their state before it. Disposal removes the files.
 * @param force Whether to discard later changes of these paths, and new entries of the directories to remove.
 * @returns `author` is that of the transaction.
 * @throws HekafsError HEKAFS_CONFLICT if all changes conflict with later ones; HEKAFS_REFUSED if the log or the history
 *   lacks a part; as `planPastRestore`.
 */
export const planUndo = async (
	host: PlanHost,
	id: string,
	force: boolean,
): Promise<Proposal & Disposable & {readonly author: string}> => {
	const {note, logged} = await fetchLogged(host, id);
	const top = listAncestors(toBytePath(Buffer.from(note.top))).find(each => logged.has(displayPath(each)));
	const path = top === undefined ? note.top || '.' : pathToBytes(top).toString();
	const plan = await planPastRestore(host, {path, at: {timeMs: note.beforeMs}});
	const {files, changes: all, past, scan, pastScan, inexact} = plan;
	try {
		const own = all.filter(change => logged.has(displayPath(change.path)));
		const paths = new Set(own.map(change => change.path));
		const parents = new Set([...paths].flatMap(listAncestors));
		const isForeign = await compileIsForeign({...note, top: toBytePath(Buffer.from(note.top))}, scan);
		const isNeeded = ({what, path}: RestoreAction): boolean =>
			paths.has(path) ||
			(parents.has(path) && (what === 'make' || isWider(scan.get(path), past.get(path)))) ||
			(what === 'remove' &&
				!isForeign(path) &&
				listAncestors(path).some(each => paths.has(each) && past.get(each)?.kind !== 'directory'));
		const current = {root: host.report.mountpoint, entries: scan};
		const changed = new Set(
			force ? [] : await listChangedSince(host, {note, logged}, path, [...paths], current),
		);
		const {changes, left, exposing} = omitConflicts(
			force ? all.filter(isNeeded) : own,
			{current: scan, past: new Map([...pastScan, ...past])},
			each => changed.has(each),
			isForeign,
		);
		if (changes.length === 0 && exposing.length > 0)
			throw new HekafsError(
				'HEKAFS_CONFLICT',
				`reverting ${id} would show files in ${exposing.map(displayPath).join(', ')} to more users`,
				{
					remedy: `Nothing was changed. Set the former owner and mode by hand, and try again. See: hfs_config log ${quoteWord(displayPath(exposing[0]!))}`,
				},
			);
		if (changes.length === 0 && left.length > 0)
			throw await host.explainConflict(
				left,
				id,
				force ? undefined : 'To discard these changes, add --force.',
			);
		const lost = files.inexact.flatMap(each =>
			each.cause === 'special' && logged.has(displayPath(each.path)) ? [each.path] : [],
		);
		const lostNames = new Set(lost.map(displayPath));
		const doubts = inexact.filter(
			each => each.path === null || (logged.has(each.path) && !lostNames.has(each.path)),
		);
		if (doubts.length > 0)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`the history cannot tell the state before ${id} exactly:\n${formatInexact(doubts).trimEnd()}`,
				{
					remedy: `Nothing was changed. See: hfs_config restore ${quoteWord(join(host.report.mountpoint, path))} --at ${new Date(note.beforeMs).toISOString()} --inexact --dry-run`,
				},
			);
		const made = new Set(changes.map(change => change.path));
		const proposed = omitPaths(
			past,
			all.flatMap(change => (made.has(change.path) ? [] : [change.path])),
		);
		return {
			top: files.path,
			author: note.author,
			// The patterns are relative to the transaction's path.
			exclude: top === undefined ? note.exclude : undefined,
			changes,
			left,
			lost,
			exposing,
			privateVersions: new Set(files.private),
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
