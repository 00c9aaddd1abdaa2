/** An in-memory Store, backed by simulated bricks or a plain tree, for the file calls of src/heal/. */
import {HekafsError} from '../../src/system/errors.ts';
import {type MetadataStore} from '../../src/heal/metadata.ts';
import {type ServerSet} from '../../src/membership/server-set.ts';
import {type Entry} from './memory-bricks.ts';
import {makeSetRecord} from './sets.ts';
import {encodeJson} from '../../src/membership/decode.ts';

/** The filesystem that backs a store. */
export interface Tree {
	read(path: string): Entry | undefined;
	list(directory: string): readonly string[] | undefined;
	below(directory: string): readonly string[];
	write(path: string, entry: Entry | undefined): void;
	tryLock(path: string, holder: object): boolean;
	unlock(path: string, holder: object): boolean;
}

/** Executes an effect. A simulation may delay it, or never run it if the process has crashed. */
export type EffectRunner = <T>(what: string, effect: () => T) => Promise<T>;

const parentOf = (path: string): string => path.split('/').slice(0, -1).join('/');

const requireParent = (tree: Tree, path: string): void => {
	const parent = parentOf(path);
	if (parent !== '' && tree.read(parent)?.kind !== 'dir') throw new Error(`ENOENT: ${path}`);
};

const write = (tree: Tree, path: string, entry: Entry): void => {
	requireParent(tree, path);
	if (tree.read(path)?.kind === 'dir') throw new Error(`EISDIR: ${path}`);
	tree.write(path, entry);
};

/** Builds the same error as a real `Backing`. */
const notEmpty = (path: string): HekafsError =>
	new HekafsError('HEKAFS_STATE_UNREADABLE', `remove ${path} failed`, {
		cause: Object.assign(new Error('directory not empty'), {code: 'ENOTEMPTY'}),
	});

const text = (data: string | Uint8Array): string => Buffer.from(data).toString('latin1');

/**
 * Creates a Store over a tree.
 * @param holder Identifies this store's locks.
 * @param runWrite Executes the calls that modify the tree.
 * @param runRead Executes the read-only calls.
 */
export const memoryStore = (
	tree: Tree,
	holder: object,
	runWrite: EffectRunner,
	runRead: EffectRunner = runWrite,
): MetadataStore => ({
	listCached: async path => runRead(`list ${path}`, () => tree.list(path) ?? null),
	readFilesCached: async (path, maxBytes, maxFiles) =>
		runRead(`read all ${path}`, () => {
			const names = tree.list(path)?.filter(name => !name.startsWith('.'));
			if (names === undefined) return null;
			return names.slice(0, maxFiles).flatMap(name => {
				const entry = tree.read(`${path}/${name}`);
				return entry?.kind === 'file'
					? [{name, content: Buffer.from(entry.data, 'latin1').subarray(0, maxBytes)}]
					: [];
			});
		}),
	readCached: async (path, maxBytes) =>
		runRead(`read ${path}`, () => {
			const entry = tree.read(path);
			if (entry === undefined) return null;
			if (entry.kind !== 'file') throw new Error(`EISDIR: ${path}`);
			return Buffer.from(entry.data, 'latin1').subarray(0, maxBytes);
		}),
	writeAtomic: async (path, data) =>
		runWrite(`write ${path}`, () => write(tree, path, {kind: 'file', data: text(data)})),
	writeExclusive: async (path, data) =>
		runWrite(`create ${path}`, () => {
			if (tree.read(path) !== undefined) return false;
			write(tree, path, {kind: 'file', data: text(data)});
			return true;
		}),
	mkdir: async path =>
		runWrite(`mkdir ${path}`, () => {
			if (tree.read(path) !== undefined) return false;
			requireParent(tree, path);
			tree.write(path, {kind: 'dir'});
			return true;
		}),
	remove: async (path, {recursive = false} = {}) =>
		runWrite(`remove ${path}`, () => {
			if (!recursive && tree.below(path).length > 0) throw notEmpty(path);
			for (const inside of tree.below(path)) tree.write(inside, undefined);
			if (tree.read(path) === undefined) return false;
			tree.write(path, undefined);
			return true;
		}),
	tryLock: async path => runWrite(`lock ${path}`, () => tree.tryLock(path, holder)),
	unlock: async path => runWrite(`unlock ${path}`, () => tree.unlock(path, holder)),
});

/** An unreplicated tree for unit tests. */
export class MemoryTree implements Tree {
	readonly entries = new Map<string, Entry>();
	readonly locks = new Map<string, object>();

	read(path: string): Entry | undefined {
		return this.entries.get(path);
	}

	list(directory: string): readonly string[] | undefined {
		if (directory !== '' && this.entries.get(directory)?.kind !== 'dir') return undefined;
		const prefix = directory === '' ? '' : `${directory}/`;
		return [...this.entries.keys()]
			.filter(path => path.startsWith(prefix) && !path.includes('/', prefix.length))
			.map(path => path.slice(prefix.length));
	}

	below(directory: string): readonly string[] {
		return [...this.entries.keys()].filter(path => path.startsWith(`${directory}/`));
	}

	write(path: string, entry: Entry | undefined): void {
		if (entry === undefined) this.entries.delete(path);
		else this.entries.set(path, entry);
	}

	tryLock(path: string, holder: object): boolean {
		if ((this.locks.get(path) ?? holder) !== holder) return false;
		this.locks.set(path, holder);
		return true;
	}

	unlock(path: string, holder: object): boolean {
		return this.locks.get(path) === holder && this.locks.delete(path);
	}

	/** Returns a file's content; undefined if the path is not a file. */
	text(path: string): string | undefined {
		const entry = this.entries.get(path);
		return entry?.kind === 'file' ? entry.data : undefined;
	}
}

/** Executes each effect immediately. */
// oxlint-disable-next-line typescript/require-await -- callers expect a rejection, not a synchronous exception
export const runImmediately: EffectRunner = async (_what, effect) => effect();

/** Builds a tree with the record and the markers of a set. */
export const buildSetTree = (set: ServerSet): MemoryTree => {
	const tree = new MemoryTree();
	tree.write('.hekafs', {kind: 'dir'});
	tree.write('.hekafs/set', {kind: 'file', data: encodeJson(makeSetRecord(set))});
	tree.write('.hekafs/markers', {kind: 'dir'});
	for (const server of set.servers) {
		const data = encodeJson({format: 1, filesystemId: set.filesystemId, ...server, since: set.epoch});
		tree.write(`.hekafs/markers/${server.uuid}`, {kind: 'file', data});
	}
	return tree;
};

/** Stands in for the `Backing` of an in-memory mount. Only the journal, plugins and repairs need a real one. */
export const noBacking = (): never => {
	throw new Error('a mount in memory has no backing');
};
