/** Trees as plain values, for the tests of feeds and followers. */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {execa} from 'execa';
import * as fc from 'fast-check';
import {LocalCopy} from '../../src/follower/local-copy.ts';
import {LocalTree} from '../../src/follower/local-tree.ts';
import {type BatchEntry, decodeItems, encodeEntries} from '../../src/store/batch/format.ts';
import {assumeBytePath, type BytePath} from '../../src/system/util/byte-path.ts';
import {systemClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../src/system/util/tasks.ts';

/** By path: `directory MODE`, `file MODE CONTENT` or `symlink 777 TARGET`. A directory precedes its entries. */
export type TreeText = Readonly<Record<string, string>>;

export const SITE: TreeText = {
	web: 'directory 755',
	'web/a': 'file 644 1',
	'web/sub': 'directory 755',
	'web/sub/b': 'file 644 1',
};

export const toPaths = (...paths: string[]): BytePath[] => paths.map(assumeBytePath);

/** Creates a directory that is removed when the test ends. */
export const makeScratch = (t: ExecutionContext): string => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-follower-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	return directory;
};

const locate = (root: string, path: string): Buffer =>
	Buffer.concat([Buffer.from(`${root}/`), Buffer.from(path, 'latin1')]);

/** Reads some top-level directories. */
export const readTree = (root: string, tops: readonly string[]): TreeText => {
	const visit = (path: string): Array<[string, string]> => {
		const file = locate(root, path);
		const stats = fs.lstatSync(file, {throwIfNoEntry: false});
		if (stats === undefined) return [];
		const mode = (stats.mode & 0o7777).toString(8);
		if (stats.isSymbolicLink()) return [[path, `symlink ${mode} ${fs.readlinkSync(file, 'latin1')}`]];
		if (!stats.isDirectory()) return [[path, `file ${mode} ${fs.readFileSync(file, 'latin1')}`]];
		return [
			[path, `directory ${mode}`],
			...fs.readdirSync(file, 'latin1').flatMap(name => visit(`${path}/${name}`)),
		];
	};
	return Object.fromEntries(tops.flatMap(visit));
};

export const toBatchEntry = (path: string, text: string, uid = process.getuid!()): BatchEntry => {
	const [type, mode, rest = ''] = text.split(' ');
	const attributes = {
		path: assumeBytePath(path),
		mode: parseInt(mode!, 8),
		uid,
		gid: process.getgid!(),
		mtimeSec: 1e9,
		mtimeNsec: 0,
	};
	if (type === 'symlink') return {...attributes, type, target: assumeBytePath(rest)};
	if (type === 'file') return {...attributes, type, size: rest.length, content: Buffer.from(rest, 'latin1')};
	return {...attributes, type: 'directory'};
};

/** Returns the entries that lead from one tree to another. */
export const diffTrees = (before: TreeText, after: TreeText): BatchEntry[] => [
	...Object.keys(before).flatMap(path =>
		path in after ? [] : [{type: 'removal', path: assumeBytePath(path)} as const],
	),
	...Object.entries(after).flatMap(([path, text]) =>
		before[path] === text ? [] : [toBatchEntry(path, text)],
	),
];

/** Makes one change on the disk. */
export const writeEntry = (root: string, entry: BatchEntry): void => {
	const file = locate(root, entry.path);
	const stays =
		entry.type === 'directory' && fs.lstatSync(file, {throwIfNoEntry: false})?.isDirectory() === true;
	if (!stays) fs.rmSync(file, {recursive: true, force: true});
	if (entry.type === 'symlink') fs.symlinkSync(entry.target, file);
	if (entry.type === 'file') fs.writeFileSync(file, entry.content);
	if (entry.type === 'directory' && !stays) fs.mkdirSync(file);
	if (entry.type === 'file' || entry.type === 'directory') fs.chmodSync(file, entry.mode);
};

const names = fc.constantFrom('a', 'b', '\u00ff\n');
const texts = fc.constantFrom(
	'directory 755',
	'directory 2750',
	'file 644 x',
	'file 644 y',
	'file 400 x',
	'file 755',
	'symlink 777 ../a',
	'symlink 777 b',
);

/** Small trees in some top-level directories, so that two of them have many paths in common. */
export const arbitraryTree = (tops: readonly string[]): fc.Arbitrary<TreeText> =>
	fc
		.array(fc.tuple(fc.constantFrom(...tops), fc.array(names, {minLength: 1, maxLength: 3}), texts), {
			maxLength: 12,
		})
		.map(leaves => {
			const tree: Record<string, string> = {};
			for (const [top, rest, text] of leaves) {
				const paths = [top, ...rest].map((_, i, all) => all.slice(0, i + 1).join('/'));
				if (paths.some(path => tree[path]?.startsWith('directory') === false)) continue;
				for (const path of paths) tree[path] ??= path === paths.at(-1) ? text : 'directory 755';
			}
			return Object.fromEntries(
				Object.entries(tree).map(([path, text]) => [path, text === 'file 755' ? 'file 755 ' : text]),
			);
		});

/** Stores one batch. */
export const storeEntries = async (
	tree: LocalTree,
	entries: readonly BatchEntry[],
	isFull = false,
): Promise<void> => {
	const update = tree.begin(isFull);
	for (const entry of entries) update.add(entry, entry.type === 'file' ? [entry.content] : []);
	const release = createHash('sha256').update(JSON.stringify(entries)).digest('hex');
	await update.commit({release, version: release});
};

/** Opens a follower's directory, and stores its first copy. */
export const openTree = async (directory: string, files: TreeText, tops = ['web']): Promise<LocalTree> => {
	const tree = new LocalTree(directory);
	tree.configure(toPaths(...tops));
	await storeEntries(tree, diffTrees({}, files), true);
	return tree;
};

/** A follower that gets its batches from the test. */
export class FedFollower implements AsyncDisposable {
	readonly log: string[] = [];
	readonly copy: LocalCopy;
	readonly #tasks = new TaskRunner(systemClock, text => this.log.push(text));
	readonly #tops: readonly BytePath[];

	constructor(directory: string, tops = ['web']) {
		this.#tops = toPaths(...tops);
		this.copy = new LocalCopy(new LocalTree(directory, {log: this.#tasks.log}), this.#tasks);
	}

	get status(): Record<string, unknown> {
		return this.copy.tree.meta.readJson('status.json') as never;
	}

	/**
	 * Stores the changes between two trees; without `before`, as a full batch.
	 * @param whileConnected Runs after the batch, before the stream ends.
	 */
	async receive(
		release: string,
		after: TreeText,
		before?: TreeText,
		whileConnected?: () => Promise<unknown>,
	) {
		this.copy.tree.configure(this.#tops);
		const batch = encodeEntries(diffTrees(before ?? {}, after), {release, isFull: before === undefined});
		const items = decodeItems([batch], {entries: 1e6, bytes: 1e9});
		for await (const _ of this.copy.receive(items, this.#tops)) await whileConnected?.();
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.#tasks.stop();
		this.copy.close();
		this.copy.tree[Symbol.dispose]();
	}
}

/**
 * Runs the body of a module in a new process. It has `fs`, `FedFollower`, and the values of `constants`.
 * @param prefix A command that runs Node.js, such as unshare(1).
 */
export const runWithFollower = async (body: string, constants: object, prefix: readonly string[] = []) => {
	const program = `import fs from 'node:fs'; import {FedFollower} from ${JSON.stringify(import.meta.url)};
		const {${Object.keys(constants).join()}} = ${JSON.stringify(constants)};
		${body}`;
	const [file, ...args] = [...prefix, process.execPath, '--input-type=module', '-e', program];
	return execa(file, args, {reject: false, timeout: 50_000});
};
