/** Supervised programs, such as hooks: their streams, their limits and their descendants. */
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import {existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {readFileOrEmpty} from '../../../../src/system/posix/process-status.ts';
import {runSupervised} from '../../../../src/system/subprocess/supervised.ts';
import {pollUntil} from '../../../../src/system/util/wait.ts';

const start = (t: ExecutionContext, script: string, limitMs = 60_000, input = Buffer.from('in\n')) => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-supervised-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const [program, pidFile] = [join(directory, 'program'), join(directory, 'pid')];
	writeFileSync(program, `#!/bin/sh -e\n${script}\n`, {mode: 0o755});
	const isChildAlive = (): boolean => existsSync(`/proc/${readFileSync(pidFile, 'utf8').trim()}`);
	return {...runSupervised(program, {env: {PID: pidFile}, input, limitMs}), program, pidFile, isChildAlive};
};

/** Waits until a process is gone, or is a zombie, which an init in a container may not reap. */
const hasEnded = async (pidFile: string): Promise<boolean> => {
	const status = `/proc/${readFileSync(pidFile, 'utf8').trim()}/status`;
	return pollUntil(() => !/^State:\t[^Z]/m.test(readFileOrEmpty(status)), {
		intervalMs: 10,
		timeoutMs: 30_000,
	});
};

/** Starts an orphan in another session, without the environment, and waits until it runs. */
const DAEMONIZE = `(setsid env -i sh -c "echo \\$\\$ >$PID.new; mv $PID.new $PID; exec sleep 600" &); until [ -e $PID ]; do sleep 0.01; done`;

test('a supervised program may print any amount, and need not read its input', async t => {
	const {code, output} = await start(
		t,
		'echo first; head -c 5M /dev/zero; echo last; exit 7',
		60_000,
		Buffer.alloc(1 << 20),
	).ended;
	t.is(code, 7);
	t.true(output.startsWith('first\n') && output.length < 1 << 18);
});

test('a supervised program can open its standard streams, and has no further limits', async t => {
	const script =
		'cat /dev/stdin >/dev/stderr; ulimit -d >/dev/stdout; ls /proc/$$/fd | grep -c "^[3-9]$" || true';
	t.like(await start(t, script).ended, {code: 0, output: 'in\nunlimited\n0\n', killed: 0});
});

test('a daemonized descendant ends with the program', async t => {
	const {ended, isChildAlive} = start(t, DAEMONIZE);
	t.like(await ended, {code: 0, killed: 1});
	t.false(isChildAlive());
});

test('a daemonized descendant ends at the time limit', async t => {
	const {ended, isChildAlive} = start(t, `${DAEMONIZE}; sleep 600`, 3000);
	t.like(await ended, {code: null, how: 'timed out after 3 s'});
	t.false(isChildAlive());
});

test('a daemonized descendant ends when the program is killed', async t => {
	const {ended, kill, pidFile, isChildAlive} = start(t, `${DAEMONIZE}; sleep 600`);
	t.true(await pollUntil(() => existsSync(pidFile), {intervalMs: 10, timeoutMs: 60_000}));
	kill();
	t.like(await ended, {code: null, how: 'killed by SIGKILL'});
	t.false(isChildAlive());
});

test('a supervised program sees its orphan disappear', async t => {
	const script = `${DAEMONIZE}; kill $(cat $PID); while [ -e /proc/$(cat $PID) ]; do sleep 0.01; done`;
	t.like(await start(t, script).ended, {code: 0, killed: 0});
});

test('a supervised program ends if its supervisor is killed', async t => {
	const {ended, pidFile} = start(t, 'echo $$ >$PID; read -r line; kill -9 $PPID; exec sleep 600');
	t.like(await ended, {code: null, how: 'killed by SIGKILL'});
	t.true(await hasEnded(pidFile));
});

test('a supervised program ends if the process that has started it is killed', async t => {
	const {ended, program, pidFile} = start(
		t,
		'[ -z "$PARENT" ] || { echo $$ >$PID; kill -9 $PARENT; exec sleep 600; }',
	);
	await ended;
	const module = import.meta.resolve('../../../../src/system/subprocess/supervised.js');
	const script = `import('${module}').then(({runSupervised}) => runSupervised('${program}',
		{env: {PID: '${pidFile}', PARENT: String(process.pid)}, input: Buffer.alloc(0), limitMs: 600_000}))`;
	t.deepEqual(await once(spawn(process.execPath, ['-e', script], {stdio: 'ignore'}), 'exit'), [
		null,
		'SIGKILL',
	]);
	t.true(await hasEnded(pidFile));
});

test('a supervised program needs no program in PATH', async t => {
	const {ended, program} = start(t, 'echo ran');
	await ended;
	const options = {env: {PATH: '/nonexistent'}, input: Buffer.alloc(0), limitMs: 60_000};
	t.like(await runSupervised(program, options).ended, {code: 0, output: 'ran\n', killed: 0});
});
