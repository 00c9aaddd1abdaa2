/** Checks the result of a template, and replaces its destination. */
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {basename, dirname, join} from 'node:path';
import {HekafsError} from '../../system/errors.ts';
import {run} from '../../system/subprocess/command.ts';
import {isNoSpace, noSpaceError, withFile} from '../../system/util/replace-file.ts';
import {type RenderedTemplate} from './render.ts';

const CHECK_TIMEOUT_MS = 60_000;

export interface DestinationOptions {
	/** A shell command, which gets the path of the result as `$1`. */
	readonly check?: string | undefined;
	readonly mode?: number | undefined;
	readonly owner?: {readonly uid: number; readonly gid: number} | undefined;
	readonly signal?: AbortSignal | undefined;
}

/** Writes a private file, which is removed on disposal. Its name is hidden, so that no service includes it. */
const stage = (directory: string, name: string, text: string): Disposable & {readonly file: string} => {
	const file = join(directory, `.hekafs-${randomBytes(6).toString('hex')}.${name.slice(-60)}`);
	const remove = (): void => fs.rmSync(file, {force: true});
	try {
		fs.writeFileSync(file, text, {flag: 'wx', mode: 0o600});
	} catch (error) {
		remove();
		throw isNoSpace(error) ? noSpaceError(join(directory, name), error) : error;
	}
	return {file, [Symbol.dispose]: remove};
};

const runCheck = async (file: string, {check, signal}: DestinationOptions): Promise<void> => {
	if (check === undefined) return;
	const args = ['-c', `exec 2>&1\n${check}`, 'sh', file];
	const {exitCode, stdout} = await run('/bin/sh', args, {timeoutMs: CHECK_TIMEOUT_MS, signal});
	if (exitCode !== 0)
		throw new HekafsError(
			'HEKAFS_REJECTED',
			`the check exited with ${exitCode}: ${stdout.trim() || 'no output'}`,
		);
};

/** Checks a result that has no destination. Throws as `replaceDestination`. */
export const checkResult = async (text: string, options: DestinationOptions): Promise<void> => {
	if (options.check === undefined) return;
	using staged = stage(tmpdir(), 'result', text);
	await runCheck(staged.file, options);
};

/**
 * Replaces a file atomically and durably. By default it keeps its owner, and its mode unless the result is private.
 * @returns Whether its content, mode or owner has changed.
 * @throws HekafsError HEKAFS_REJECTED if the check fails, HEKAFS_USAGE or HEKAFS_NO_SPACE; system errors. The file is
 *   then unchanged.
 */
export const replaceDestination = async (
	file: string,
	{text, isPrivate}: Pick<RenderedTemplate, 'text' | 'isPrivate'>,
	options: DestinationOptions,
): Promise<boolean> => {
	const before = fs.lstatSync(file, {throwIfNoEntry: false});
	if (before?.isFile() === false)
		throw new HekafsError('HEKAFS_USAGE', `${file} is not a regular file`, {
			remedy: 'Name the file itself, and not a directory or a link.',
		});
	const mode = options.mode ?? (before?.mode ?? 0o644) & (isPrivate ? 0o700 : 0o777);
	const owner = options.owner ?? before;
	const hasAccess = ({mode: bits, uid, gid}: fs.Stats): boolean =>
		(bits & 0o7777) === mode && uid === owner?.uid && gid === owner.gid;
	if (before !== undefined && hasAccess(before) && fs.readFileSync(file).equals(Buffer.from(text)))
		return false;
	using staged = stage(dirname(file), basename(file), text);
	withFile(staged.file, fs.constants.O_NOFOLLOW, fd => {
		if (owner !== undefined) fs.fchownSync(fd, owner.uid, owner.gid);
		fs.fchmodSync(fd, mode);
		fs.fsyncSync(fd);
	});
	await runCheck(staged.file, options);
	fs.renameSync(staged.file, file);
	withFile(dirname(file), 'r', fs.fsyncSync);
	return true;
};
