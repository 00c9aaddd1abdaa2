/** A look at files that change under it. */
import test, {type ExecutionContext} from 'ava';
import {execFileSync, spawn} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {join} from 'node:path';
import {type Scan} from '../../../src/mirror/scan.ts';
import {READINGS} from '../../../src/mirror/source.ts';
import {type Draft} from '../../../src/mirror/store.ts';
import {ScratchCopy, until} from '../../support/scratch-copy.ts';

/** Calls `watch` with each draft of a file, which a scan makes between stat(2) and open(2). */
const watchDrafts = ({store}: ScratchCopy, watch: (draft: Draft) => void): void => {
	const withDraft = store.withDraft.bind(store);
	store.withDraft = async (kind, use) =>
		withDraft(kind, async draft => {
			if (kind === 'file') watch(draft);
			return use(draft);
		});
};

test('a small file that changes under each reading is taken as it was; the next look finds it changed', async t => {
	const copy = new ScratchCopy(t);
	copy.write('hot', 'n');
	copy.write('large', 'n'.repeat(5000));
	let isHot = true;
	watchDrafts(copy, draft => {
		const write = draft.write.bind(draft);
		draft.write = async (bytes, offset) => {
			if (isHot) for (const name of ['hot', 'large']) fs.appendFileSync(copy.at(name), 'n');
			return write(bytes, offset);
		};
	});
	t.like(await copy.scan(), {unsettled: 1, unreadable: 1});
	t.regex(copy.read('hot'), /^n+$/);
	// More than a page may never have been as it was read.
	t.is(copy.read('large'), 'ENOENT');
	isHot = false;
	t.like(await copy.scan(), {unsettled: 0, unreadable: 0});
	t.deepEqual(copy.copied(), copy.original());
});

test('a look reads a file again that it has met empty under its temporary name', async t => {
	const copy = new ScratchCopy(t);
	for (const name of ['a', 'b']) copy.write(name, '');
	// In the order of the directory, which readdirSync does not keep.
	const listing = fs.opendirSync(copy.tree);
	const [temporary, final] = [listing.readSync()!.name, listing.readSync()!.name];
	listing.closeSync();
	copy.write(final, 'old');
	let files = 0;
	watchDrafts(copy, () => {
		if (++files !== 2) return;
		copy.write(temporary, 'new');
		fs.renameSync(copy.at(temporary), copy.at(final));
	});
	await copy.scan();
	t.deepEqual([copy.read(temporary), copy.read(final)], ['', 'new']);
});

for (const [what, times, expected] of [
	['once: the copy has the newest', 1, 'newest 1'],
	['before each reading: the copy keeps the previous', Infinity, 'previous'],
] as const)
	test(`a name is given to another symbolic link while it is read, ${what}`, async t => {
		const copy = new ScratchCopy(t);
		const replace = (target: string): void => {
			fs.symlinkSync(target, copy.at('new'));
			// The link keeps the inode number from being used again.
			fs.linkSync(copy.at('new'), join(copy.tree, '..', target));
			fs.renameSync(copy.at('new'), copy.at('link'));
		};
		replace('previous');
		await copy.scan();
		replace('newer');
		let replaced = 0;
		watchDrafts(copy, () => {
			if (replaced < times) replace(`newest ${++replaced}`);
		});
		const scan = await copy.scan({}, async each => each.some(['link']));
		t.is(copy.read('link'), expected);
		t.is(scan.unreadable, times === 1 ? 0 : 1);
	});

/** A process that has ended and that its parent does not ask for: `net` in its directory can be opened, but not listed. */
const endedProcess = async (t: ExecutionContext): Promise<string> => {
	const parent = spawn('sh', ['-c', 'sleep 600 & echo $!; exec sleep 600']);
	t.teardown(() => void parent.kill());
	const [output] = (await once(parent.stdout, 'data')) as [Buffer];
	const pid = Number(output.toString());
	// A shell would ask for it.
	await until('exec', () => fs.readFileSync(`/proc/${parent.pid}/comm`, 'latin1').startsWith('sleep'));
	process.kill(pid);
	await until('a zombie', () => fs.readFileSync(`/proc/${pid}/stat`, 'latin1').includes(') Z '));
	return `/proc/${pid}`;
};

test('a directory that can not be listed is one unreadable name, and the look goes on', async t => {
	const path = await endedProcess(t);
	t.throws(() => fs.readdirSync(join(path, 'net')), {code: 'EINVAL'});
	const copy = new ScratchCopy(t);
	const root = fs.openSync(path, 'r');
	t.teardown(() => fs.closeSync(root));
	const scan = await copy.scan({root});
	const names = fs.readdirSync(copy.onDisk(''));
	t.false(names.includes('net'));
	t.true(names.includes('task'));
	t.true(scan.unreadable > 0);
});

test('a look writes only what has changed, and the look after it finds nothing', async t => {
	const copy = new ScratchCopy(t);
	for (const path of ['calm/a', 'busy/a', 'busy/b', 'busy/c']) copy.write(path, 'x');
	copy.write('large', Buffer.alloc(3 << 20, 'content of a file. '));
	copy.write('.hekafs/secret', 'not for users');
	await copy.scan();
	t.is(copy.read('.hekafs'), 'ENOENT');
	fs.rmSync(copy.at('.hekafs'), {recursive: true});
	fs.appendFileSync(copy.at('busy/b'), 'longer');
	fs.rmSync(copy.at('busy/a'));
	let written = 0;
	watchDrafts(copy, () => written++);
	await copy.scan();
	t.is(written, 1);
	t.true(copy.copied().join() === copy.original().join());
	const size = {files: 7, bytes: (3 << 20) + 'xxxlonger'.length};
	t.like(await copy.scan(), {changes: 0, ...size});
	t.like(copy.store, size);
});

test('a renamed directory is moved in the copy; its files are not read again', async t => {
	const copy = new ScratchCopy(t);
	for (const path of ['old/a', 'old/sub/b', 'other/c']) copy.write(path, 'x');
	await copy.scan();
	fs.renameSync(copy.at('old'), copy.at('other/new'));
	copy.write('other/new/later', 'y');
	let written = 0;
	watchDrafts(copy, () => written++);
	await copy.scan();
	t.is(written, 1);
	t.deepEqual(copy.copied(), copy.original());
});

test('wherever a scan is stopped, a new directory is whole or absent, and a renamed file has one of its names', async t => {
	for (let steps = 0, isStopped = true; isStopped; steps++) {
		const copy = new ScratchCopy(t);
		for (const path of ['from/file', 'to/other']) copy.write(path, 'content');
		await copy.scan();
		fs.renameSync(copy.at('from/file'), copy.at('to/file'));
		for (const path of ['new/a', 'new/sub/b']) copy.write(path, 'x');
		let left = steps;
		const look = async (scan: Scan) => scan.some(['from/file', 'to/file', 'new']);
		isStopped = await copy.scan({mayGoOn: () => left-- > 0}, look).then(
			() => false,
			(error: unknown) => t.like(error, {why: 'stopped'}),
		);
		t.true([copy.read('from/file'), copy.read('to/file')].includes('content'), `after ${steps} steps`);
		t.deepEqual(
			copy.copied('new'),
			isStopped && copy.read('new') === 'ENOENT' ? ['ENOENT'] : copy.original('new'),
		);
		t.deepEqual(fs.readdirSync(copy.directory), ['tree']);
	}
});

test('a file that is renamed counts once towards the limit', async t => {
	const copy = new ScratchCopy(t);
	copy.write('a', 'x'.repeat(1000));
	await copy.scan({limitBytes: 1000});
	fs.renameSync(copy.at('a'), copy.at('b'));
	await copy.scan({limitBytes: 1000});
	t.deepEqual(copy.copied(), copy.original());
	fs.appendFileSync(copy.at('b'), 'x');
	t.like(await t.throwsAsync(copy.scan({limitBytes: 1000})), {why: 'too large'});
	t.is(copy.read('b').length, 1000);
	fs.truncateSync(copy.at('b'), 999);
	fs.renameSync(copy.at('b'), copy.at('c'));
	await t.throwsAsync(copy.scan({limitBytes: 1000, isTooLarge: true}), undefined, 'it is not measured again');
});

test('a tree that is deeper than a path can be long is copied and removed', async t => {
	const copy = new ScratchCopy(t);
	const name = 'n'.repeat(250);
	execFileSync('bash', ['-ec', `for _ in {1..20}; do mkdir ${name}; cd ${name}; done; printf deep >f`], {
		cwd: copy.tree,
	});
	await copy.scan();
	t.is(copy.read(`${`${name}/`.repeat(20)}f`), 'deep');
	execFileSync('rm', ['-r', name], {cwd: copy.tree});
	await copy.scan();
	t.deepEqual(copy.copied(), copy.original());
	t.deepEqual(fs.readdirSync(copy.directory), ['tree']);
});

test('wherever a scan is stopped, a directory that another one has replaced is the old or the new one', async t => {
	for (let steps = 0, isStopped = true; isStopped; steps++) {
		const copy = new ScratchCopy(t);
		copy.write('conf/key', 'old');
		await copy.scan();
		copy.write('conf.new/key', 'new');
		fs.renameSync(copy.at('conf'), copy.at('conf.old'));
		fs.renameSync(copy.at('conf.new'), copy.at('conf'));
		let left = steps;
		const paths = ['conf.old', 'conf', 'conf.new'];
		const look = async (scan: Scan) => scan.some(paths, new Set(paths));
		isStopped = await copy.scan({mayGoOn: () => left-- > 0}, look).then(
			() => false,
			(error: unknown) => t.like(error, {why: 'stopped'}),
		);
		t.regex(copy.read('conf/key'), isStopped ? /^(old|new)$/ : /^new$/, `after ${steps} steps`);
	}
});

test('a directory that has left the way to a reported path stays until its own change is taken over', async t => {
	const copy = new ScratchCopy(t);
	copy.write('old/key', 'content');
	await copy.scan();
	fs.renameSync(copy.at('old'), copy.at('new'));
	await copy.scan({}, async scan => scan.some(['old/key']));
	t.is(copy.read('old/key'), 'content');
	await copy.scan({}, async scan => scan.some(['new', 'old']));
	t.deepEqual(copy.copied(), copy.original());
});

test('a file that changes under each reading does not get its new content with its old mode', async t => {
	const copy = new ScratchCopy(t);
	copy.write('key', 'n');
	fs.chmodSync(copy.at('key'), 0o644);
	let readings = 0;
	watchDrafts(copy, draft => {
		const write = draft.write.bind(draft);
		draft.write = async (bytes, offset) => {
			if (++readings === READINGS) fs.chmodSync(copy.at('key'), 0o600);
			if (readings <= READINGS) fs.appendFileSync(copy.at('key'), readings < READINGS ? 'n' : 'secret');
			return write(bytes, offset);
		};
	});
	t.like(await copy.scan(), {unsettled: 0, unreadable: 1});
	t.is(copy.read('key'), 'ENOENT');
});
