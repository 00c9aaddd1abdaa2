/** The jobs of each tier of `run-tests`. Paths are relative to the clone, which must be the working directory. */
import {readdirSync, statSync} from 'node:fs';
import {join, resolve} from 'node:path';
import {otherGlusterPath} from '../support/programs.ts';
import {IS_FULL_SIZE, bySize} from '../support/size.ts';
import {type Job} from './job.ts';
import {CAPACITY} from './schedule.ts';

export const TIERS = [
	'quick',
	'all',
	'soak',
	'unit',
	'scenario',
	'native',
	'node-24',
	'other-gluster',
] as const;
type Tier = (typeof TIERS)[number];

/** The load of a native test file, by the first match. */
const LOADS: ReadonlyArray<readonly [RegExp, number]> = [
	// These count the machine's namespaces, drop its dentry cache, or need the next FUSE connection number.
	[/\/(lab\/lab|overlay\/leaks|gluster\/faults)\./, CAPACITY],
	// These saturate two CPUs, and require that no operation misses its deadline.
	[/\/(checker\/consistency|membership\/growth|cluster\/(lost-server|restart))\./, CAPACITY - 1],
	// On a saturated machine, leases expire before they are used, which costs requests.
	[/\/cluster\/request-budgets\./, CAPACITY - 1],
	// At the full size, this starts three clusters at once.
	[/\/commands\/bench\./, bySize({small: 2, full: CAPACITY})],
	// These run no cluster, and mostly wait.
	[
		/\/(gluster|fuse)\/|\/daemon\/(hooks|takeover-failure|service)\.|\/overlay\/(deadlines|hanging|appending)\./,
		1,
	],
	[/./, 2],
];

/** They use only third-party programs of the soak tier, so at the small size they register no test. */
const SOAK_FILES = /\/(commands\/(ansible|arm64)|cluster\/ctdb)\./;
/** The unit tests that scripts/coverage.sh measures. Coverage would slow the others down. */
const PURE = /\/unit\/(membership|cli\/doctor|fuse)\/|\/unit\/gluster\/volfile\./;
const SMOKE = /\/cluster\/smoke\./;
/** What the quick tier runs instead of a cluster, on a machine that can mount but cannot create a lab. */
const SINGLE_NODE = /\/(daemon\/history|overlay\/gate)\./;
const OTHER_GLUSTER =
	/\/(cluster\/smoke|membership\/further-name|gluster\/(brick-and-mount|durable-brick|hang-up))\./;
const SCHEDULES = bySize({small: 300, full: 10_000});

/** The small run of the checker must reach its minimums on a slow machine too (checker/workload.ts). */
const CHECKER_ENV = {
	HEKAFS_CHECKER_SLOWDOWN: process.env['HEKAFS_CHECKER_SLOWDOWN'] ?? bySize({small: '3', full: '1'}),
};

const AVA = ['node', 'node_modules/.bin/ava'];
/** With autogroup scheduling (sched(7)), only the nice value of the whole session counts against other sessions. */
const AT_IDLE_PRIORITY = [
	'sh',
	'-c',
	'{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec chrt --idle 0 "$@"',
	'sh',
];
/**
 * Saves CPU time at the small size: wakeups do not preempt (sched(7)), and malloc uses huge pages. The soak tier has
 * the interleavings of production.
 */
const FOR_THROUGHPUT = bySize({
	small: ['chrt', '--batch', '0', 'env', 'GLIBC_TUNABLES=glibc.malloc.hugetlb=1'],
	full: [],
});
const WITH_OTHER_GLUSTER = [
	'unshare',
	'--mount',
	'--propagation',
	'private',
	'sh',
	'-c',
	'mount -t overlay -o "lowerdir=$0:/usr" overlay /usr && exec "$@"',
	otherGlusterPath,
];

/** Lists the sources of all test files. */
const listTestFiles = (): string[] =>
	['test', 'native-tests']
		.flatMap(folder =>
			readdirSync(folder, {recursive: true, encoding: 'utf8'}).map(name => join(folder, name)),
		)
		.filter(path => path.endsWith('.test.ts'))
		.sort();

/** Lists the test files that register tests at this run's size. */
export const listRunnableFiles = (): string[] =>
	listTestFiles().filter(file => IS_FULL_SIZE || !SOAK_FILES.test(file));

/** Long files start first, or they would end the run alone. They are the large ones, and those that call long scripts. */
const estimateLength = (file: string): number =>
	/\/(commands\/(ansible|arm64|bench|package)|overlay\/posix|cluster\/differential)\./.test(file)
		? Number.MAX_SAFE_INTEGER
		: statSync(file).size;

const toCompiled = (file: string): string => `dist/${file.replace(/\.ts$/, '.js')}`;

/** Unit tests wait for half of their time, so it takes three files to keep two CPUs busy. */
const createUnitJob = (name: string, files: readonly string[]): Job => ({
	name,
	files,
	argv: [...AVA, '--concurrency=3', ...files.map(toCompiled)],
	load: CAPACITY,
});

const withCoverage = (job: Job, directory: string): Job => ({
	...job,
	argv: ['sh', '-c', 'NODE_V8_COVERAGE=$0 "$@" && scripts/coverage.sh "$0"', directory, ...job.argv],
});

const createNativeJob = (file: string): Job => ({
	name: file.replace(/^native-tests\/(.*)\.test\.ts$/, '$1'),
	files: [file],
	argv: [...FOR_THROUGHPUT, ...AVA, '--config=native-tests.config.js', toCompiled(file)],
	load: LOADS.find(([pattern]) => pattern.test(file))![1],
});

const onNode24 = (job: Job): Job => ({
	...job,
	name: `${job.name} with Node.js 24`,
	env: {PATH: `${resolve('packaging/node-24/bin')}:${process.env['PATH'] ?? ''}`},
});

const onOtherGluster = (job: Job): Job => ({
	...job,
	name: `${job.name} on the other GlusterFS`,
	argv: [...WITH_OTHER_GLUSTER, ...job.argv],
});

export interface Selection {
	readonly tier: Tier;
	/** Only test files whose path contains one of these run. Empty selects the whole tier. */
	readonly patterns: readonly string[];
	/** The run's results. It is empty unless the run is resumed. */
	readonly directory: string;
	/** The most that this machine can run. Only the quick tier adapts to it. */
	readonly ability: 'cluster' | 'mount' | 'unit';
	/** A temporary directory that lasts for the run. */
	readonly scratch: string;
}

/** Returns the selected jobs, in the order in which they should start. */
export const listJobs = ({tier, patterns, directory, ability, scratch}: Selection): Job[] => {
	const isWhole = patterns.length === 0;
	const isSelected = (path: string): boolean => isWhole || patterns.some(pattern => path.includes(pattern));
	const files = listRunnableFiles().filter(isSelected);
	const unitFiles = files.filter(file => file.startsWith('test/'));
	const nativeFiles = files
		.filter(file => file.startsWith('native-tests/'))
		.toSorted((a, b) => estimateLength(b) - estimateLength(a));
	const nativeJobs = (sample = /./): Job[] =>
		nativeFiles.filter(file => sample.test(file)).map(createNativeJob);

	const lint = isWhole
		? [{name: 'lint and format', argv: [...AT_IDLE_PRIORITY, 'npm', 'run', '--silent', 'lint'], load: 0}]
		: [];
	const plainUnit = unitFiles.length === 0 ? [] : [createUnitJob('unit', unitFiles)];
	const unit = isWhole
		? [
				withCoverage(
					createUnitJob(
						'unit with coverage',
						unitFiles.filter(file => PURE.test(file)),
					),
					join(scratch, 'coverage'),
				),
				createUnitJob(
					'unit',
					unitFiles.filter(file => !PURE.test(file)),
				),
			]
		: plainUnit;
	const schedules = files
		.filter(file => file === 'test/scenario/schedules.test.ts')
		.map(file => ({
			name: `${SCHEDULES} random schedules`,
			argv: [...AT_IDLE_PRIORITY, ...AVA, toCompiled(file), '--match=no schedule violates*'],
			env: {HEKAFS_SCHEDULES: String(SCHEDULES)},
			load: 0,
		}));
	const native = nativeJobs().map(job => ({
		...job,
		env: {
			HEKAFS_TEST_IMAGES: join(scratch, 'images'),
			...(job.name === 'checker/consistency' && CHECKER_ENV),
		},
	}));
	const node24 = (isWhole ? nativeJobs(SMOKE) : [...plainUnit, ...nativeJobs()]).map(onNode24);
	const otherGluster = nativeJobs(isWhole ? OTHER_GLUSTER : undefined).map(onOtherGluster);
	// One smoke test covers both, as on Debian 13. The package test runs Node.js 24 with the installed GlusterFS.
	const all = [...lint, ...unit, ...schedules, ...native, ...(isWhole ? otherGluster.map(onNode24) : [])];
	const crashes = {
		name: 'all crash cases',
		argv: [
			'node',
			'dist/native-tests/crash/main.js',
			'--no-report',
			'--continue',
			`--results=${directory}/crash-cases.jsonl`,
		],
		load: CAPACITY,
	};
	const jobs: Record<Tier, readonly Job[]> = {
		quick: [
			...lint,
			...plainUnit,
			...{cluster: nativeJobs(SMOKE), mount: nativeJobs(SINGLE_NODE), unit: []}[ability],
		],
		all,
		soak: all,
		unit: [...lint, ...unit],
		scenario: schedules,
		native,
		'node-24': node24,
		'other-gluster': otherGluster,
	};
	const sorted = jobs[tier].toSorted((a, b) => b.load - a.load);
	// The crash cases take over an hour, and would delay every other result.
	return tier === 'soak' && isSelected('native-tests/crash/main.ts') ? [...sorted, crashes] : sorted;
};
