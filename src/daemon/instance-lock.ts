/** Allows only one hekafsd per run directory and per state directory, using a flock that ends with the process. */
import {constants, ftruncateSync, mkdirSync, openSync, readFileSync, writeSync} from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {Errno} from '../system/posix/errno.ts';
import {flock, LOCK} from '../system/posix/locks.ts';
import {isNoSpace, noSpaceError} from '../system/util/replace-file.ts';

const toWriteError = (file: string, error: unknown): HekafsError =>
	isNoSpace(error)
		? noSpaceError(file, error)
		: new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot write ${file}`, {
				cause: error,
				remedy: 'Set --run and --state to directories that root can write to.',
			});

/**
 * The PID is only informational, so a full disk is ignored: hekafsd must still start, since the other servers may have
 * space.
 */
const writePid = (fd: number): void => {
	try {
		// Overwrite before truncating: on a full disk, a freed block might not be available again.
		ftruncateSync(fd, writeSync(fd, `${process.pid}\n`, 0));
	} catch (error) {
		if (!isNoSpace(error)) throw error;
	}
};

/** Lock descriptors by file. A daemon that restarts within the same process already holds its locks. */
const held = new Map<string, number>();

/** The files that are locked, and the descriptors that hold the locks. */
export type InstanceLocks = ReadonlyArray<readonly [file: string, fd: number]>;

/** Lists the locks that this process holds, for a handover. */
export const listInstanceLocks = (): InstanceLocks => [...held];

/**
 * Takes over a lock from the previous hekafsd.
 * @param fd A descriptor for the open file that holds the lock.
 */
export const inheritInstanceLock = (file: string, fd: number): void => {
	held.set(file, fd);
	writePid(fd);
};

/**
 * Creates and locks a directory. Idempotent within a process.
 * @param flag The option that named the directory, for the error message.
 * @returns The descriptor that holds the lock until the process exits.
 * @throws HekafsError HEKAFS_ALREADY_RUNNING, which names the holder; HEKAFS_NO_SPACE; HEKAFS_STATE_UNREADABLE.
 */
export const takeInstanceLock = (flag: '--run' | '--state', directory: string): number => {
	const file = path.join(directory, 'hekafsd.pid');
	const existing = held.get(file);
	if (existing !== undefined) return existing;
	try {
		mkdirSync(directory, {recursive: true, mode: 0o700});
		const fd = openSync(file, constants.O_RDWR | constants.O_CREAT, 0o644);
		if (flock(fd, LOCK.EX | LOCK.NB) === Errno.EAGAIN) {
			const holder = readFileSync(file, 'latin1').trim();
			throw new HekafsError(
				'HEKAFS_ALREADY_RUNNING',
				`hekafsd is already running with ${flag} ${directory} (process ${holder})`,
				{
					remedy:
						'Check it with: hfs_config --run DIR status. A second instance needs its own paths and ports (--run --state --mountpoint --listen --brick-port).',
				},
			);
		}
		writePid(fd);
		held.set(file, fd);
		return fd;
	} catch (error) {
		throw error instanceof HekafsError ? error : toWriteError(file, error);
	}
};
