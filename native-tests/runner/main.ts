/**
 * The part of `run-tests` that follows the build: `node main.js [OPTION...] SCRATCH TIER [ARGUMENT...]`, in the clone.
 * Writes the numbers of passed, failed and skipped tests to SCRATCH/counts.
 */
import {setMaxListeners} from 'node:events';
import {mkdirSync, readFileSync, symlinkSync, writeFileSync} from 'node:fs';
import {join, resolve} from 'node:path';
import {parseArgs} from 'node:util';
import {listDocuments, readDocumentedCommands} from '../support/documents/documented.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';
import {listAffectedTests, listChangedFiles} from './changes.ts';
import {checkCitedTests, checkExecutedCommands, NOT_RUN_VERBATIM, RUN_IN_SOAK} from './citations.ts';
import {type Job, type JobResult, runJob} from './job.ts';
import {findLimitation} from './machine.ts';
import {collectTimes, describeTimes, formatReport, isComplete, listSkipped, toCheckResult} from './report.ts';
import {listEarlierFailures, openResults, saveResult} from './result-store.ts';
import {runWithinCapacity} from './schedule.ts';
import {isNative, isSoakOnly, listTestFiles, toName} from './test-files.ts';
import {CRASH_CASES, listJobs, TIERS} from './tiers.ts';
import {
	calibrate,
	computeSlowdown,
	formatTimes,
	readTimes,
	SlowdownMeter,
	sumTimes,
	TIMES_FILE,
} from './times.ts';

/** Only ends a job that hangs. A job without load runs at idle priority, and may take three times as long. */
const JOB_LIMIT_S = bySize({small: 1500, full: 86_400});

const {values, positionals} = parseArgs({
	options: {resume: {type: 'boolean', default: false}, 'save-times': {type: 'boolean', default: false}},
	allowPositionals: true,
});
const [scratch = '', tierName, ...operands] = positionals;
const tier = TIERS.find(name => name === tierName);
if (tier === undefined) throw new Error('start this program with ./run-tests');
const patterns = tier === 'changed' ? [] : operands;
const recorded = readTimes();
// A selection must not discard the results that --resume needs, and a user cannot replace those of root.
const directory = resolve(
	`test-results${process.getuid?.() === 0 ? '' : '-user'}`,
	patterns.length === 0 ? tier : `${tier}-selection`,
);

// Tests start Python hundreds of times, and a version manager's shim takes eight times as long as the system's Python.
// If that is missing, the search in PATH skips the dangling link.
mkdirSync(join(scratch, 'bin'));
symlinkSync('/usr/bin/python3', join(scratch, 'bin/python3'));
process.env['PATH'] = `${join(scratch, 'bin')}:${process.env['PATH'] ?? ''}`;

const say = (text: string): void => void process.stdout.write(`${text}\n`);

const calibration = calibrate();
say(`— this machine: ${calibration}\n— the machine of ${TIMES_FILE}: ${recorded.calibration}`);
const slowdown = new SlowdownMeter(recorded.table, computeSlowdown(calibration, recorded.calibration));

const interruption = new AbortController();
const {signal} = interruption;
setMaxListeners(0, signal);
for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => interruption.abort());
process.stdout.on('error', () => interruption.abort());

const runJobs = async (jobs: readonly Job[]): Promise<JobResult[]> => {
	const earlier = openResults(directory, values.resume);
	const results = jobs.flatMap(({name}) => earlier.get(name) ?? []);
	if (values.resume)
		say(
			`— ${results.length} of ${jobs.length} jobs passed earlier, and are not repeated even if the code has changed`,
		);
	await runWithinCapacity(
		jobs.filter(({name}) => !earlier.has(name)),
		async job => {
			if (signal.aborted) return;
			const result = await runJob(job, {
				directory,
				limitS: JOB_LIMIT_S * (job.load === 0 ? 3 : 1),
				signal,
				onTest: say,
			});
			// An interruption is no failure of the job.
			if (interruption.signal.aborted) return;
			saveResult(directory, result);
			results.push(result);
			slowdown.add(result.times);
			say(
				`${result.failed === 0 ? '✔' : `${result.details}\n✘`} ${job.name} (${describeTimes(sumTimes(result.times))}; ${results.length} of ${jobs.length})`,
			);
		},
	);
	const table = collectTimes(results);
	const [took, expected] = [sumTimes(table), sumTimes(recorded.table, Object.keys(table))];
	say(`— all jobs together: ${describeTimes(took)}; in ${TIMES_FILE}: ${describeTimes(expected)}`);
	say(`— the logs are in ${directory}`);
	for (const name of listEarlierFailures(directory)) say(`— failed before the run was resumed: see ${name}`);
	return results;
};

const checkDocuments = (results: readonly JobResult[]): JobResult[] => {
	const passed = new Map(
		results.filter(isComplete).flatMap(({files, titles}) =>
			files.map(file => {
				// The titles in a suite of native tests begin with their file.
				const prefix = files.length > 1 && isNative(file) ? `${toName(file)} › ` : '';
				return [file, titles.filter(title => title.startsWith(prefix))] as const;
			}),
		),
	);
	// CI omits the slow tests of workarounds, so it checks only that their files still have the cited titles.
	const existing = new Map(
		listTestFiles().map(file => [file, [...(passed.get(file) ?? []), readFileSync(file, 'utf8')]]),
	);
	const checkTable = (
		path: string,
		titles: ReadonlyMap<string, readonly string[]>,
		needsNative: boolean,
	): JobResult =>
		toCheckResult(
			`the tests that ${path} cites ${titles === passed ? 'have passed' : 'exist'}`,
			checkCitedTests(readFileSync(path, 'utf8'), titles, needsNative),
		);
	const documents = new Map(listDocuments().map(path => [path, readDocumentedCommands(path)]));
	const executed = new Set(results.flatMap(result => result.executed));
	return [
		checkTable('docs/design/INVARIANTS.md', passed, true),
		checkTable('docs/design/GLUSTER.md', tier === 'all' ? existing : passed, false),
		toCheckResult(
			'every documented command was executed',
			checkExecutedCommands(documents, executed, [
				...Object.keys(NOT_RUN_VERBATIM),
				...(tier === 'all' ? RUN_IN_SOAK : []),
			]),
		),
	];
};

/** Lists the test files that a change can affect, and names the others. */
const selectChanged = (commit = 'HEAD'): string[] => {
	const changed = listChangedFiles(commit);
	const affected = listAffectedTests(changed);
	const omitted = listTestFiles().filter(file => isNative(file) && !affected.includes(file));
	say(`— files that differ from ${commit}: ${changed.length}`);
	say(
		`— left out: ${[...omitted.map(toName), 'the other GlusterFS', 'all crash cases', 'the full size'].join(', ')}`,
	);
	return affected;
};

const saveTimes = (results: readonly JobResult[]): JobResult => {
	// The row of a file that CI runs must not include the file's tests of `soak`.
	const hasSoakTests = HAS_SOAK_TESTS || tier === 'changed';
	const table = collectTimes(
		results.filter(result => isComplete(result) && (!hasSoakTests || result.files.some(isSoakOnly))),
	);
	const isUsable = tier !== 'soak' && sumTimes(table).cpu > 0;
	if (isUsable) writeFileSync(TIMES_FILE, formatTimes({...recorded.table, ...table}, calibration));
	return toCheckResult(
		`${TIMES_FILE} is saved`,
		isUsable ? [] : ['this needs the small size, root and cgroup v2'],
	);
};

const runTier = async (): Promise<JobResult[]> => {
	const limitation = await findLimitation(tier === 'quick' ? 'smoke' : 'all');
	const files = tier === 'changed' ? selectChanged(operands[0]) : [...listTestFiles(), CRASH_CASES];
	const selectJobs = (parts: readonly string[]): Job[] =>
		listJobs({
			tier,
			files: files.filter(file => parts.length === 0 || parts.some(part => file.includes(part))),
			isWhole: parts.length === 0,
			directory,
			ability: limitation?.ability ?? 'cluster',
			scratch,
			table: recorded.table,
			readSlowdown: () => slowdown.read(),
		});
	const jobs = selectJobs(patterns);
	// A mistyped pattern must not look like tests that passed.
	const unmatched = patterns.filter(pattern => selectJobs([pattern]).length === 0);
	if (unmatched.length > 0)
		return [
			toCheckResult(
				'the selection',
				unmatched.map(
					pattern =>
						`no test file of the tier "${tier}" has "${pattern}" in its path${tier === 'soak' ? '' : '; the tier "soak" has further files'}`,
				),
			),
		];
	const omitted: JobResult[] = [];
	if (limitation !== undefined && (tier === 'quick' || tier === 'changed')) {
		const text = `${limitation.ability === 'unit' ? 'all tests with mounts' : 'the tests on several nodes'}, because ${limitation.reason}`;
		say(`— skipping ${text}`);
		omitted.push({...toCheckResult('native', []), passed: 0, skipped: [text]});
	} else if (
		limitation !== undefined &&
		(limitation.ability === 'unit' || patterns.length === 0) &&
		jobs.some(({files}) => files?.[0]?.startsWith('native-tests/'))
	)
		return [
			toCheckResult('the prerequisites', [
				`cannot run native tests, because ${limitation.reason}`,
				'Without arguments, ./run-tests runs what this machine allows.',
			]),
		];
	const results = await runJobs(jobs);
	if (signal.aborted)
		return [...results, toCheckResult('the run', ['it was interrupted; add --resume to continue it'])];
	const checks =
		tier === 'all' || tier === 'soak'
			? [
					toCheckResult('no test was skipped', listSkipped(results)),
					...(patterns.length === 0 ? checkDocuments(results) : []),
				]
			: [];
	if (values['save-times']) checks.push(saveTimes(results));
	for (const {name} of checks.filter(isComplete)) say(`✔ ${name}`);
	return [...results, ...checks, ...omitted];
};

const results = await runTier();
for (const line of formatReport(results)) say(line);
const sum = (key: 'passed' | 'failed'): number => results.reduce((total, result) => total + result[key], 0);
writeFileSync(join(scratch, 'counts'), `${sum('passed')} ${sum('failed')} ${listSkipped(results).length}\n`);
