/** Finds the paths at which the mirror has an inode, so that a change reported under an outdated path is not missed. */
import {type BytePath} from '../../system/util/byte-path.ts';
import {countLinks, getIno} from './record.ts';

/** One path, or the paths of a file with several links. */
type Paths = BytePath | readonly BytePath[];

export type SavedIndex = ReadonlyMap<bigint, Paths>;

/** Maps each inode number in the mirror to the paths at which scans last found it. A path may be outdated. */
export class PathIndex {
	#visited = new Map<bigint, Paths>();
	/** The entries that the current full scan has not visited yet. */
	#unvisited = new Map<bigint, Paths>();

	/** Returns the paths of an inode; none if the mirror lacks it. */
	get(ino: bigint): readonly BytePath[] {
		const paths = this.#visited.get(ino) ?? this.#unvisited.get(ino) ?? [];
		return typeof paths === 'string' ? [paths] : paths;
	}

	/** Records that the file with this `struct statx` is at the path. */
	add(statx: Buffer, path: BytePath): void {
		this.addInode(getIno(statx), countLinks(statx), path);
	}

	/** Like `add`. `links` is the result of `countLinks`. */
	addInode(ino: bigint, links: number, path: BytePath): void {
		if (ino === 0n) return;
		const others = links > 1 ? this.get(ino).filter(each => each !== path) : [];
		this.replace(ino, [...others, path]);
	}

	/** Sets all paths of an inode. */
	replace(ino: bigint, paths: readonly BytePath[]): void {
		this.#unvisited.delete(ino);
		this.#visited.set(ino, paths.length === 1 ? paths[0]! : paths);
	}

	save(): SavedIndex {
		return new Map([...this.#unvisited, ...this.#visited]);
	}

	/** Replaces all entries. */
	restore(saved: SavedIndex): void {
		this.#visited = new Map(saved);
		this.#unvisited.clear();
	}

	/** Call before a pass over the whole tree. */
	beginPass(): void {
		// Left over from a pass that failed.
		for (const [ino, paths] of this.#unvisited) this.#visited.set(ino, paths);
		this.#unvisited = this.#visited;
		this.#visited = new Map();
	}

	/** Forgets the inodes that were not visited. Call after a pass that has read every name. */
	endPass(): void {
		this.#unvisited.clear();
	}
}
