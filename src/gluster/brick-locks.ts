/** Finds the hosts that hold internal locks on the local brick. Only a statedump shows them (GLUSTER.md G48). */
import {mkdir, readdir, readFile, rm, writeFile} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {Errno} from '../system/posix/errno.ts';
import {AT_FDCWD, cstring} from '../system/posix/libc.ts';
import * as pooled from '../system/posix/pooled.ts';
import {pollUntil} from '../system/util/wait.ts';
import {sendSignal, type VerifiedProcess} from './process.ts';

const DUMP_WAIT = {intervalMs: 20, timeoutMs: 3000};
/** The files of `withClusterLock` and `withNameLock`. A lock on any other file belongs to a user, or blocks no request. */
const CLUSTER_LOCK = /^path=\/\.hekafs\/(?:names|renames|xattrs)$/m;
/** The end of a granted lock's line, with the client's host name and the time in UTC (`pl_dump_lock`). */
const GRANTED = /-HOST:(\S+)-PC_NAME:.*, granted at (\S+) (\d\d:\d\d:\d\d)/;

/**
 * Extracts the hosts that hold the lock of an AFR transaction, or one of the overlay's cluster-wide locks.
 * @param grantedByMs Locks that were granted later are ignored. In ms since the epoch; a statedump has whole seconds.
 */
export const parseLockHolders = (statedump: string, grantedByMs: number): readonly string[] =>
	statedump.split('\n[').flatMap(section =>
		section.split('\n').flatMap(line => {
			const [, host, date, time] = GRANTED.exec(line) ?? [];
			if (host === undefined || (line.startsWith('posixlk.') && !CLUSTER_LOCK.test(section))) return [];
			return Date.parse(`${date!}T${time!}Z`) <= grantedByMs ? [host] : [];
		}),
	);

/** linux/fs.h */
const RENAME_NOREPLACE = 1;

/**
 * Renames the admin's options for all statedumps until disposal, because GlusterFS prefers them to those for one process
 * (`gf_proc_dump_options_init`). The disposal also restores a file that a crash has left under the other name.
 */
const hideGlobalOptions = async (directory: string): Promise<AsyncDisposable> => {
	const [file, hidden] = [
		join(directory, 'glusterdump.options'),
		join(directory, 'glusterdump.options.hekafs'),
	];
	const move = async (from: string, to: string, flags: number): Promise<0 | Errno> =>
		pooled.renameat2(AT_FDCWD, cstring(from), AT_FDCWD, cstring(to), flags);
	await move(file, hidden, 0);
	return {
		async [Symbol.asyncDispose]() {
			// The admin has written new options meanwhile.
			if ((await move(hidden, file, RENAME_NOREPLACE)) === Errno.EEXIST) await rm(hidden, {force: true});
		},
	};
};

/**
 * Has the brick dump its inodes, and returns the result of `parseLockHolders`. Calls must not overlap.
 * @throws HekafsError HEKAFS_TIMEOUT, or the system error.
 */
export const listLockHolders = async (
	brick: VerifiedProcess,
	runDirectory: string,
	grantedByMs: number,
	optionsFile = `/run/gluster/glusterdump.${brick.pid}.options`,
): Promise<readonly string[]> => {
	const directory = join(runDirectory, 'statedump');
	try {
		await mkdir(directory, {recursive: true, mode: 0o700});
		// The user `gluster` can place a symbolic link in that directory.
		await rm(optionsFile, {force: true});
		await writeFile(optionsFile, `path=${directory}\ninode=yes\ninodectx=yes\n`, {flag: 'wx', mode: 0o600});
		await using _hidden = await hideGlobalOptions(dirname(optionsFile));
		sendSignal(brick, 'SIGUSR1');
		// The file gets this name when it is complete.
		const name = await pollUntil(
			async () => (await readdir(directory)).find(each => each.includes('.dump.')),
			DUMP_WAIT,
		);
		if (name === undefined) throw new HekafsError('HEKAFS_TIMEOUT', 'the brick has not listed its locks');
		return parseLockHolders(await readFile(join(directory, name), 'latin1'), grantedByMs);
	} finally {
		for (const path of [optionsFile, directory]) await rm(path, {recursive: true, force: true});
	}
};
