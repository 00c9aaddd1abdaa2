/** Reads this node's UUID from glusterd's state file, which works while glusterd is down. */
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';

const UUID_LINE = /^UUID=([0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12})\s*$/m;

/** Extracts the UUID from the text of glusterd.info, in lower case. Returns undefined if there is none. */
export const parseGlusterdInfo = (text: string): string | undefined =>
	UUID_LINE.exec(text)?.[1]?.toLowerCase();

/**
 * Reads this node's UUID.
 * @param glusterdDirectory Usually /var/lib/glusterd.
 * @returns undefined if glusterd has never run on this machine.
 * @throws HekafsError HEKAFS_STATE_UNREADABLE or HEKAFS_STATE_INVALID.
 */
export const readNodeUuid = (glusterdDirectory: string): string | undefined => {
	const path = join(glusterdDirectory, 'glusterd.info');
	let text;
	try {
		// Synchronous because an idle node polls this file, and the thread pool would wake it four times per read.
		text = readFileSync(path, 'utf8');
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT')) return undefined;
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot read glusterd's UUID from ${path}`, {
			cause: error,
			remedy: 'Run as root, and check the disk that holds this path.',
		});
	}
	const uuid = parseGlusterdInfo(text);
	if (uuid === undefined)
		throw new HekafsError('HEKAFS_STATE_INVALID', `${path} has no valid UUID= line`, {
			remedy:
				'Repair glusterd first: restore the file from a backup, or use the UUID that the peers list for this node.',
		});
	return uuid;
};
