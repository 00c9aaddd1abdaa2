/** The journal of a real daemon: records of changes and their callers, across restarts and crashes. */
import {mkdirSync, rmSync, writeFileSync} from 'node:fs';
import {dirname} from 'node:path';
import {eventually, start} from '../support/child.ts';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;

interface LogLine {
	readonly kind: string;
	readonly operation?: string;
	readonly path?: string;
	readonly to?: string;
	readonly command?: string;
	readonly uid?: number;
	readonly counter?: number;
	readonly bytes?: number;
	readonly result?: string;
	readonly after?: {readonly size: number};
}

const parseLogLines = (stdout: string): LogLine[] =>
	stdout
		.split('\n')
		.filter(Boolean)
		.map(line => JSON.parse(line) as LogLine);

const readLog = async (daemon: LocalDaemon, ...args: string[]): Promise<LogLine[]> =>
	parseLogLines((await daemon.hfs('log', '--json', ...args)).stdout);

nativeTest(
	NEEDS,
	'records operation, path, caller and result of each change, and merges the writes of a handle',
	async t => {
		await using daemon = new LocalDaemon();
		await daemon.start();
		const made = await daemon.shell(
			'cd "$1" && for i in 1 2 3; do echo $i; done > a && mkdir d && mv a d/b && chmod 600 d/b && ln d/b l && ' +
				'ln -s b d/s && chmod 777 . && setpriv --reuid 1234 --regid 1234 --clear-groups touch u && ' +
				'setfattr -n user.x -v 1 l && truncate -s 1 l && rm d/s && cat l && ls -lR . && mkdir d/full && rmdir d 2>/dev/null; true',
		);
		t.is(made.exitCode, 0, made.stderr);
		const lines = await readLog(daemon);
		t.deepEqual(
			lines.map(({operation, path, to, uid}) => [operation, path, to ?? '', uid]),
			[
				['create', 'a', '', 0],
				['write', 'a', '', 0],
				['mkdir', 'd', '', 0],
				['rename', 'a', 'd/b', 0],
				['chmod', 'd/b', '', 0],
				['link', 'd/b', 'l', 0],
				['symlink', 'd/s', '', 0],
				['chmod', '', '', 0],
				['create', 'u', '', 1234],
				['utimes', 'u', '', 1234],
				['setxattr', 'l', '', 0],
				['truncate', 'l', '', 0],
				['unlink', 'd/s', '', 0],
				['mkdir', 'd/full', '', 0],
				['rmdir', 'd', '', 0],
			],
		);
		t.like(lines[1], {bytes: 6, command: 'sh'});
		t.like(lines.at(-1), {result: 'ENOTEMPTY', command: 'rmdir'});
		t.is((await readLog(daemon, '--user', '1234')).length, 2);
		t.deepEqual(
			(await readLog(daemon, '--path', `${daemon.mountpoint}/d`, '-n', '2')).map(line => line.operation),
			['mkdir', 'rmdir'],
		);
	},
);

soakTest(NEEDS, "a rename's record describes the moved file, even if that is replaced at once", async t => {
	await using daemon = new LocalDaemon();
	await daemon.start();
	const renames = `import os; [os.rename(name, 'f') for name in 'abc']`;
	const made = await daemon.shell(
		`cd "$1" && printf 1 >a && printf 22 >b && printf 333 >c && python3 -c "${renames}"`,
	);
	t.is(made.exitCode, 0, made.stderr);
	t.deepEqual(
		(await readLog(daemon)).filter(({operation}) => operation === 'rename').map(({after}) => after?.size),
		[1, 2, 3],
	);
});

soakTest(NEEDS, 'counters keep growing after a restart, and a gap after kill -9 is shown', async t => {
	await using daemon = new LocalDaemon();
	await daemon.start();
	await daemon.shell('echo 1 > "$1"/a');
	await daemon.stop();
	const killed = await daemon.start();
	await daemon.shell('echo 2 > "$1"/a');
	await waitFor(async () => (await readLog(daemon)).length === 4, {what: '4 records'});
	const before = await readLog(daemon);
	const counters = before.map(line => line.counter!);
	t.deepEqual(
		counters,
		counters.toSorted((a, b) => a - b),
	);
	t.is(new Set(counters).size, 4);
	killed.child.kill('SIGKILL');
	await killed.ended;
	await daemon.start();
	await daemon.shell('echo 3 > "$1"/a');
	const after = await readLog(daemon);
	t.deepEqual(
		after.slice(4).map(line => line.kind),
		['cut-off', 'record', 'record'],
	);
	t.true(after[5]!.counter! > before[3]!.counter!);
});

soakTest(NEEDS, 'the next hekafsd writes the records that a killed one had not flushed', async t => {
	await using daemon = new LocalDaemon();
	const killed = await daemon.start();
	// A file in place of the journal directory makes every journal write fail.
	const journals = `${daemon.backing}/.hekafs/journal`;
	mkdirSync(dirname(journals), {recursive: true});
	writeFileSync(journals, '');
	t.is((await daemon.shell('cd "$1" && mkdir d && rmdir d')).exitCode, 0);
	killed.child.kill('SIGKILL');
	await killed.ended;
	rmSync(journals);
	await daemon.start();
	await daemon.shell('mkdir "$1"/e');
	t.deepEqual(
		(await readLog(daemon)).map(({kind, operation, path}) =>
			path === undefined ? kind : `${operation!} ${path}`,
		),
		['mkdir d', 'rmdir d', 'cut-off', 'mkdir e'],
	);
});

soakTest(NEEDS, 'log --follow streams new records', async t => {
	await using daemon = new LocalDaemon();
	await daemon.start();
	await daemon.shell('echo 1 > "$1"/a');
	const [program, ...args] = daemon.hfsCommand('log', '--json', '--follow');
	const follower = start(program!, args);
	let output = '';
	follower.child.stdout!.on('data', (chunk: Buffer) => (output += chunk.toString()));
	const waitForLines = async (count: number): Promise<void> =>
		eventually(`${count} lines`, () => output.split('\n').length > count);
	await waitForLines(2);
	t.is((await daemon.shell('echo 2 > "$1"/b')).exitCode, 0);
	await waitForLines(4);
	await daemon.stop();
	const {code, stdout} = await follower.result;
	t.is(code, 5, 'a nonzero exit code lets a service manager restart it');
	const lines = parseLogLines(stdout);
	t.regex(JSON.stringify(lines.pop()), /^{"error":/);
	t.deepEqual(
		lines.map(line => line.path),
		['a', 'a', 'b', 'b'],
	);
});

soakTest(NEEDS, '.hekafs/version shows the version vector after a change', async t => {
	await using daemon = new LocalDaemon();
	await daemon.start();
	const version = async (): Promise<string> => (await daemon.shell('cat "$1"/.hekafs/version')).stdout;
	await daemon.shell('echo 1 > "$1"/a');
	await waitFor(async () => (await version()).includes(':'), {what: 'a version'});
	t.regex(await version(), /^[0-9a-f-]{36}:\d+\n$/);
});
