/** The test runner must not report a success that it has not seen. */
import {existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setImmediate} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {asNobody, repositoryPath} from '../support/programs.ts';
import {nativeTest, LAB} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';
import {listAffectedTests, SUBJECTS} from './changes.ts';
import {checkCitedTests, checkExecutedCommands} from './citations.ts';
import {type JobResult, runJob} from './job.ts';
import {toCheckResult} from './report.ts';
import {listEarlierFailures, openResults, saveResult} from './result-store.ts';
import {type Demand, runWithinCapacity} from './schedule.ts';
import {isNative, listTestFiles, toName} from './test-files.ts';
import {listJobs} from './tiers.ts';
import {calibrate, computeSlowdown, formatTimes, readTimes, SlowdownMeter, TIMES_FILE} from './times.ts';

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
		{name: 'sample', argv, files: ['test.mjs'], rows: ['sample'], load: 1},
		{directory, limitS: 120, signal: new AbortController().signal, onTest: () => undefined},
	);
};

test('counts passed, failed and skipped tests', async t => {
	const result = await runTests(
		t,
		`for (const n of [1, 2, 3]) test('t' + n, t => t.is(n, 1, 'the cause')); test.skip('s', () => {}); test.todo('d');`,
	);
	t.like(result, {passed: 1, failed: 2, titles: ['t1']});
	t.deepEqual(result.skipped, ['s', 'd']);
	t.regex(result.details, /the cause/);
});

test('the title of a slow test does not include its duration', async t => {
	const source = `test('slow (really)', async t => t.pass(await new Promise(r => setTimeout(r, 150))));`;
	t.like(await runTests(t, source), {passed: 1, titles: ['slow (really)']});
});

test('a file that cannot be loaded fails', async t => {
	t.like(await runTests(t, 'throw new Error()'), {passed: 0, failed: 1});
});

/** Runs jobs that end one by one in the order of their start, and returns the names that were running at each start. */
const traceSchedule = async (jobs: Record<string, Demand>, idleCpus = 0): Promise<string[]> => {
	const running = new Map<string, () => void>();
	const starts: string[] = [];
	let rounds = 0;
	await runWithinCapacity(
		Object.entries(jobs).map(([name, job]) => ({...job, name})),
		async ({name}) =>
			new Promise(resolve => {
				starts.push([...running.set(name, resolve).keys()].join(''));
			}),
		async () => {
			await setImmediate();
			const [oldest] = running;
			if (++rounds % 5 === 0 && oldest !== undefined) {
				running.delete(oldest[0]);
				oldest[1]();
			}
			return idleCpus;
		},
	);
	return starts;
};

test('starts further jobs only while the CPUs have idle time, and within the capacity', async t => {
	const jobs = {a: {load: 0.6}, b: {load: 0.6}, c: {load: 0.6}, d: {load: 0.6}};
	t.deepEqual(await traceSchedule(jobs), ['a', 'ab', 'bc', 'cd']);
	t.deepEqual(await traceSchedule(jobs, 1), ['a', 'ab', 'abc', 'bcd']);
});

test('only light jobs overtake a heavy one, and no job overtakes or runs beside one that excludes it', async t => {
	t.deepEqual(await traceSchedule({a: {load: 0.8}, H: {load: 1.6}, b: {load: 0.6}, c: {load: 0.25}}), [
		'a',
		'ac',
		'H',
		'b',
	]);
	t.deepEqual(
		await traceSchedule({
			X: {load: 0, native: 'exclusive'},
			S: {load: 0.3, native: 'sensitive'},
			T: {load: 0.3, native: 'sensitive'},
			c: {load: 0.3, native: 'cluster'},
			l: {load: 0.3, native: 'local'},
			u: {load: 0.3},
		}),
		['X', 'Xu', 'uS', 'uSl', 'lT', 'c'],
	);
});

test('a cluster reserves more CPUs while the machine is slow', t => {
	const table = {'cluster/undo': {wall: 100, cpu: 90}};
	const meter = new SlowdownMeter(table, 3);
	const [job] = listJobs({
		tier: 'native',
		files: ['native-tests/cluster/undo.test.ts'],
		isWhole: false,
		directory: '',
		ability: 'cluster',
		scratch: '',
		table,
		readSlowdown: () => meter.read(),
	});
	const slowLoad = job!.load;
	t.true(slowLoad > 0.9);
	meter.add(table);
	t.is(job!.load, slowLoad, 'one job does not decide');
	meter.add(table);
	t.is(job!.load, 0.9);
	t.true(computeSlowdown(calibrate(), 'computation 0.001 ms') > 1);
});

test('a change selects the tests of its folder, the users of a helper, or all tests if its path is unknown', t => {
	const select = (path: string): string[] => listAffectedTests([path]).filter(isNative).map(toName);
	t.deepEqual(select('src/store/transaction/gone.ts'), [
		'cluster/apply',
		'cluster/quota',
		'cluster/smoke',
		'crash/commit',
		'daemon/apply',
	]);
	t.deepEqual(select('native-tests/support/cluster/replacing.ts'), [
		'cluster/restart',
		'repair/resurrected-files',
	]);
	t.deepEqual(select('findings/README.md'), []);
	t.deepEqual(listAffectedTests(['package.json']), listTestFiles());
});

test('each native test is selected by some folder', t => {
	const selected = listAffectedTests([...Object.keys(SUBJECTS), 'native-tests/lab/lab.test.ts']);
	t.deepEqual(selected, listTestFiles());
});

test('the tables of subjects and of times name only what exists', t => {
	const names = listTestFiles().filter(isNative).map(toName);
	for (const [path, tests] of Object.entries(SUBJECTS)) {
		t.true(existsSync(path), path);
		for (const part of tests.match(/\S+/g) ?? [])
			t.true(
				names.some(name => `${name}.`.startsWith(part)),
				part,
			);
	}
	const {table, calibration} = readTimes();
	t.deepEqual(
		Object.keys(table).filter(row => !row.includes(' ') && !names.includes(row)),
		[],
	);
	t.is(formatTimes(table, calibration), readFileSync(TIMES_FILE, 'utf8'));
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
	const passed = new Map([
		['native-tests/a', ['a works (1s)']],
		['test/b', []],
	]);
	const table = [
		'`native-tests/a` "works"',
		'`test/b`',
		'`native-tests/`',
		'`native-tests/a`',
		'`native-tests/a` "works", "soak"',
	]
		.map((cell, i) => `| P${i} | text | ${cell} |`)
		.join('\n');
	t.deepEqual(checkCitedTests(table, passed, true), [
		'P1 cites no native test',
		'P2 cites native-tests/, which is no test file that has passed',
		'P3 cites native-tests/a without a title',
		'P4 cites "soak" of native-tests/a, which did not run',
	]);
	t.is(checkCitedTests('no table', passed, true).length, 1);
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
