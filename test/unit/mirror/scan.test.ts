/** Scans of files that change concurrently. */
import test, {type ExecutionContext} from 'ava';
import {execFileSync, spawn} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {join} from 'node:path';
import {type Scan} from '../../../src/mirror/scan.ts';
import {READINGS} from '../../../src/mirror/source.ts';
import {type Draft} from '../../../src/mirror/store.ts';
import {ScratchCopy, until} from '../../support/scratch-copy.ts';

/** Calls `watch` for each staged file, which a scan creates between stat(2) and open(2). */
const watchDrafts = ({store}: ScratchCopy, watch: (draft: Draft) => void): void => {
	const withDraft = store.withDraft.bind(store);
	store.withDraft = async (kind, use) =>
		withDraft(kind, async draft => {
			if (kind === 'file') watch(draft);
			return use(draft);
		});
};

test('snapshots a small file that changes during every read, and updates it in the next scan', async t => {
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
	t.like(await copy.scan(), {unstable: 1, unreadable: 1});
	t.regex(copy.read('hot'), /^n+$/);
	// A read of more than one page is not atomic.
	t.is(copy.read('large'), 'ENOENT');
	isHot = false;
	t.like(await copy.scan(), {unstable: 0, unreadable: 0});
	t.deepEqual(copy.copied(), copy.original());
});

test('rereads a file that it first saw empty under its temporary name', async t => {
	const copy = new ScratchCopy(t);
	for (const name of ['a', 'b']) copy.write(name, '');
	// Use directory order, which readdirSync does not preserve.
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
	['once: mirrors the newest', 1, 'newest 1'],
	['before every read: retains the previous', Infinity, 'previous'],
] as const)
	test(`handles a symbolic link that is replaced while it is read, ${what}`, async t => {
		const copy = new ScratchCopy(t);
		const replace = (target: string): void => {
			fs.symlinkSync(target, copy.at('new'));
			// The hard link prevents reuse of the inode number.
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

/** Creates a zombie and returns its /proc directory, in which `net` can be opened but not listed. */
const endedProcess = async (t: ExecutionContext): Promise<string> => {
	const parent = spawn('sh', ['-c', 'sleep 600 & echo $!; exec sleep 600']);
	t.teardown(() => void parent.kill());
	const [output] = (await once(parent.stdout, 'data')) as [Buffer];
	const pid = Number(output.toString());
	// Wait for the exec, because the shell would reap the child.
	await until('exec', () => fs.readFileSync(`/proc/${parent.pid}/comm`, 'latin1').startsWith('sleep'));
	process.kill(pid);
	await until('a zombie', () => fs.readFileSync(`/proc/${pid}/stat`, 'latin1').includes(') Z '));
	return `/proc/${pid}`;
};

test('counts an unlistable directory as one unreadable name and continues', async t => {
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

test('writes only changed files, and finds nothing in the following scan', async t => {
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

test('moves a renamed directory without rereading its files', async t => {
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

test('leaves a new directory complete or absent, and a renamed file under some name, wherever it is stopped', async t => {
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
			(error: unknown) => t.like(error, {reason: 'stopped'}),
		);
		t.true([copy.read('from/file'), copy.read('to/file')].includes('content'), `after ${steps} steps`);
		t.deepEqual(
			copy.copied('new'),
			isStopped && copy.read('new') === 'ENOENT' ? ['ENOENT'] : copy.original('new'),
		);
		t.deepEqual(fs.readdirSync(copy.directory), ['tree']);
	}
});

test('counts a renamed file once towards the limit', async t => {
	const copy = new ScratchCopy(t);
	copy.write('a', 'x'.repeat(1000));
	await copy.scan({limitBytes: 1000});
	fs.renameSync(copy.at('a'), copy.at('b'));
	await copy.scan({limitBytes: 1000});
	t.deepEqual(copy.copied(), copy.original());
	fs.appendFileSync(copy.at('b'), 'x');
	t.like(await t.throwsAsync(copy.scan({limitBytes: 1000})), {reason: 'too large'});
	t.is(copy.read('b').length, 1000);
	fs.truncateSync(copy.at('b'), 999);
	fs.renameSync(copy.at('b'), copy.at('c'));
	await t.throwsAsync(copy.scan({limitBytes: 1000, isTooLarge: true}), undefined, 'it is not measured again');
});

test('mirrors and removes a tree deeper than PATH_MAX', async t => {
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

test('leaves a replaced directory either old or new, wherever it is stopped', async t => {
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
			(error: unknown) => t.like(error, {reason: 'stopped'}),
		);
		t.regex(copy.read('conf/key'), isStopped ? /^(old|new)$/ : /^new$/, `after ${steps} steps`);
	}
});

test('retains a moved ancestor of a reported path until its own change is applied', async t => {
	const copy = new ScratchCopy(t);
	copy.write('old/key', 'content');
	await copy.scan();
	fs.renameSync(copy.at('old'), copy.at('new'));
	await copy.scan({}, async scan => scan.some(['old/key']));
	t.is(copy.read('old/key'), 'content');
	await copy.scan({}, async scan => scan.some(['new', 'old']));
	t.deepEqual(copy.copied(), copy.original());
});

test('never pairs the new content of an unstable file with its old mode', async t => {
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
	t.like(await copy.scan(), {unstable: 0, unreadable: 1});
	t.is(copy.read('key'), 'ENOENT');
});
