/** Presents the tree to the hooks' scans. */
import {createHash} from 'node:crypto';
import {crc32} from 'node:zlib';
import {LRUCache} from 'lru-cache';
import {isRetryable} from '../../store/availability.ts';
import {type ListedFile, listIntact, type TreeAccess} from '../../store/tree/reader.ts';
import {makeChangeStamp} from '../../system/backing/read-cache.ts';
import {decodeStatx, S_IFLNK, S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, getBaseName, getParentPath, pathToBytes} from '../../system/util/byte-path.ts';
import {type HookTree, type HookTreeEntry, type HookTreeFile} from './hook-scan.ts';

/** A larger file is not read again while its attributes are unchanged, even if the mirror lacks it. */
const REREAD_MAX_BYTES = 1 << 20;
/** A link and a target for each file that can match. */
const SUMMARIES_MAX = 2 * 65_536;

const describeEntry = ([name, {statx, crc}]: readonly [BytePath, ListedFile]): HookTreeEntry => {
	const state = decodeStatx(statx);
	return {...state, name: pathToBytes(name), stamp: makeChangeStamp(statx, state), crc};
};

/**
 * Retains link targets and digests for as long as the mirror has the same checksum. Digests are needed because GlusterFS
 * never moves a ctime backwards, so that `cp -p` on a node whose clock is behind can leave all attributes as they were
 * (GLUSTER.md G31).
 */
export class HookTreeReader {
	/** By inode number. An entry is empty during the read, and if the mirror lacks that content. */
	readonly #summaries = new LRUCache<string, {readonly key?: string; readonly text?: string}>({
		maxSize: SUMMARIES_MAX,
		sizeCalculation: () => 1,
	});

	/** Returns access to the tree for one scan. Its methods throw as those of `tree`. */
	bind(tree: TreeAccess, mountpoint: string): HookTree {
		return {
			mountpoint,
			list: async path => (await listIntact(tree, path))?.map(describeEntry) ?? null,
			async lookUp(path) {
				const name = getBaseName(path);
				const entry =
					name === ''
						? await tree.list('', () => false)
						: (await listIntact(tree, getParentPath(path), name))?.[0]?.[1];
				return entry ? describeEntry([name, entry]) : null;
			},
			summarize: async file =>
				this.#summarize(tree, file).catch((error: unknown) => {
					// One file that is in split brain must not pause all hooks.
					if (isRetryable(error)) throw error;
					return null;
				}),
		};
	}

	async #summarize(
		tree: TreeAccess,
		{path, ino, mode, size, stamp, crc}: HookTreeFile,
	): Promise<string | null> {
		const type = mode & S_IFMT;
		if (type !== S_IFLNK && type !== S_IFREG) return null;
		const cached = this.#summaries.get(ino);
		if (cached?.key === `${stamp} ${crc}`) return cached.text!;
		this.#summaries.set(ino, {});
		const entry = await tree.read(path, size);
		if (entry === null || (decodeStatx(entry.statx).mode & S_IFMT) !== type) return null;
		const hash = createHash('sha256');
		let [target, length, actualCrc] = ['', 0, 0];
		for await (const chunk of entry.content) {
			if (type === S_IFLNK) target += chunk.toString('latin1');
			hash.update(chunk);
			[length, actualCrc] = [length + chunk.length, crc32(chunk, actualCrc)];
		}
		if (length !== size) return null;
		const text = type === S_IFLNK ? target : hash.digest('base64');
		if (actualCrc === crc || (crc === undefined && size > REREAD_MAX_BYTES))
			this.#summaries.set(ino, {key: `${stamp} ${crc}`, text});
		return text;
	}
}
