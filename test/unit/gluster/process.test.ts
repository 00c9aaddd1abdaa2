import {spawn} from 'node:child_process';
import {chmod, mkdtemp, realpath, rm, symlink, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {
	findProcess,
	findProcessesBelow,
	isAlive,
	parsePid,
	parsePidFileArgument,
	stopProcess,
} from '../../../src/gluster/process.ts';
import {parseStartTicks} from '../../../src/system/posix/process-status.ts';
import {testWith} from '../../support/privileged.ts';

test('accepts only one plausible number in a pid file', t => {
	t.is(parsePid('4711\n'), 4711);
	for (const text of ['', '0', '1', '-5', '12x', '1 2', '99999999999']) t.is(parsePid(text), undefined, text);
});

test('recognizes only GlusterFS command lines with a pid file', t => {
	t.is(parsePidFileArgument('/usr/sbin/glusterfsd\0-f\0v\0-p\0/run/b.pid\0'), '/run/b.pid');
	t.is(parsePidFileArgument('glusterfs\0-p\0/run/c.pid\0/mnt\0'), '/run/c.pid');
	for (const line of ['', 'vi\0-p\0/run/b.pid\0', 'glusterfs\0--volfile=x\0', 'glusterd\0-p\0/run/b.pid\0'])
		t.is(parsePidFileArgument(line), undefined, line);
});

test('parses the start time after any process name, and returns none for a zombie', t => {
	const rest = Array.from({length: 49}, (_, i) => String(i + 4)).join(' ');
	t.is(parseStartTicks(`12 (a b) c) S ${rest}`), '22');
	t.is(parseStartTicks(`12 (x) Z ${rest}`), undefined);
	t.is(parseStartTicks(''), undefined);
});

/** Starts a shell that passes for one of our glusterfs processes. */
const spawnFakeGlusterfs = async (
	t: {teardown: (f: () => Promise<void>) => void},
	{uid, way = ''}: {readonly uid?: number; readonly way?: string} = {},
) => {
	const directory = await realpath(await mkdtemp(join(tmpdir(), 'hekafs-process-')));
	const pidFile = join(directory, 'x.pid');
	const program = join(directory, 'glusterfs');
	await chmod(directory, 0o755);
	await symlink('/bin/sh', program);
	const child = spawn(program, ['-c', 'trap "" TERM; echo ready; read x', '-p', `${directory}/${way}x.pid`], {
		stdio: ['pipe', 'pipe', 'ignore'],
		...(uid !== undefined && {uid}),
	});
	await new Promise(resolve => child.stdout.once('data', resolve));
	t.teardown(async () => {
		child.kill('SIGKILL');
		await rm(directory, {recursive: true});
	});
	return {directory, pidFile, pid: child.pid!};
};

test('finds a process with or without its pid file, but not through a stale one', async t => {
	const {directory, pidFile, pid} = await spawnFakeGlusterfs(t);
	t.is((await findProcess(pidFile))?.pid, pid);
	await writeFile(pidFile, `${pid}\n`);
	t.is((await findProcess(pidFile))?.pid, pid);
	await writeFile(join(directory, 'other.pid'), `${pid}\n`);
	t.is(await findProcess(join(directory, 'other.pid')), undefined, 'the pid was reused');
	await writeFile(pidFile, `${process.pid}\n`);
	t.is((await findProcess(pidFile))?.pid, pid);
	t.deepEqual(
		(await findProcessesBelow(directory)).map(found => found.pid),
		[pid],
	);
	t.deepEqual(await findProcessesBelow(directory.slice(0, -1)), []);
});

test('ignores a process whose pid file path is not normalized', async t => {
	const fake = await spawnFakeGlusterfs(t, {way: '../../tmp/'});
	t.deepEqual(await findProcessesBelow(fake.directory), []);
});

/** Only root can start a process as another user. */
const asRoot = testWith('root');

asRoot('ignores a process of another user', async t => {
	const other = await spawnFakeGlusterfs(t, {uid: 65_534});
	t.deepEqual(await findProcessesBelow(other.directory), []);
});

test('escalates from SIGTERM to SIGKILL, and spares a process that reuses the pid', async t => {
	const {pidFile} = await spawnFakeGlusterfs(t);
	const found = await findProcess(pidFile);
	t.truthy(found);
	t.false(isAlive({...found!, startTicks: '1'}));
	await stopProcess({...found!, startTicks: '1', pidFile: '/nonexistent'});
	t.true(isAlive(found!));
	await stopProcess(found!, {termMs: 50});
	t.false(isAlive(found!));
});
