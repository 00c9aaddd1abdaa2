/** Atomically replaces small files on the local disk. */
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
import {open, rename, rm, writeFile} from 'node:fs/promises';
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {hasErrorCode} from '../posix/errno.ts';

/** Whether an error means that the disk is full or the quota is exceeded. */
export const isNoSpace = (error: unknown): boolean => hasErrorCode(error, 'ENOSPC', 'EDQUOT');

/** Creates the HEKAFS_NO_SPACE error for a file. */
export const noSpaceError = (file: string, cause: unknown): HekafsError =>
	new HekafsError('HEKAFS_NO_SPACE', `no space to write ${file}`, {
		cause,
		remedy:
			'Free space or inodes on that disk (see df -h and df -i), or raise its quota. Nothing was changed.',
	});

/** Calls `use` with a descriptor of a file or directory, and closes it. A new file gets mode 0600. */
export const withFile = <T>(file: string | Buffer, flags: string | number, use: (fd: number) => T): T => {
	const fd = openSync(file, flags, 0o600);
	try {
		return use(fd);
	} finally {
		closeSync(fd);
	}
};

/**
 * Replaces a file atomically and durably: writes a temporary file, syncs it, renames it, and syncs the directory.
 * @throws HekafsError HEKAFS_NO_SPACE, or the system error. The old file is then intact.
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

/** Like `replaceFile`, without blocking the thread. Calls for the same file must not overlap. */
export const replaceFileAsync = async (file: string, data: string | Uint8Array): Promise<void> => {
	// Not the name that `replaceFile` uses, which may run at shutdown while this call waits for the disk.
	const temporary = `${file}.next`;
	try {
		await writeFile(temporary, data, {mode: 0o600, flush: true});
	} catch (error) {
		await rm(temporary, {force: true});
		throw isNoSpace(error) ? noSpaceError(file, error) : error;
	}
	await rename(temporary, file);
	const directory = await open(path.dirname(file), 'r');
	await directory.sync().finally(async () => directory.close());
};

/**
 * Overwrites a file in place, which needs no space up to the end of its last block, and is not crash-safe. Shorter text
 * is padded with spaces, so use this only for JSON.
 * @throws The system error.
 */
export const overwriteFile = (file: string, text: string): void =>
	withFile(file, 'r+', fd => {
		const {length} = readFileSync(fd);
		writeSync(fd, text.padEnd(length), 0);
		fsyncSync(fd);
	});

/**
 * Like `replaceFile`, but on a full disk falls back to `overwriteFile`.
 * @throws The errors of `replaceFile`; HEKAFS_NO_SPACE only if overwriting fails too, as when there is no old file.
 */
export const replaceOrOverwriteFile = (file: string, text: string): void => {
	try {
		replaceFile(file, text);
	} catch (error) {
		if (!(error instanceof HekafsError)) throw error;
		try {
			overwriteFile(file, text);
		} catch {
			throw error;
		}
	}
};
