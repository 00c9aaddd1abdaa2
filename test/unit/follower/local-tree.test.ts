/** Updates of a follower's files on a real disk. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import * as fc from 'fast-check';
import {listNames, LocalEditError} from '../../../src/follower/local-files.ts';
import {LocalTree} from '../../../src/follower/local-tree.ts';
import {type BatchEntry} from '../../../src/store/batch/format.ts';
import {
	arbitraryTree,
	diffTrees,
	FedFollower,
	makeScratch,
	openTree,
	readTree,
	runWithFollower,
	SITE,
	storeEntries,
	toBatchEntry,
	toPaths,
	type TreeText,
} from '../../support/follower-trees.ts';

const NO_DIFFERENCES = {missing: [], changed: [], added: []};

/** Omits the staging directory, which stays between updates. */
const listMeta = (directory: string): string[] =>
	fs
		.readdirSync(`${directory}/.hekafs`)
		.filter(name => name !== 'staging')
		.sort();

for (const tops of [['web'], ['db', 'web']])
	test(`a follower of ${tops.join(' and ')} has each state, and keeps the inodes of directories and unchanged files`, async t => {
		const scratch = makeScratch(t);
		const states = fc.array(fc.tuple(arbitraryTree(tops), fc.boolean(), fc.boolean()), {
			minLength: 2,
			maxLength: 4,
		});
		const property = fc.property(states, async steps => {
			const directory = fs.mkdtempSync(`${scratch}/`);
			let tree = await openTree(directory, {}, tops);
			let before: TreeText = {};
			for (const [after, isFull, restarts] of steps) {
				const isKept = (path: string): boolean =>
					after[path] === before[path] || [before, after].every(each => each[path]?.startsWith('directory'));
				// An open descriptor keeps the filesystem from giving a new file the same number.
				const pinned = Object.keys(after)
					.filter(path => isKept(path) && !after[path]!.startsWith('symlink'))
					.map(path => fs.openSync(Buffer.from(`${directory}/${path}`, 'latin1'), 'r'));
				await storeEntries(tree, diffTrees(isFull ? {} : before, after), isFull);
				t.deepEqual(readTree(directory, tops), after);
				t.true(pinned.every(fd => fs.fstatSync(fd).nlink > 0));
				for (const fd of pinned) fs.closeSync(fd);
				if (restarts) {
					tree[Symbol.dispose]();
					tree = new LocalTree(directory);
				}
				t.deepEqual(tree.scan(), NO_DIFFERENCES);
				t.deepEqual(listNames(`${directory}/.hekafs/staging`), []);
				t.deepEqual(listMeta(directory), ['local', 'manifest', 'names']);
				before = after;
			}
			tree[Symbol.dispose]();
		});
		await fc.assert(property, {seed: 1, numRuns: 60});
	});

const BEFORE = {...SITE, 'web/gone': 'directory 755', 'web/gone/c': 'file 644 1', 'web/x': 'file 644 1'};
const AFTER = {
	web: 'directory 755',
	'web/a': 'file 644 2',
	'web/new': 'symlink 777 a',
	'web/sub': 'directory 750',
	'web/sub/b': 'file 644 2',
	'web/x': 'directory 755',
	'web/x/d': 'file 644 2',
};

/** Copies the directory before each call that changes it, as a kill at that moment would leave it. */
const SNAPSHOTS = `const {syncBuiltinESMExports} = await import('node:module');
const {execFileSync} = await import('node:child_process');
await using follower = new FedFollower(scratch + '/live');
await follower.receive('1', BEFORE);
let count = 0;
for (const name of ['mkdir', 'symlink', 'writeFile', 'rename', 'unlink', 'rmdir', 'chmod', 'fchmod', 'fsync']) {
	const call = fs[name + 'Sync'];
	fs[name + 'Sync'] = (...args) => (execFileSync('cp', ['-a', scratch + '/live', scratch + '/' + count++]), call(...args));
}
syncBuiltinESMExports();
await follower.receive('2', AFTER, BEFORE);
console.log(count);`;

test('a follower that is killed at any step of an update restarts with one state, and never returns to the older', async t => {
	const scratch = makeScratch(t);
	const {stdout, stderr} = await runWithFollower(SNAPSHOTS, {scratch, BEFORE, AFTER});
	t.true(Number(stdout) > 20, stderr);
	const releases: unknown[] = [];
	let mixed = 0;
	for (let step = 0; step < Number(stdout); step++) {
		const directory = `${scratch}/${step}`;
		const status = JSON.parse(fs.readFileSync(`${directory}/.hekafs/status.json`, 'utf8')) as Record<
			string,
			unknown
		>;
		const left = readTree(directory, ['web']);
		if (status['isUpdating'] === true) mixed++;
		else t.deepEqual(left, status['release'] === '1' ? BEFORE : AFTER, `step ${step}`);
		if (!('web/gone/c' in left)) t.like(left, {...AFTER, 'web/sub': left['web/sub']}, 'removals are last');
		await using follower = new FedFollower(directory);
		releases.push(follower.status['release']);
		t.deepEqual(readTree(directory, ['web']), releases.at(-1) === '1' ? BEFORE : AFTER, `step ${step}`);
		t.like(follower.status, {isUpdating: false, lastEdit: null, problem: null});
		t.false(fs.existsSync(`${directory}/.hekafs/staging`));
	}
	t.regex(releases.join(''), /^1+2+$/);
	t.true(mixed > 5);
});

test('a follower that is killed just after a decision reports an update while its restart moves the files', async t => {
	const body = `const {syncBuiltinESMExports} = await import('node:module');
		const {execFileSync} = await import('node:child_process');
		const {fdatasyncSync, renameSync} = fs;
		await using follower = new FedFollower(scratch + '/live');
		await follower.receive('1', SITE);
		fs.fdatasyncSync = fd => (fdatasyncSync(fd), execFileSync('cp', ['-a', scratch + '/live', scratch + '/killed']));
		syncBuiltinESMExports();
		await follower.receive('2', {'web/a': 'file 644 2'}, {});
		fs.renameSync = (from, to) => {
			if (String(to).endsWith('/a')) console.log(JSON.stringify(JSON.parse(fs.readFileSync(scratch + '/killed/.hekafs/status.json')), ['release', 'isUpdating']));
			renameSync(from, to);
		};
		syncBuiltinESMExports();
		await using restarted = new FedFollower(scratch + '/killed');
		console.log(restarted.status.release, restarted.status.isUpdating);`;
	t.like(await runWithFollower(body, {scratch: makeScratch(t), SITE}), {
		stdout: '{"release":null,"isUpdating":true}\n2 false',
		stderr: '',
	});
});

test('a follower syncs the name of its staging directory once, and all else before each step that needs it', async t => {
	const body = `const {syncBuiltinESMExports} = await import('node:module');
		await using follower = new FedFollower(directory);
		await follower.receive('1', SITE);
		const name = path => String(path).replace(/.*\\//, '').replace(/.*-0$/, 'file');
		for (const call of ['fsyncSync', 'fdatasyncSync']) fs[call] = fd => console.log(name(fs.readlinkSync('/proc/self/fd/' + fd)));
		const {renameSync} = fs;
		fs.renameSync = (from, to) => (name(to) === 'a' && console.log('rename'), renameSync(from, to));
		syncBuiltinESMExports();
		const change = async release => follower.receive(release, {'web/a': 'file 644 ' + release}, {}, release === '2' ? () => change('3') : undefined);
		await change('2');`;
	const {stdout, stderr} = await runWithFollower(body, {directory: makeScratch(t), SITE});
	t.is(
		stdout.replaceAll('\n', ' '),
		'file staging .hekafs manifest rename web file staging manifest rename web',
		stderr,
	);
});

test('a follower ignores a record that a crash has torn, and its manifest does not grow with the updates', async t => {
	const directory = makeScratch(t);
	const manifest = `${directory}/.hekafs/manifest`;
	(await openTree(directory, SITE))[Symbol.dispose]();
	fs.appendFileSync(manifest, '{"format":1,"release":"torn","changes":[{"pa\0\0\0\n\0');
	const many = (text: string): TreeText =>
		Object.fromEntries(Array.from({length: 150}, (_, i) => [`web/${i}`, `symlink 777 ${text}`]));
	{
		using tree = new LocalTree(directory);
		t.deepEqual(tree.scan(), NO_DIFFERENCES);
		await storeEntries(tree, diffTrees({}, {'web/a': 'file 644 2'}));
	}
	{
		using tree = new LocalTree(directory);
		t.deepEqual(tree.scan(), NO_DIFFERENCES);
		for (let i = 0; i < 12; i++) await storeEntries(tree, diffTrees({}, many(`release-${i}-`)));
	}
	t.notRegex(fs.readFileSync(manifest, 'utf8'), /torn|release-0-/);
	t.is(fs.statSync(manifest).mode & 0o777, 0o600);
	using tree = new LocalTree(directory);
	t.deepEqual([tree.scan(), tree.has(toPaths('web/149')[0]!)], [NO_DIFFERENCES, true]);
});

test('the system calls of an update do not depend on the size of the tree', async t => {
	const body = `const {syncBuiltinESMExports} = await import('node:module');
		let calls = 0;
		for (const [name, call] of Object.entries(fs))
			if (name.endsWith('Sync')) fs[name] = (...args) => (calls++, call(...args));
		syncBuiltinESMExports();
		for (const size of [1, 300]) {
			await using follower = new FedFollower(scratch + '/' + size);
			const files = Object.fromEntries(Array.from({length: size}, (_, i) => ['web/' + i, 'file 644 x']));
			await follower.receive('1', {...SITE, ...files}, undefined, async () => {
				calls = 0;
				await follower.receive('2', {'web/a': 'file 644 2', 'web/sub/b': 'file 644 2'}, {});
				console.log(calls);
			});
		}`;
	const {stdout, stderr} = await runWithFollower(body, {scratch: makeScratch(t), SITE});
	t.regex(stdout, /^(\d\d+)\n\1$/, stderr);
});

test('a replaced file on a follower is newer than it was, in whole seconds, and does not run ahead of the clock', async t => {
	const directory = makeScratch(t);
	using tree = await openTree(directory, SITE);
	const replace = async (text: string, mtimeSec: number): Promise<number> => {
		await storeEntries(tree, [{...toBatchEntry('web/a', text), mtimeSec} as BatchEntry]);
		return fs.statSync(join(directory, 'web/a')).mtimeMs;
	};
	t.is(await replace('file 644 later', 1.1e9), 1.1e12);
	t.is(await replace('file 600 later', 1.1e9), 1.1e12, 'a chmod leaves the time');
	const startMs = Date.now();
	const undone = await replace('file 644 undone', 1e9);
	t.true(undone >= startMs);
	let lastMs = await replace('file 644 again', Math.floor(undone / 1000));
	t.true(Math.floor(lastMs / 1000) > Math.floor(undone / 1000));
	for (let i = 0; i < 30; i++) {
		const mtimeMs = await replace(`file 644 ${i}`, 1e9);
		t.true(mtimeMs > lastMs && mtimeMs < Date.now() + 1100);
		lastMs = mtimeMs;
	}
});

test('a directory that a release opens shows none of the files that it has hidden', async t => {
	const body = `const {syncBuiltinESMExports} = await import('node:module');
		await using follower = new FedFollower(directory);
		const before = {web: 'directory 700', 'web/a': 'file 644 secret', 'web/b': 'file 644 secret'};
		await follower.receive('1', before);
		const {chmodSync} = fs;
		fs.chmodSync = (path, mode) => {
			if (mode & 0o077) console.log(fs.readdirSync(directory + '/web').map(name => fs.readFileSync(directory + '/web/' + name)).join());
			chmodSync(path, mode);
		};
		syncBuiltinESMExports();
		await follower.receive('2', {web: 'directory 755', 'web/a': 'file 644 public'}, before);`;
	t.like(await runWithFollower(body, {directory: makeScratch(t)}), {stdout: 'public', stderr: ''});
});

test('a follower refuses a directory with foreign files, and one that is in use, but adopts empty directories', async t => {
	const [foreign, used] = [makeScratch(t), makeScratch(t)];
	for (const directory of [foreign, used]) fs.mkdirSync(join(directory, 'web/sub'), {recursive: true});
	fs.writeFileSync(join(foreign, 'web/sub/own'), '');
	t.throws(() => new LocalTree(foreign), {code: 'HEKAFS_REFUSED', message: /"web"/});
	t.deepEqual(fs.readdirSync(foreign), ['web']);
	const mounted = fs.openSync(join(used, 'web/sub'), 'r');
	t.teardown(() => fs.closeSync(mounted));
	using tree = await openTree(used, SITE);
	t.deepEqual(fs.readdirSync(`/proc/self/fd/${mounted}`), ['b']);
	t.throws(() => new LocalTree(used), {code: 'HEKAFS_ALREADY_RUNNING'});
	fs.writeFileSync(join(used, 'notes'), '');
	t.deepEqual(tree.erase(), []);
	t.deepEqual(fs.readdirSync(used).sort(), ['.hekafs', 'notes']);
});

test('a follower keeps the directories that a new grant has too, and removes the others', async t => {
	const directory = makeScratch(t);
	using tree = await openTree(directory, {...SITE, db: 'directory 755', 'db/key': 'file 600 x'}, [
		'db',
		'web',
	]);
	const kept = fs.openSync(join(directory, 'web'), 'r');
	t.teardown(() => fs.closeSync(kept));
	t.false(tree.configure(toPaths('web', 'www')));
	await storeEntries(tree, diffTrees({}, {...SITE, www: 'directory 755'}), true);
	t.deepEqual(fs.readdirSync(directory).sort(), ['.hekafs', 'web', 'www']);
	t.deepEqual(
		[fs.readdirSync(`/proc/self/fd/${kept}`).sort(), listMeta(directory)],
		[
			['a', 'sub'],
			['local', 'manifest', 'names'],
		],
	);
});

test('a follower neither writes nor removes through a link that has replaced one of its directories', async t => {
	const [directory, outside] = [makeScratch(t), makeScratch(t)];
	fs.writeFileSync(join(outside, 'b'), 'other');
	using tree = await openTree(directory, SITE);
	fs.rmSync(join(directory, 'web/sub'), {recursive: true});
	fs.symlinkSync(outside, join(directory, 'web/sub'));
	for (const changes of [
		diffTrees({}, {'web/a': 'file 644 2', 'web/sub/b': 'file 644 2'}),
		diffTrees({'web/sub/b': ''}, {'web/a': 'file 644 2'}),
	])
		await t.throwsAsync(storeEntries(tree, changes), {instanceOf: LocalEditError});
	t.is(fs.readFileSync(join(directory, 'web/a'), 'utf8'), '1');
	await t.throwsAsync(
		storeEntries(tree, diffTrees({}, {'web/link': `symlink 777 ${outside}`, 'web/link/b': 'file 644 2'})),
		{code: 'HEKAFS_PEER_INVALID'},
	);
	tree.erase();
	t.deepEqual([fs.readdirSync(outside), fs.readFileSync(join(outside, 'b'), 'utf8')], [['b'], 'other']);
});
