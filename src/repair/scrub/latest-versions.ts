/** Reads the history's evidence for a scrub. */
import {listPathVersions} from '../../store/history/file-versions.ts';
import {addHashes} from '../../store/history/hashed-versions.ts';
import {History} from '../../store/history/history.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type ArchivedVersion} from './verdict.ts';

/**
 * Returns the newest version that a request has given each of these files. A scan may have read a damaged replica, so
 * its findings are no evidence for a scrub, even after a chmod, a rename or an append. Throws as `History.read`.
 */
export const findLatestVersions = async (
	history: Pick<History, 'read'>,
	paths: readonly BytePath[],
): Promise<ReadonlyMap<BytePath, ArchivedVersion>> =>
	history.read(0, async view => {
		const latest = paths.flatMap(
			path =>
				listPathVersions(view.timelines, path).findLast(
					each => each.path === path && each.origin.uid !== undefined && !each.isScanned,
				) ?? [],
		);
		return new Map(
			(await addHashes(view, latest)).map(({path, hash, wallMs, attributes: {mode, uid, gid}}) => [
				path,
				{hash, mode: mode & 0o7777, uid, gid, timeMs: Math.ceil(wallMs)},
			]),
		);
	});
