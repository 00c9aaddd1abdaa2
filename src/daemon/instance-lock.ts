/** Admits one hekafsd per run directory and per state directory, by a flock that ends with the process. */
import {constants, ftruncateSync, mkdirSync, openSync, readFileSync, writeSync} from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {ERRNO} from '../posix/errno.ts';
import {flock, LOCK} from '../posix/locks.ts';
import {isNoSpace, noSpaceError} from '../util/replace-file.ts';

const unusable = (file: string, error: unknown): HekafsError =>
	isNoSpace(error)
		? noSpaceError(file, error)
		: new HekafsError('HEKAFS_STATE_UNREADABLE', `can't write ${file}`, {
				cause: error,
				remedy: 'Name directories that root can write with --run and --state.',
			});

/** It only helps to name the process that holds the lock: hekafsd starts on a full disk, too, since the other servers may have room. */
const writeNumber = (fd: number): void => {
	try {
		// Not emptied first, or there might be no room again.
		ftruncateSync(fd, writeSync(fd, `${process.pid}\n`, 0));
	} catch (error) {
		if (!isNoSpace(error)) throw error;
	}
};

/** Descriptors by file: a daemon that starts anew in the same process already has its locks. */
const held = new Map<string, number>();

/** The files that are locked, and the descriptors that hold the locks. */
export type InstanceLocks = ReadonlyArray<readonly [file: string, fd: number]>;

export const instanceLocks = (): InstanceLocks => [...held];

/** Takes over a lock of the hekafsd before. @param fd of the same open file */
export const inheritInstanceLock = (file: string, fd: number): void => {
	held.set(file, fd);
	writeNumber(fd);
};

/**
 * Takes the lock of a directory, or refuses.
 * @param flag by which the directory was given
 * @returns the descriptor that holds it; closed by the end of the process
 * @throws HekafsError HEKAFS_ALREADY_RUNNING naming the process that holds it · HEKAFS_NO_SPACE · HEKAFS_STATE_UNREADABLE
 */
export const takeInstanceLock = (flag: '--run' | '--state', directory: string): number => {
	const file = path.join(directory, 'hekafsd.pid');
	const ours = held.get(file);
	if (ours !== undefined) return ours;
	try {
		mkdirSync(directory, {recursive: true, mode: 0o700});
		const fd = openSync(file, constants.O_RDWR | constants.O_CREAT, 0o644);
		if (flock(fd, LOCK.EX | LOCK.NB) === -ERRNO.EAGAIN) {
			const holder = readFileSync(file, 'latin1').trim();
			throw new HekafsError(
				'HEKAFS_ALREADY_RUNNING',
				`hekafsd runs already with ${flag} ${directory} (process ${holder})`,
				{
					remedy:
						'See it with: hfs_config --run DIR status. A second one needs paths and ports of its own (--run --state --mountpoint --listen --brick-port).',
				},
			);
		}
		writeNumber(fd);
		held.set(file, fd);
		return fd;
	} catch (error) {
		throw error instanceof HekafsError ? error : unusable(file, error);
	}
};
