/**
 * Executes the manifest of a committed transaction. Each rename has its source or its target in the transaction's
 * directory, so a node that resumes after another has finished renames nothing.
 */
import {open, unlink} from 'node:fs/promises';
import {orThrow, orNull} from '../../system/backing/files.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {isErrno, Errno} from '../../system/posix/errno.ts';
import {toCString} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {decodeStatx} from '../../system/posix/statx.ts';
import {
	type BytePath,
	getParentPath,
	joinPath,
	assumeBytePath,
	getBaseName,
} from '../../system/util/byte-path.ts';
import {isRetryable} from '../availability.ts';
import {statAt, buildFdPath, readXattrsAt, isGone} from '../mirror/source.ts';
import {REMOVED, TransactionDirectory} from './directory.ts';
import {
	listCommitSteps,
	isAdjustment,
	type TransactionManifest,
	toStagedName,
	isDirectoryState,
	type CommitEntry,
} from './manifest.ts';
import {setEntryAttributes} from './stage.ts';
import {type TransactionNode, requireMissing, lookUpName} from './volume.ts';

const readIno = async (directory: number, name: BytePath): Promise<string | undefined> => {
	const statx = await lookUpName(directory, name);
	return statx === null ? undefined : decodeStatx(statx).ino;
};

/** @returns False if the source is gone. */
const move = async (from: number, name: BytePath, to: number, newName: BytePath): Promise<boolean> => {
	const result = await pooled.renameat2(from, toCString(name), to, toCString(newName), 0);
	return result === 0 || Boolean(await requireMissing(result, from, name));
};

/** rename(2) replaces only a file with a file. */
const needsRemoval = ({before, after}: CommitEntry): boolean =>
	before !== null && (after === null || isDirectoryState(before) || isDirectoryState(after));

const removeEntry = async (
	{path, before}: CommitEntry,
	directory: number,
	removed: number,
): Promise<void> => {
	const [name, newName] = [getBaseName(path), toStagedName(path)];
	// If another node places the new entry meanwhile, the rename fails, because its target has the other type.
	if ((await readIno(directory, name)) === before!.ino) await move(directory, name, removed, newName);
	// rename(2) does nothing if an interrupted attempt has left both names (GLUSTER.md G18).
	const statx = isDirectoryState(before) ? Errno.ENOENT : await statAt(directory, name);
	if (isErrno(statx) && !isGone(statx)) orThrow(statx, 'statx');
	if (isErrno(statx) || decodeStatx(statx).ino !== before!.ino) return;
	await orNull(unlink(buildFdPath(removed, newName)));
	await move(directory, name, removed, newName);
};

/**
 * @param isRecovery A heal can resurrect a completed transaction (GLUSTER.md G19), which must replace no later file.
 * @returns Whether the entry is in place.
 */
const placeEntry = async (
	{path, before, after}: CommitEntry,
	directory: number,
	files: number,
	isRecovery: boolean,
): Promise<boolean> => {
	const name = getBaseName(path);
	const statx = isRecovery ? await statAt(directory, name) : Errno.ENOENT;
	if (isErrno(statx) && !isGone(statx)) orThrow(statx, 'statx');
	const mayReplace = isErrno(statx) || decodeStatx(statx).ino === before?.ino;
	return (
		(mayReplace && (await move(files, toStagedName(path), directory, name))) ||
		(await readIno(directory, name)) === after!.ino
	);
};

const adjustEntry = async ({after}: CommitEntry, directory: number, setsTime: boolean): Promise<void> => {
	if ((await readIno(directory, '')) !== after!.ino) return;
	await using file = await open(procFdPath(directory));
	const xattrs = await readXattrsAt(directory);
	for (const {name} of isErrno(xattrs) ? (orThrow(xattrs, 'getxattr') as never) : xattrs)
		orThrow(await pooled.lremovexattr(buildFdPath(directory, assumeBytePath('.')), name), 'removexattr');
	await setEntryAttributes(file, after!, setsTime);
};

/**
 * Executes the steps that are not done yet, and deletes the removed entries.
 * @returns The paths that could not be placed, because their staged entry is lost or they have changed.
 * @throws HekafsError as `Backing.call`.
 */
export const rollForward = async (
	transaction: TransactionDirectory,
	manifest: TransactionManifest,
	isRecovery: boolean,
	atStep: TransactionNode['ports']['atStep'],
): Promise<readonly BytePath[]> => {
	const {volume, files} = transaction;
	const removed = joinPath(files, REMOVED);
	if (isRecovery && (await volume.inDirectory(files, async fd => lookUpName(fd, REMOVED))) === null)
		return [];
	const steps = Map.groupBy(listCommitSteps(manifest), isAdjustment);
	const renames = steps.get(false) ?? [];
	const locate = ({path}: CommitEntry): BytePath => getParentPath(path);
	const removals = renames.filter(needsRemoval);
	await volume.forEach(removed, removals, locate, removeEntry);
	await atStep?.('commit:removed');
	const unplaced = new Set(renames.filter(({after}) => after !== null));
	const place = async (entries: readonly CommitEntry[]): Promise<boolean> =>
		volume.forEach(
			files,
			entries,
			locate,
			async (entry, ...fds) => (await placeEntry(entry, ...fds, isRecovery)) && unplaced.delete(entry),
		);
	await place([...unplaced].slice(0, 1));
	await atStep?.('commit:placed-one');
	await place([...unplaced]);
	await atStep?.('commit:placed');
	await volume.forEach(
		removed,
		steps.get(true) ?? [],
		({path}) => path,
		async (entry, fd) => adjustEntry(entry, fd, manifest.times === 'all'),
	);
	// Otherwise a process could still create files in a removed working directory.
	const cleanup = removals.length > 0 ? transaction.removeTree(removed) : transaction.removeEmpty(removed);
	await cleanup.catch((error: unknown) => {
		// An entry that cannot be deleted must not block the readers.
		if (isRetryable(error)) throw error;
	});
	return [...unplaced].map(({path}) => path);
};
