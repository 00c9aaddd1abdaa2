/**
 * The tree that a follower works on: the newest index, and the files that differ from it. Only those are unpacked, so a file that does not
 * change costs the bytes of its record and no objects. Pure.
 */
import {type CopyIndex, type RecordOffset} from './copy-index.ts';
import {type CopyNode} from './node.ts';

export interface CopyTree {
	readonly root: bigint;
	/** Has the files that `nodes` lacks. */
	readonly base?: CopyIndex | undefined;
	/** By inode number. */
	readonly nodes: Map<bigint, CopyNode>;
}

/** The tree that an index has, to be changed. */
export const treeOf = (base: CopyIndex): CopyTree => ({
	root: base.inoAt(base.root()),
	base,
	nodes: new Map(),
});

/** @returns undefined when the tree has no such file */
export const nodeIn = ({base, nodes}: CopyTree, ino: bigint): CopyNode | undefined => {
	const place = nodes.has(ino) ? undefined : base?.find(ino);
	return place === undefined ? nodes.get(ino) : base!.unpack(place);
};

/** The names of a file, each with the inode number of its directory. */
const namesOf = ({base, nodes}: CopyTree, ino: bigint): ReadonlyArray<readonly [bigint, string]> => {
	const found: Array<readonly [bigint, string]> = [];
	for (const [parent, {children}] of nodes)
		for (const [name, child] of children ?? []) if (child === ino) found.push([parent, name]);
	const file = base?.find(ino);
	for (let number = 0; base !== undefined && file !== undefined && number < base.files; number++) {
		const parent = base.placeOf(number);
		for (let position = base.nameCount(parent) - 1; position >= 0; position--)
			if (base.childAt(parent, position) === file && !nodes.has(base.inoAt(parent)))
				found.push([base.inoAt(parent), base.nameAt(parent, position).name.toString('latin1')]);
	}
	return found;
};

/**
 * All paths of a file in a tree; none when the tree does not have it.
 * @param below ends the search in a ring of directories
 */
export const pathsOf = (tree: CopyTree, ino: bigint, below: readonly bigint[] = []): string[][] => {
	if (ino === tree.root) return [[]];
	if (below.includes(ino)) return [];
	return namesOf(tree, ino).flatMap(([parent, name]) =>
		pathsOf(tree, parent, [...below, ino]).map(path => [...path, name]),
	);
};

/**
 * The files of a tree that can be reached from its root, numbered from 0 in the order in which they are found. A file's id is its number
 * in the base; new files get the ids after those.
 */
export class Reachable {
	readonly tree: CopyTree;
	count = 0;
	/** In all directories. */
	names = 0;
	contentBytes = 0;
	readonly #idByIno = new Map<bigint, number>();
	readonly #unpacked = new Map<number, CopyNode>();
	/** By number. */
	readonly #ids: Uint32Array;
	/** By id: the number plus one; 0: not reached. */
	readonly #numbers: Uint32Array;

	constructor(tree: CopyTree) {
		this.tree = tree;
		const {root, base, nodes} = tree;
		let ids = base?.files ?? 0;
		for (const [ino, node] of nodes) {
			const id = this.#idOf(ino) ?? ids++;
			this.#idByIno.set(ino, id);
			this.#unpacked.set(id, node);
		}
		this.#ids = new Uint32Array(ids);
		this.#numbers = new Uint32Array(ids);
		this.#reach(this.#idOf(root));
		for (let number = 0; number < this.count; number++) this.#visit(this.file(number));
	}

	/** @returns the file unpacked, or its place in the base */
	file(number: number): CopyNode | RecordOffset {
		const id = this.#ids[number]!;
		return this.#unpacked.get(id) ?? this.tree.base!.placeOf(id);
	}

	/** @returns undefined when the tree has no such file */
	numberOf(ino: bigint): number | undefined {
		const id = this.#idOf(ino);
		return id === undefined ? undefined : this.#numbers[id]! - 1;
	}

	/** The number of what has that place in the base. */
	numberAt(place: RecordOffset): number {
		return this.#numbers[this.tree.base!.numberOf(place)]! - 1;
	}

	#idOf(ino: bigint): number | undefined {
		const {base} = this.tree;
		const place = base?.find(ino);
		return place === undefined ? this.#idByIno.get(ino) : base!.numberOf(place);
	}

	#visit(file: CopyNode | RecordOffset): void {
		const base = this.tree.base!;
		if (typeof file === 'number') {
			const names = base.nameCount(file);
			this.names += names;
			this.contentBytes += base.content(file).length;
			for (let position = 0; position < names; position++)
				this.#reach(base.numberOf(base.childAt(file, position)));
			return;
		}
		this.names += file.children?.size ?? 0;
		this.contentBytes += file.content?.length ?? 0;
		for (const ino of file.children?.values() ?? []) this.#reach(this.#idOf(ino));
	}

	#reach(id: number | undefined): void {
		if (id === undefined || this.#numbers[id] !== 0) return;
		this.#ids[this.count] = id;
		this.#numbers[id] = ++this.count;
	}
}

/** Whether the files of a tree have more content than that. Goes through all of them only when the tree is near the limit. */
export const hasMoreContent = (tree: CopyTree, limitBytes: number): boolean => {
	let atMost = tree.base?.contentBytes ?? 0;
	for (const {content} of tree.nodes.values()) atMost += content?.length ?? 0;
	return atMost > limitBytes && new Reachable(tree).contentBytes > limitBytes;
};
