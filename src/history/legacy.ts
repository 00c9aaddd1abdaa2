/** Reads the file versions that HekaFS 0.2 has archived, and removes them once they have expired. */
import {Packr} from 'msgpackr';
import * as z from 'zod';
import {readFrames} from '../journal/format.ts';
import {parseNodeUuid} from '../membership/ids.ts';
import {S_IFREG} from '../posix/statx.ts';
import {toBytePath} from '../util/byte-path.ts';
import {type PathVersion} from './file-versions.ts';
import {type HistoryFiles, toHistoryPath} from './store.ts';

const INDEX_MAX_BYTES = 64 << 20;
const packr = new Packr({useRecords: false});
const count = z.int().nonnegative();
const entrySchema = z.tuple(
	[z.literal(1), count, count, z.instanceof(Uint8Array), z.hex().length(64), count, count, count, count],
	z.unknown(),
);

const decodeVersion = (node: string, payload: Buffer): readonly PathVersion[] => {
	try {
		const [, counter, timeMs, path, hash, size, mode, uid, gid] = entrySchema.parse(packr.unpack(payload));
		const data = {file: `${node}/objects/${hash}`, offset: 0, length: size};
		const mtimeSec = Math.floor(timeMs / 1000);
		return [
			{
				path: toBytePath(path),
				timeMs,
				wallMs: timeMs,
				origin: undefined,
				counter,
				attributes: {mode: S_IFREG | mode, uid, gid, size, mtimeSec, mtimeNsec: 0},
				xattrs: [],
				content: {base: undefined, keep: 0, data, hash, emptiedBy: undefined, isTransient: false},
			},
		];
	} catch {
		return [];
	}
};

const listNodes = (names: readonly string[]): readonly string[] =>
	names.filter(name => parseNodeUuid(name) !== undefined);

/**
 * Reads the indexes of all nodes.
 * @param names The listing of the history's directory.
 * @throws As `Backing.call`.
 */
export const listLegacyVersions = async (
	files: HistoryFiles,
	names: readonly string[],
): Promise<readonly PathVersion[]> => {
	const lists: Array<readonly PathVersion[]> = [];
	for (const node of listNodes(names)) {
		const index = await files.read(toHistoryPath(`${node}/index`), INDEX_MAX_BYTES);
		if (index !== null) lists.push(readFrames(index).payloads.flatMap(each => decodeVersion(node, each)));
	}
	return lists.flat();
};

/** Removes the versions, one file per call so that each call meets its deadline. Throws as `Backing.call`. */
export const removeLegacyVersions = async (files: HistoryFiles, names: readonly string[]): Promise<void> => {
	for (const directory of listNodes(names).map(toHistoryPath)) {
		await files.remove(`${directory}/index`);
		for (const name of (await files.list(`${directory}/objects`)) ?? [])
			await files.remove(`${directory}/objects/${name}`);
		await files.remove(directory, {recursive: true});
	}
};
