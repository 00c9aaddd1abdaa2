/** The test runner must not report a success that it has not seen. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setImmediate} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {asNobody, repositoryPath} from '../support/programs.ts';
import {nativeTest, LAB} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';
import {checkCitedTests, checkExecutedCommands} from './citations.ts';
import {type JobResult, runJob} from './job.ts';
import {toCheckResult} from './report.ts';
import {listEarlierFailures, openResults, saveResult} from './result-store.ts';
import {waitFor} from '../support/wait-for.ts';
import {CAPACITY, runWithinCapacity} from './schedule.ts';

const createDirectory = (t: ExecutionContext): string => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-runner-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	return directory;
};

/** Runs the real ava, because the runner parses its output. */
const runTests = async (t: ExecutionContext, source: string): Promise<JobResult> => {
	const directory = createDirectory(t);
	writeFileSync(join(directory, 'package.json'), '{}');
	writeFileSync(join(directory, 'test.mjs'), `import test from '${import.meta.resolve('ava')}'; ${source}`);
	const argv = ['env', '-C', directory, join(repositoryPath, 'node_modules/.bin/ava')];
	return runJob(
		{name: 'sample', argv, files: ['test.mjs'], load: 1},
		{directory, limitS: 120, signal: new AbortController().signal, onTest: () => undefined},
	);
};

test('counts passed, failed and skipped tests', async t => {
	const result = await runTests(
		t,
		`for (const n of [1, 2, 3]) test('t' + n, t => t.is(n, 1, 'the cause')); test.skip('s', () => {}); test.todo('d');`,
	);
	t.like(result, {passed: 1, failed: 2});
	t.deepEqual(result.skipped, ['s', 'd']);
	t.regex(result.details, /the cause/);
});

test('a file that cannot be loaded fails', async t => {
	t.like(await runTests(t, 'throw new Error()'), {passed: 0, failed: 1});
});

test('runs every job once, and fills the capacity without exceeding it', async t => {
	const totals: number[] = [];
	let total = 0;
	await runWithinCapacity(
		[CAPACITY - 1, 2, CAPACITY, 1].map(load => ({load})),
		async ({load}) => {
			totals.push((total += load));
			await setImmediate();
			total -= load;
		},
	);
	t.deepEqual(totals, [CAPACITY - 1, CAPACITY, 3, CAPACITY]);
});

test('starts a third job only when the CPUs have had spare time', async t => {
	const events: string[] = [];
	const samples = [false, false, true, false];
	let isOver = false;
	await runWithinCapacity(
		[1, 1, 1, 1, 0].map(load => ({load})),
		async ({load}) => {
			events.push(`load ${load}`);
			await waitFor(() => isOver, {what: 'all samples are taken'});
		},
		async () => {
			await setImmediate();
			const sample = samples.shift();
			isOver = sample === undefined;
			if (!isOver) events.push(sample === true ? 'spare' : 'busy');
			return sample === true;
		},
	);
	t.deepEqual(events, ['load 1', 'load 1', 'load 0', 'busy', 'busy', 'spare', 'load 1', 'busy', 'load 1']);
});

test('a resumed run repeats the jobs that failed or skipped a test, and a new run repeats all', t => {
	const directory = createDirectory(t);
	saveResult(directory, toCheckResult('a/passed', []));
	saveResult(directory, toCheckResult('a/failed', ['why']));
	saveResult(directory, {...toCheckResult('a/skipped', []), skipped: ['title']});
	t.deepEqual([...openResults(directory, true).keys()], ['a/passed']);
	t.deepEqual(listEarlierFailures(directory), ['a-failed.failed']);
	t.is(openResults(directory, false).size, 0);
});

test('reports a guarantee without a native test, and a cited test that did not run or pass', t => {
	const outcomes = new Map([
		['native-tests/a/good', true],
		['native-tests/a/bad', false],
		['test/good', true],
	]);
	const table = ['native-tests/a/good', 'test/good', 'native-tests/gone', 'native-tests/a/']
		.map((path, i) => `| P${i} | text | \`${path}\` |`)
		.join('\n');
	t.deepEqual(checkCitedTests(table, outcomes, true), [
		'P1 cites no native test',
		'P2 cites native-tests/gone, which did not run',
		'P3 cites native-tests/a/bad, which did not pass',
	]);
	t.is(checkCitedTests('no table', outcomes, true).length, 1);
});

test('reports each documented command that was not executed, and a needless exemption', t => {
	const documents = new Map([
		['doc', ['one', 'two'].map(id => ({id, command: id, heading: 'Use', host: null, shown: []}))],
	]);
	t.deepEqual(checkExecutedCommands(documents, new Set(['one']), []), ['doc, Use: no test executed: two']);
	t.deepEqual(checkExecutedCommands(documents, new Set(['one']), ['doc, Use']), []);
	t.is(checkExecutedCommands(documents, new Set(['one', 'two']), ['doc, Use']).length, 1);
});

for (const [what, prefix, expected] of [
	['root', asNobody, /^unit .*not root/],
	[
		'/dev/fuse',
		['unshare', '-m', 'sh', '-c', 'mount --bind /etc/passwd /dev/fuse && exec "$@"', 'sh'],
		/^unit \/dev\/fuse/,
	],
	['CAP_SYS_ADMIN', ['setpriv', '--bounding-set=-sys_admin', '--inh-caps=-all'], /^unit mounting/],
	['CAP_NET_ADMIN', ['setpriv', '--bounding-set=-net_admin', '--inh-caps=-all'], /^mount network/],
] as const)
	nativeTest([...LAB, 'fuse'], `names the cause on a machine without ${what}`, async t => {
		const script = `import('${import.meta.resolve('./machine.js')}').then(m => m.findLimitation('all')).then(l => console.log(l.ability, l.reason))`;
		t.regex(
			await runOrThrow([], [...prefix, process.execPath, '-e', script], {env: {TMPDIR: '/tmp'}}),
			expected,
		);
	});
