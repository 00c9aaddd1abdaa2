/** The maintainer scripts of the Debian package, with their paths redirected to a scratch directory. */
import {spawn, spawnSync} from 'node:child_process';
import {once} from 'node:events';
import {
	chmodSync,
	existsSync,
	mkdirSync,
	mkdtempSync,
	readFileSync,
	realpathSync,
	rmSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test, {type ExecutionContext} from 'ava';
import {testWith} from '../support/privileged.ts';

const makeRoot = (t: ExecutionContext): string => {
	const root = realpathSync(mkdtempSync(join(tmpdir(), 'hekafs-packaging-')));
	t.teardown(() => rmSync(root, {recursive: true}));
	for (const path of ['etc/hekafs', 'run/hekafs', 'var/lib/hekafs', 'var/log/hekafs'])
		mkdirSync(join(root, path), {recursive: true});
	return root;
};

const runScript = (root: string, name: string, argument: string, owner = 'hekafs'): string => {
	const path = new URL(`../../../packaging/debian/${owner}.${name}`, import.meta.url);
	const text = readFileSync(path, 'utf8').replaceAll(/\/(?=(?:etc|run|usr|var)\/)/g, `${root}/`);
	return spawnSync('sh', ['-c', text, name, argument], {encoding: 'utf8'}).stderr;
};

/** Starts a program and waits for its first output. @returns The process and a promise of its exit. */
const start = async (t: ExecutionContext, command: string, ...args: readonly string[]) => {
	const child = spawn(command, args, {stdio: ['pipe', 'pipe', 'inherit']});
	t.teardown(() => child.kill('SIGKILL'));
	const ended = once(child, 'exit');
	await once(child.stdout, 'data');
	return {child, ended};
};

test('removal stops an orphaned brick, but not the brick of a running hekafsd', async t => {
	const root = makeRoot(t);
	const lock = join(root, 'run/hekafs/hekafsd.pid');
	writeFileSync(lock, '');
	const program = join(root, 'glusterfsd');
	writeFileSync(program, '#!/bin/sh\necho runs\nread -r line\n');
	chmodSync(program, 0o755);
	const brick = await start(t, program, '-p', join(root, 'run/hekafs/brick.pid'));
	const other = await start(t, program, '-p', join(root, 'run/gluster/brick.pid'));
	const daemon = await start(t, 'flock', lock, 'sh', '-c', 'echo runs; read -r line');
	runScript(root, 'prerm', 'remove');
	// A signalled process would have exited by now instead of reading to the end.
	daemon.child.stdin.end();
	await daemon.ended;
	t.is(brick.child.signalCode, null);
	runScript(root, 'prerm', 'remove');
	t.deepEqual(await brick.ended, [null, 'SIGTERM']);
	other.child.stdin.end();
	t.deepEqual(await other.ended, [1, null], 'an unrelated brick is left running');
});

test("purge keeps the directories that another installation's hekafsd uses", async t => {
	const root = makeRoot(t);
	const state = join(root, 'var/lib/hekafs');
	writeFileSync(join(state, 'hekafsd.pid'), '');
	const daemon = await start(t, 'flock', join(state, 'hekafsd.pid'), 'sh', '-c', 'echo runs; read -r line');
	t.regex(runScript(root, 'postrm', 'purge'), /are kept: a hekafsd of another installation is using them/);
	t.true(
		existsSync(state) && existsSync(join(root, 'var/log/hekafs')) && existsSync(join(root, 'run/hekafs')),
	);
	daemon.child.stdin.end();
	await daemon.ended;
	t.is(runScript(root, 'postrm', 'purge'), '');
	t.false(
		existsSync(state) || existsSync(join(root, 'var/log/hekafs')) || existsSync(join(root, 'run/hekafs')),
	);
});

test('removal leaves no private mount point, unless another installation uses it', async t => {
	const root = makeRoot(t);
	const lock = join(root, 'run/hekafs/hekafsd.pid');
	const daemon = await start(t, 'flock', lock, 'sh', '-c', 'echo runs; read -r line');
	runScript(root, 'postrm', 'remove');
	t.true(existsSync(join(root, 'etc/hekafs')));
	daemon.child.stdin.end();
	await daemon.ended;
	runScript(root, 'postrm', 'remove');
	t.false(existsSync(join(root, 'etc/hekafs')));

	mkdirSync(join(root, 'etc/hekafs'), 0o700);
	const installUnits = fileURLToPath(new URL('../../../packaging/install-units', import.meta.url));
	t.is(spawnSync(installUnits, ['--remove'], {env: {...process.env, DESTDIR: root}}).status, 0);
	t.false(existsSync(join(root, 'etc/hekafs')));
});

testWith('root')(
	"the follower's package removes a former mount point, but no directory of an admin or follower",
	t => {
		const survives = (mode: number, ...files: string[]): boolean => {
			const root = makeRoot(t);
			chmodSync(join(root, 'etc/hekafs'), mode);
			for (const file of files) writeFileSync(join(root, 'etc', file), '');
			mkdirSync(join(root, 'usr/lib/hekafs'), {recursive: true});
			writeFileSync(join(root, 'usr/lib/hekafs/etckeeper-ignore'), 'echo excluded >&2', {mode: 0o755});
			t.is(runScript(root, 'postinst', 'configure', 'hekafs-follower'), 'excluded\n');
			return existsSync(join(root, 'etc/hekafs'));
		};
		t.false(survives(0o700, 'hekafs.conf'));
		t.true(survives(0o700));
		t.true(survives(0o755, 'hekafs.conf'));
		t.true(survives(0o700, 'hekafs.conf', 'hekafs/file'));
	},
);

test('installation explains the handover if another hekafsd is running', async t => {
	const root = makeRoot(t);
	const lock = join(root, 'run/hekafs/hekafsd.pid');
	writeFileSync(lock, '4711\n');
	t.notRegex(runScript(root, 'postinst', 'configure'), /another installation/, 'no hekafsd is running');
	mkdirSync(join(root, 'etc/systemd/system'), {recursive: true});
	const unit = join(root, 'etc/systemd/system/hekafsd.service');
	writeFileSync(unit, 'ExecStart=/usr/local/lib/node_modules/hekafs/dist/bin/hekafsd.js\n');
	t.regex(runScript(root, 'postinst', 'configure'), /npm installation/);
	writeFileSync(unit, `ExecStart=${root}/usr/sbin/hekafsd\n`);
	t.notRegex(
		runScript(root, 'postinst', 'configure'),
		/npm installation/,
		"the admin's copy of the package's own unit",
	);
	rmSync(unit);
	symlinkSync('/dev/null', unit);
	t.notRegex(runScript(root, 'postinst', 'configure'), /npm installation/, 'masked');
	const daemon = await start(t, 'flock', lock, 'sh', '-c', 'echo runs; read -r line');
	t.regex(runScript(root, 'postinst', 'configure'), /another installation is running \(process 4711\)/);
	daemon.child.stdin.end();
	await daemon.ended;
});
