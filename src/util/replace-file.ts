/** Replaces small files on this machine's own disk. */
import {
	closeSync,
	fsyncSync,
	openSync,
	readFileSync,
	renameSync,
	rmSync,
	writeFileSync,
	writeSync,
} from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../errors.ts';

/** Whether the disk is full, or the quota used up. */
export const isNoSpace = (error: unknown): boolean =>
	error instanceof Error && 'code' in error && (error.code === 'ENOSPC' || error.code === 'EDQUOT');

export const noSpaceError = (file: string, cause: unknown): HekafsError =>
	new HekafsError('HEKAFS_NO_SPACE', `no space to write ${file}`, {
		cause,
		remedy: 'Free space on that disk (df -h); nothing was changed.',
	});

const withFile = (file: string, flags: string, use: (fd: number) => void): void => {
	const fd = openSync(file, flags, 0o600);
	try {
		use(fd);
	} finally {
		closeSync(fd);
	}
};

/**
 * Replaces the file so that a crash at any moment leaves the old or the new one: temporary file, fsync, rename, fsync of the directory.
 * @throws HEKAFS_NO_SPACE, or the system's error; the old file is still there then
 */
export const replaceFile = (file: string, text: string): void => {
	const temporary = `${file}.new`;
	try {
		withFile(temporary, 'w', fd => {
			writeFileSync(fd, text);
			fsyncSync(fd);
		});
	} catch (error) {
		rmSync(temporary, {force: true});
		throw isNoSpace(error) ? noSpaceError(file, error) : error;
	}
	renameSync(temporary, file);
	withFile(path.dirname(file), 'r', fsyncSync);
};

/**
 * As `replaceFile`. On a full disk it writes over the old content, which takes no room; a crash at that very moment may leave neither. For
 * JSON: a shorter text is filled up with spaces.
 * @throws as `replaceFile`, HEKAFS_NO_SPACE only when there is no old file
 */
export const replaceFileOnAnyDisk = (file: string, text: string): void => {
	try {
		replaceFile(file, text);
	} catch (error) {
		if (!(error instanceof HekafsError)) throw error;
		try {
			withFile(file, 'r+', fd => {
				const {length} = readFileSync(fd);
				writeSync(fd, text.padEnd(length), 0);
				fsyncSync(fd);
			});
		} catch {
			throw error;
		}
	}
};
