import {
	link,
	lstat,
	mkdir,
	mkdtemp,
	readdir,
	readFile,
	readlink,
	rename,
	rm,
	stat,
	symlink,
	writeFile,
} from 'node:fs/promises';
import {execFileSync, spawn} from 'node:child_process';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {describeError, getErrorCode} from '../../../../src/system/errors.ts';
import {
	BackingPool,
	getCauseErrno,
	openBacking,
	type Backing,
} from '../../../../src/system/backing/backing.ts';
import {testWith} from '../../../support/privileged.ts';

const T = {timeoutMs: 30_000};

const setUp = async (t: ExecutionContext): Promise<{root: string; backing: Backing}> => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-backing-'));
	const backing = openBacking({root});
	t.teardown(async () => {
		await backing[Symbol.asyncDispose]();
		await rm(root, {recursive: true, force: true});
	});
	return {root, backing};
};

test('writes whole files with exactly the requested mode and leaves no temporary files', async t => {
	const {root, backing} = await setUp(t);
	await backing.call('writeAtomic', ['a', Buffer.from('one'), 0o666], T);
	await backing.call('writeAtomic', ['a', Buffer.from('two'), 0o666], T);
	t.is(await readFile(join(root, 'a'), 'utf8'), 'two');
	t.is((await stat(join(root, 'a'))).mode & 0o7777, 0o666, 'the umask is ignored');
	t.true(await backing.call('mkdir', ['d', 0o1777], T));
	t.is((await stat(join(root, 'd'))).mode & 0o7777, 0o1777);
	t.false(await backing.call('mkdir', ['d', 0o700], T));
	t.deepEqual(await backing.call('list', [''], T), ['a', 'd']);
	await t.throwsAsync(backing.call('writeAtomic', ['d', Buffer.from('x'), 0o600], T), {
		code: 'HEKAFS_STATE_UNREADABLE',
	});
	await t.throwsAsync(backing.call('writeAtomic', ['no/a', Buffer.from('x'), 0o600], T));
	t.deepEqual(await readdir(root), ['a', 'd']);
});

test('writes files with names of maximum length', async t => {
	const {root, backing} = await setUp(t);
	const [a, b] = ['a'.repeat(255), 'b'.repeat(255)];
	await backing.call('writeAtomic', [a, 'one', 0o600], T);
	t.true(await backing.call('writeExclusive', [b, 'two', 0o600], T));
	t.deepEqual(await readdir(root), [a, b]);
});

test('lets exactly one of several exclusive writers win', async t => {
	const {root, backing} = await setUp(t);
	await using other = openBacking({root});
	const won = await Promise.all(
		Array.from({length: 20}, async (_, n) =>
			(n % 2 === 0 ? backing : other).call('writeExclusive', ['e', Buffer.from(String(n)), 0o600], T),
		),
	);
	t.is(won.filter(Boolean).length, 1);
	t.is(await readFile(join(root, 'e'), 'utf8'), String(won.indexOf(true)));
	t.deepEqual(await readdir(root), ['e']);
});

test('returns null or false for missing files instead of throwing', async t => {
	const {backing} = await setUp(t);
	t.is(await backing.call('read', ['x', 10], T), null);
	t.is(await backing.call('list', ['x/y'], T), null);
	t.is(await backing.call('stat', ['x'], T), null);
	t.false(await backing.call('remove', ['x'], T));
	t.false(await backing.call('unlock', ['x'], T));
});

test('reads only regular files within the size limit', async t => {
	const {root, backing} = await setUp(t);
	await writeFile(join(root, 'a'), '0123456789');
	t.is((await backing.call('read', ['a', 10], T))?.toString(), '0123456789');
	const long = await t.throwsAsync(backing.call('read', ['a', 9], T), {code: 'HEKAFS_STATE_INVALID'});
	t.is(getCauseErrno(long), 'EFBIG');
	execFileSync('mkfifo', [join(root, 'fifo')]);
	await t.throwsAsync(backing.call('read', ['fifo', 10], T), {code: 'HEKAFS_STATE_INVALID'});
	await symlink('a', join(root, 'link'));
	t.is(getCauseErrno(await t.throwsAsync(backing.call('read', ['link', 10], T))), 'ELOOP');
	t.is((await backing.call('stat', ['link'], T))?.kind, 'symlink');
	await t.throwsAsync(backing.call('read', ['', 10], T));
	t.is(await backing.call('read', ['/proc/self/x'.slice(1), 10], T), null);
});

test('rejects paths that escape from the root', async t => {
	const {backing} = await setUp(t);
	for (const path of ['..', '../x', 'a/../../x', '/etc/passwd', 'a\0b'])
		t.is(
			getCauseErrno(await t.throwsAsync(backing.call('read', [path, 10], T), undefined, path)),
			'EINVAL',
			path,
		);
});

test('removes and renames files, and reports attributes', async t => {
	const {root, backing} = await setUp(t);
	await mkdir(join(root, 'd', 'e'), {recursive: true});
	await writeFile(join(root, 'd', 'f'), 'x');
	const full = await t.throwsAsync(backing.call('remove', ['d'], T));
	t.is(getCauseErrno(full), 'ENOTEMPTY');
	t.true(await backing.call('renameNoReplace', ['d/f', 'g'], T));
	t.like(await backing.call('stat', ['g'], T), {kind: 'file', size: 1, nlink: 1, uid: process.getuid?.()});
	t.like(await backing.call('stat', ['d'], T), {kind: 'directory'});
	t.is((await backing.call('stat', ['g'], T))?.ino, (await stat(join(root, 'g'), {bigint: true})).ino);
	t.true(await backing.call('remove', ['d', {recursive: true}], T));
	t.true(await backing.call('remove', ['g'], T));
	t.deepEqual(await readdir(root), []);
});

// Only root can write into the reserved directory, which has mode 0.
testWith('root')('renames only to a free name, and resumes an interrupted rename', async t => {
	const {root, backing} = await setUp(t);
	const at = (...names: string[]): string => join(root, ...names);
	await mkdir(at('s'));
	await writeFile(at('s', 'f'), 'ours');
	await symlink('f', at('s', 'l'));
	const names = ['f', 'l'];
	const move = async (name: string) => backing.call('renameNoReplace', [`s/${name}`, name], T);
	const theirs: ReadonlyArray<() => Promise<unknown>> = [
		...names.map(name => async () => writeFile(at(name), 'theirs')),
		...names.map(name => async () => mkdir(at(name))),
		...names.map(name => async () => symlink('nowhere', at(name))),
	];
	for (const make of theirs) {
		await make();
		const name = (await readdir(root)).find(each => each !== 's')!;
		const before = await lstat(at(name), {bigint: true});
		t.false(await move(name));
		t.like(await lstat(at(name), {bigint: true}), {ino: before.ino, mode: before.mode});
		t.true((await readdir(at('s'))).includes(name));
		await rm(at(name), {recursive: true});
	}
	// State after an interruption: the file has both names.
	await link(at('s', 'f'), at('f'));
	await link(at('s', 'l'), at('l'));
	for (const name of names) t.true(await move(name));
	t.deepEqual(await readdir(root), ['f', 'l', 's']);
	t.is(await readFile(at('l'), 'utf8'), 'ours');
	t.deepEqual(await readdir(at('s')), []);
});

test('excludes another backing from a lock until it is released', async t => {
	const {root, backing} = await setUp(t);
	const other = openBacking({root});
	t.true(await backing.call('tryLock', ['l'], T));
	t.false(await other.call('tryLock', ['l'], T));
	t.true(await backing.call('unlock', ['l'], T));
	t.true(await other.call('tryLock', ['l'], T));
	t.false(await backing.call('tryLock', ['l'], T));
	await other[Symbol.asyncDispose]();
	t.true(await backing.call('tryLock', ['l'], T));
});

for (const action of ['unlock', 'close'])
	test(`${action} releases a lock whose descriptor a child process has inherited`, async t => {
		const {root, backing} = await setUp(t);
		await using other = openBacking({root});
		t.true(await backing.call('tryLock', ['l'], T));
		const fds = await readdir('/proc/self/fd');
		const targets = await Promise.all(fds.map(async fd => readlink(`/proc/self/fd/${fd}`).catch(() => '')));
		const child = spawn('cat', {
			stdio: ['pipe', 'ignore', 'ignore', Number(fds[targets.indexOf(join(root, 'l'))])],
		});
		t.teardown(() => void child.stdin?.end());
		await (action === 'unlock' ? backing.call('unlock', ['l'], T) : backing[Symbol.asyncDispose]());
		t.true(await other.call('tryLock', ['l'], T));
	});

/** Large enough that reading takes much longer than a millisecond. */
const BIG_BYTES = 1 << 26;
const withBigFile = async (t: ExecutionContext): Promise<{root: string; backing: Backing}> => {
	const made = await setUp(t);
	await writeFile(join(made.root, 'big'), Buffer.alloc(BIG_BYTES));
	return made;
};

const block = (ms: number): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

const becomesFree = async (other: Backing, file: string): Promise<boolean> => {
	for (const end = performance.now() + 30_000; performance.now() < end;) {
		if (await other.call('tryLock', [file], T)) return true;
		await delay(5);
	}
	return false;
};

const waitUntilResponsive = async (backing: Backing): Promise<void> => {
	for (const end = performance.now() + 60_000; backing.unresponsive && performance.now() < end;)
		await delay(5);
};

test.serial('fails calls at once while one is overdue, and recovers when it completes', async t => {
	const {backing} = await withBigFile(t);
	// A call that completed while this process was stalled counts as on time.
	while (!backing.unresponsive)
		await backing.call('read', ['big', BIG_BYTES], {timeoutMs: 1}).catch((error: unknown) => {
			t.is(getErrorCode(error), 'HEKAFS_TIMEOUT');
		});
	await t.throwsAsync(backing.call('list', [''], T), {code: 'HEKAFS_TIMEOUT'});
	await waitUntilResponsive(backing);
	t.deepEqual(await backing.call('list', [''], T), ['big']);
});

test.serial('never runs a call that timed out in the queue', async t => {
	const {root, backing} = await withBigFile(t);
	const first = backing.call('read', ['big', BIG_BYTES], T);
	await t.throwsAsync(backing.call('mkdir', ['late', 0o700], {timeoutMs: 1}), {code: 'HEKAFS_TIMEOUT'});
	t.false(backing.unresponsive, 'the running call is still within its deadline');
	t.is((await first)?.length, BIG_BYTES);
	t.true(await backing.call('mkdir', ['next', 0o700], T));
	t.deepEqual(await readdir(root), ['big', 'next']);
});

test.serial('fails the calls queued behind an overdue call', async t => {
	const {root, backing} = await withBigFile(t);
	const late = backing.call('read', ['big', BIG_BYTES], {timeoutMs: 1});
	const behind = backing.call('mkdir', ['behind', 0o700], T);
	const [a, b] = await Promise.allSettled([late, behind]);
	t.is(a.status, 'rejected');
	t.is(b.status, 'rejected');
	await waitUntilResponsive(backing);
	t.deepEqual(await readdir(root), ['big']);
});

test.serial(
	'leaks no lock after a timeout: a failed unlock runs later, and a late lock is released',
	async t => {
		const {root, backing} = await withBigFile(t);
		await using other = openBacking({root});
		const read = async (timeoutMs = T.timeoutMs): Promise<unknown> =>
			backing.call('read', ['big', BIG_BYTES], {timeoutMs}).catch(() => undefined);

		for (const file of ['silent', 'behind', 'own']) t.true(await backing.call('tryLock', [file], T));
		while (!backing.unresponsive) await read(1);
		await t.throwsAsync(backing.call('unlock', ['silent'], T), {code: 'HEKAFS_TIMEOUT'});
		t.true(await becomesFree(other, 'silent'));
		await waitUntilResponsive(backing);
		await Promise.allSettled([read(1), backing.call('unlock', ['behind'], T)]);
		t.true(await becomesFree(other, 'behind'));
		await waitUntilResponsive(backing);
		await Promise.allSettled([read(), read(), backing.call('unlock', ['own'], {timeoutMs: 1})]);
		t.true(await becomesFree(other, 'own'));

		// Locking takes several event loop iterations, each of which now exceeds the deadline.
		let isSlow = true;
		const stall = (): void => {
			block(3);
			if (isSlow) setImmediate(stall);
		};
		setImmediate(stall);
		await t.throwsAsync(backing.call('tryLock', ['late'], {timeoutMs: 1}), {code: 'HEKAFS_TIMEOUT'});
		isSlow = false;
		await waitUntilResponsive(backing);
		t.true(await becomesFree(other, 'late'));
	},
);

test.serial('does not count a blocked event loop against the deadline', async t => {
	const {root, backing} = await setUp(t);
	await writeFile(join(root, 'a'), 'content');
	const read = backing.call('read', ['a', 10], {timeoutMs: 1000});
	block(1100);
	t.is((await read)?.toString(), 'content');
});

test('rejects calls after it is closed, and can be closed twice', async t => {
	const {backing} = await setUp(t);
	const running = backing.call('list', [''], T);
	const outcome = t.throwsAsync(running, {code: 'HEKAFS_NOT_RUNNING'});
	await backing[Symbol.asyncDispose]();
	await outcome;
	await t.throwsAsync(backing.call('list', [''], T), {code: 'HEKAFS_NOT_RUNNING'});
	await backing[Symbol.asyncDispose]();
});

test('stays with the directory it opened, and does not treat a missing root as empty', async t => {
	const {root, backing} = await setUp(t);
	await backing.call('mkdir', ['first', 0o700], T);
	await rename(root, `${root}-moved`);
	t.teardown(async () => rm(`${root}-moved`, {recursive: true}));
	await using late = openBacking({root});
	await t.throwsAsync(late.call('list', [''], T), {code: 'HEKAFS_MOUNT_LOST'});
	await t.throwsAsync(late.call('read', ['a', 10], T), {code: 'HEKAFS_MOUNT_LOST'});
	await mkdir(root);
	t.deepEqual(await backing.call('list', [''], T), ['first']);
	t.deepEqual(await late.call('list', [''], T), []);
});

test('rejects a root that is not on the expected device', async t => {
	const {root} = await setUp(t);
	await using backing = openBacking({root, connection: 1_048_000});
	await t.throwsAsync(backing.call('list', [''], T), {code: 'HEKAFS_MOUNT_LOST'});
});

test('releases its locks after the running call when closed during one', async t => {
	const {root, backing} = await withBigFile(t);
	await using other = openBacking({root});
	t.true(await backing.call('tryLock', ['l'], T));
	const running = t.throwsAsync(backing.call('read', ['big', BIG_BYTES], T), {code: 'HEKAFS_NOT_RUNNING'});
	await backing[Symbol.asyncDispose]();
	await running;
	t.true(await becomesFree(other, 'l'));
});

test('names the operation and a relative path in errors, never a /proc/self/fd path', async t => {
	const {root, backing} = await setUp(t);
	await mkdir(join(root, 'd/e'), {recursive: true});
	t.is(
		describeError(await t.throwsAsync(backing.call('remove', ['d'], T))),
		`cannot remove d in ${root}: ENOTEMPTY: directory not empty, rmdir './d'`,
	);
	t.regex(
		describeError(await t.throwsAsync(backing.call('append', ['', Buffer.from('x'), 0o600], T))),
		/: EISDIR: open '\.'$/,
	);
	t.notRegex(
		describeError(await t.throwsAsync(backing.call('renameNoReplace', ['no', 'd/f'], T))),
		/\/proc\//,
	);
});
test('gives each user of a mount its own backing and closes them all together', async t => {
	const backings = new BackingPool({root: (await setUp(t)).root});
	const [one, other] = [backings.forUser('one'), backings.forUser('other')];
	t.is(backings.forUser('one'), one);
	t.not(one, other);
	await backings[Symbol.asyncDispose]();
	for (const backing of [one, other])
		await t.throwsAsync(backing.call('list', [''], T), {code: 'HEKAFS_NOT_RUNNING'});
});
