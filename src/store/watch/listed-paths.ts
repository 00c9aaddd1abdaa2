/**
 * Remembers where a consumer has seen each inode. A record lacks a file's other links, and its path is outdated if
 * another node has renamed an open file or a working directory.
 */
import {isErrno} from '../../system/posix/errno.ts';
import {type BytePath, joinPath} from '../../system/util/byte-path.ts';
import {getIno} from '../mirror/record.ts';
import {type TreeAccess} from '../tree/reader.ts';

/** An index of the latest listing of each directory. */
export class ListedPaths {
	/** By directory and name. */
	readonly #inodes = new Map<BytePath, Map<BytePath, bigint>>();
	readonly #paths = new Map<bigint, readonly BytePath[]>();

	get(ino: bigint): readonly BytePath[] {
		return this.#paths.get(ino) ?? [];
	}

	/** Returns the same tree, whose listings update the index. `onEntry` gets each listed `struct statx`. */
	observe(tree: TreeAccess, onEntry: (path: BytePath, statx: Buffer) => void): TreeAccess {
		return {
			read: async (path, limitBytes) => tree.read(path, limitBytes),
			list: async (path, select) => {
				const listing = await tree.list(path, select);
				const known = select === undefined ? [...(this.#inodes.get(path)?.keys() ?? [])] : [];
				for (const name of typeof select === 'string' ? [select] : known)
					if (listing?.entries.has(name) !== true) this.#remove(path, name);
				for (const [name, entry] of listing?.entries ?? []) {
					if (isErrno(entry)) continue;
					this.#set(path, name, getIno(entry.statx));
					onEntry(joinPath(path, name), entry.statx);
				}
				return listing;
			},
		};
	}

	#set(directory: BytePath, name: BytePath, ino: bigint): void {
		if (this.#inodes.get(directory)?.get(name) === ino) return;
		this.#remove(directory, name);
		this.#inodes.getOrInsertComputed(directory, () => new Map()).set(name, ino);
		this.#paths.set(ino, [...this.get(ino), joinPath(directory, name)]);
	}

	#remove(directory: BytePath, name: BytePath): void {
		const [path, ino] = [joinPath(directory, name), this.#inodes.get(directory)?.get(name)];
		if (ino === undefined) return;
		for (const child of this.#inodes.get(path)?.keys() ?? []) this.#remove(path, child);
		this.#inodes.delete(path);
		this.#inodes.get(directory)!.delete(name);
		const others = this.get(ino).filter(each => each !== path);
		if (others.length > 0) this.#paths.set(ino, others);
		else this.#paths.delete(ino);
	}
}
