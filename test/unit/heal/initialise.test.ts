import test from 'ava';
import {holdsInitialTreeOnly, initialise} from '../../../src/heal/initialise.ts';
import {buildInitialTree, type InitialFile} from '../../../src/heal/initial-tree.ts';
import {type MetadataStore} from '../../../src/heal/metadata.ts';
import {FS, serverOf, uuidOf} from '../../support/sets.ts';
import {runImmediately, type EffectRunner, memoryStore, MemoryTree} from '../../support/memory-store.ts';

const TREE: readonly InitialFile[] = [
	{kind: 'file', path: 'README', mode: 0o644, content: 'ours\n'},
	{kind: 'file', path: 'format', mode: 0o644, content: '1\n'},
	{kind: 'symlink', path: 'link', target: 'format'},
	{kind: 'dir', path: 'tenants', mode: 0o755},
	{kind: 'file', path: 'tenants/one', mode: 0o644, content: 'ours\n'},
	{kind: 'dir', path: 'volumes', mode: 0o755},
];
const NAMES = ['README', 'format', 'link', 'tenants', 'volumes'];

const makeStore = (tree: MemoryTree, carry: EffectRunner = runImmediately): MetadataStore =>
	memoryStore(tree, {}, carry, runImmediately);

/** Performs `count` changes and fails all later ones, like a process that is killed. */
const interruptAfter = (count: number): {readonly carry: EffectRunner; readonly done: () => number} => {
	let done = 0;
	const carry: EffectRunner = async (_what, effect) => {
		if (done >= count) throw new Error('interrupted');
		done++;
		return runImmediately(_what, effect);
	};
	return {carry, done: () => done};
};

const listNames = (tree: MemoryTree): readonly string[] =>
	(tree.list('') ?? []).filter(name => name !== '.hekafs').toSorted();

const attempt = async (store: MetadataStore): Promise<unknown> =>
	initialise(store, TREE, 'again').catch((error: unknown) => error);

/** Counts the changes of an uninterrupted run. */
const countChanges = async (): Promise<number> => {
	const {carry, done} = interruptAfter(Infinity);
	await initialise(makeStore(new MemoryTree(), carry), TREE, 'first');
	return done();
};

test('fills an empty filesystem and refuses a populated one', async t => {
	const tree = new MemoryTree();
	t.is(await initialise(makeStore(tree), TREE, 'first'), NAMES.length);
	t.deepEqual(listNames(tree), NAMES);
	t.is(tree.text('tenants/one'), 'ours\n');
	t.is(tree.read('.hekafs/init'), undefined);
	t.deepEqual(tree.below('.hekafs/staging'), []);
	await t.throwsAsync(initialise(makeStore(tree), TREE, 'second'), {message: /already populated.*README/});
});

test('distinguishes user files from the initial tree', async t => {
	const members = [{uuid: uuidOf(2), addresses: ['h2', 'alias']}];
	const made = buildInitialTree({filesystemId: FS, servers: [serverOf(1)], members});
	const holdsTree = async (tree: readonly InitialFile[]): Promise<boolean> => {
		const store = makeStore(new MemoryTree());
		await initialise(store, tree, 'first');
		return holdsInitialTreeOnly(store);
	};
	const holds = async (...more: readonly InitialFile[]): Promise<boolean> => holdsTree([...made, ...more]);
	const makeFile = (path: string, content: string): InitialFile => ({
		kind: 'file',
		path,
		mode: 0o644,
		content,
	});
	t.true(await holdsInitialTreeOnly(makeStore(new MemoryTree())));
	t.true(await holds());
	t.false(await holds({kind: 'dir', path: 'tenants/acme', mode: 0o755}));
	t.false(await holds(makeFile('greeting', '')));
	t.false(await holds(makeFile(`nodes/${uuidOf(2)}/haproxy.cfg`, '')));
	t.false(await holds(makeFile(`nodes/${uuidOf(2)}/bricks/one`, '')));
	// As `init --from` fills it.
	const nodes: InitialFile = {kind: 'dir', path: 'nodes', mode: 0o755};
	t.true(await holdsTree([nodes]));
	t.false(
		await holdsTree([nodes, {...nodes, path: 'nodes/h1'}, makeFile('nodes/h1/haproxy.cfg', 'global\n')]),
	);
	t.false(await holdsTree([makeFile('README', 'Our own configuration.\n')]));
	t.false(await holdsTree([makeFile('filesystem', 'ext4\n')]));
});

test('completes the tree when repeated after an interruption at any point', async t => {
	const count = await countChanges();
	t.true(count > 10);
	for (let limit = 1; limit < count; limit++) {
		const tree = new MemoryTree();
		await t.throwsAsync(initialise(makeStore(tree, interruptAfter(limit).carry), TREE, 'first'));
		tree.locks.clear();
		await attempt(makeStore(tree));
		t.deepEqual(listNames(tree), NAMES, `interrupted after ${limit} of ${count} changes`);
		t.is(tree.text('tenants/one'), 'ours\n');
		t.is(tree.read('.hekafs/init'), undefined);
		t.deepEqual(tree.below('.hekafs/staging'), []);
	}
});

test('removes a leftover staging tree entry by entry, to meet each deadline', async t => {
	const tree = new MemoryTree();
	await t.throwsAsync(initialise(makeStore(tree, interruptAfter(9).carry), TREE, 'first'));
	tree.locks.clear();
	t.true(tree.below('.hekafs/staging').length > 3);
	const store = makeStore(tree);
	await initialise(
		{
			...store,
			remove: async (path, options) => {
				t.true(options?.recursive !== true || tree.below(path).length <= 1, path);
				return store.remove(path, options);
			},
		},
		TREE,
		'again',
	);
	t.deepEqual(listNames(tree), NAMES);
});

test('completes an interrupted run despite a spurious ENOENT for the intent file', async t => {
	const count = await countChanges();
	for (let limit = 1; limit < count; limit++) {
		const tree = new MemoryTree();
		await t.throwsAsync(initialise(makeStore(tree, interruptAfter(limit).carry), TREE, 'first'));
		tree.locks.clear();
		await attempt({...makeStore(tree), readCached: async () => Promise.resolve(null)});
		await attempt(makeStore(tree));
		t.deepEqual(listNames(tree), NAMES, `interrupted after ${limit} of ${count} changes`);
	}
});

test('does not overwrite entries that were created after an interruption', async t => {
	const count = await countChanges();
	let refusedFor = 0;
	for (let limit = 1; limit < count; limit++) {
		const tree = new MemoryTree();
		await t.throwsAsync(initialise(makeStore(tree, interruptAfter(limit).carry), TREE, 'first'));
		tree.locks.clear();
		const before = listNames(tree);
		for (const name of NAMES) {
			if (before.includes(name)) continue;
			if (name === 'tenants') {
				tree.write('tenants', {kind: 'dir'});
				tree.write('tenants/one', {kind: 'file', data: 'theirs\n'});
			} else if (name === 'volumes') tree.write('volumes', {kind: 'dir'});
			else tree.write(name, {kind: 'file', data: 'theirs\n'});
		}
		const all = new Map(tree.entries);
		const result = await attempt(makeStore(tree));
		const where = `interrupted after ${limit} of ${count} changes`;
		for (const [path, entry] of all)
			if (!path.startsWith('.hekafs')) t.is(tree.read(path), entry, `${path}, ${where}`);
		// The error names the conflicting entries. Once they are gone, init completes.
		const taken = NAMES.filter(name => !before.includes(name));
		if (tree.read('.hekafs/init') === undefined || taken.length === 0) continue;
		refusedFor++;
		t.regex((result as Error).message, new RegExp(`interrupted.*${taken.slice(0, 3).join(', ')}`), where);
		for (const path of all.keys())
			if (taken.some(name => path === name || path.startsWith(`${name}/`))) tree.write(path, undefined);
		await attempt(makeStore(tree));
		t.deepEqual(listNames(tree), NAMES, where);
		t.is(tree.text('README'), 'ours\n');
	}
	t.true(refusedFor > 3);
});

test('fails with HEKAFS_BUSY while another node holds the lock', async t => {
	const tree = new MemoryTree();
	tree.write('.hekafs', {kind: 'dir'});
	tree.locks.set('.hekafs/lock', {});
	await t.throwsAsync(initialise(makeStore(tree), TREE, 'first'), {code: 'HEKAFS_BUSY'});
	t.deepEqual(listNames(tree), []);
});
