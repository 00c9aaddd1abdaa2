/** Finds out why a script cannot be started. execve(2) would report only "No such file or directory", for the script. */
import {constants} from 'node:fs';
import {access} from 'node:fs/promises';
import {resolve} from 'node:path';
import {describeErrorInline} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';

/** The marks of UTF-8, and of UTF-16, whose bytes are invalid in UTF-8. */
const BYTE_ORDER_MARK = /^(?:\uFEFF|\uFFFD\uFFFD\0?#)/;

/**
 * Checks the first line of an executable.
 * @param header From `readHeader`.
 * @returns The problem; undefined if there is none, or the file is a binary.
 */
export const checkFirstLine = async (header: string): Promise<string | undefined> => {
	if (BYTE_ORDER_MARK.test(header))
		return 'it begins with a byte order mark (BOM); save it as UTF-8 without one';
	if (/^[^\0\n]*\r\n/.test(header)) return 'it has Windows line ends (CRLF); save it with LF';
	const interpreter = /^#![ \t]*([^ \t\n\0]+)/.exec(header)?.[1];
	if (interpreter === undefined) return undefined;
	try {
		// Plugins run in the root directory.
		await access(resolve('/', interpreter), constants.X_OK);
		return undefined;
	} catch (error) {
		const cause = hasErrorCode(error, 'ENOENT')
			? 'is not installed'
			: `cannot be run: ${describeErrorInline(error)}`;
		return escapeControls(`its interpreter ${interpreter} ${cause}`);
	}
};
