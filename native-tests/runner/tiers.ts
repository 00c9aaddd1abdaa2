/** The jobs of each tier of `run-tests`. Paths are relative to the clone, which must be the working directory. */
import {join} from 'node:path';
import {otherGlusterPath} from '../support/programs.ts';
import {HAS_SOAK_TESTS, IS_FULL_SIZE, bySize} from '../support/size.ts';
import {type Job} from './job.ts';
import {CAPACITY, type Demand} from './schedule.ts';
import {canJoinSuite, isNative, isSoakOnly, toCompiled, toName} from './test-files.ts';
import {sumTimes, type TimeTable} from './times.ts';

export const TIERS = [
	'quick',
	'changed',
	'all',
	'soak',
	'unit',
	'scenario',
	'native',
	'other-gluster',
] as const;
type Tier = (typeof TIERS)[number];

/**
 * Native test files that run in one process, in this order, and so share their cluster. A file that destroys the cluster
 * is last. The suites apply only to CI's tests: those of `soak` need many shapes, and need not clean up.
 */
const SUITES: Readonly<Record<string, readonly string[]>> = {
	'one server': [
		'overlay/passthrough',
		'overlay/extremes',
		'overlay/random',
		'overlay/posix',
		'cluster/hung-mount',
	],
	'three servers, reads': ['cluster/scopes', 'cluster/locked-updates', 'cluster/markers', 'cluster/watchers'],
	'three servers, writes': ['overlay/two-nodes', 'cluster/quota', 'cluster/no-quorum'],
	'three servers, commits': ['crash/commit', 'cluster/apply'],
	'three servers, repairs': ['repair/purge', 'cluster/locks', 'repair/resurrected-files'],
	'three servers under load': ['cluster/restart', 'cluster/lost-server'],
	'three servers with small disks': ['repair/full-disk', 'repair/xattr-budget'],
	'four nodes with small disks': ['cluster/nearly-full', 'cluster/bad-disk'],
	'four nodes': ['cluster/frozen-node', 'cluster/lost-calls', 'security/revocation', 'recovery/recover'],
};

/** These drop the machine's dentry cache, or need the next FUSE connection number. */
const EXCLUSIVE = /\/(overlay\/leaks|gluster\/faults)\./;
/** On a saturated machine, these would miss deadlines of hekafsd, or lose leases and so exceed their budgets. */
const SENSITIVE =
	/\/(checker\/consistency|membership\/growth|cluster\/(bad-disk|cut-link|lost-server|restart|request-budgets))\./;
/** These start no cluster. */
const LOCAL = new RegExp(
	[
		'(daemon|fuse|gluster|runner)/',
		'commands/(etckeeper|install|man-pages|mount-helper)',
		'overlay/(appending|deadlines|gate|generations|gluster-meta|hanging|large-writes|mirror|watchers)',
	]
		.map(name => `/${name}`)
		.join('|'),
);
/**
 * At the full size, the benchmark starts three clusters at once. The fault schedules then use the default
 * `--write-wait`, which a heal outlasts if their four nodes share two CPUs with another job.
 */
const NEEDS_ALL_CPUS = /\/(commands\/bench|cluster\/fault-schedules)\./;
/** These run without `FOR_THROUGHPUT`, as HekaFS does in production. */
const AS_SHIPPED = /\/(checker\/consistency|cluster\/smoke|commands\/(guides|package))\./;

/** Unit test files that mostly wait. Each gets a worker, in which its tests overlap. */
const WAITING = new RegExp(
	[
		'bundle',
		'cli/hfs-config',
		'cluster/api/(control|peer-client|server)',
		'examples/\\w+',
		'gluster/brick-inspector',
		'grants/(dial|receive-window)',
		'overlay/(guard|spare-root-thread)',
		'repair/seed/passes',
		'store/mirror/(follower|random-changes)',
	]
		.map(name => `/${name}\\.test\\.ts$`)
		.join('|'),
);
/** The unit tests that scripts/coverage.sh measures. Coverage would slow the others down. */
const PURE = /\/unit\/(membership|cli\/doctor|fuse)\/|\/unit\/gluster\/volfile\./;
/** Each unit test file belongs to the first of these jobs that matches it. */
const UNIT_JOBS = {
	'unit, waiting': WAITING,
	'unit, pure code': PURE,
	'unit, store': /\/unit\/store\//,
	'unit, overlay and system': /\/unit\/(deploy|overlay|system)\//,
	'unit, cli and repair': /\/unit\/(cli|repair)\//,
	'unit, scenarios and the rest': /./,
};

const SMOKE = /\/cluster\/smoke\./;
/** What the quick tier runs instead of a cluster, on a machine that can mount but cannot create a lab. */
const SINGLE_NODE = /\/(daemon\/history|overlay\/gate)\./;
const OTHER_GLUSTER =
	/\/(cluster\/smoke|membership\/further-name|gluster\/(brick-and-mount|directory-heal|durable-brick|hang-up))\./;
/** A program that `soak` runs, and that patterns select like a test file. */
export const CRASH_CASES = 'native-tests/crash/main.ts';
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

const SUITE = 'dist/native-tests/runner/suite.js';

type UnscheduledJob = Omit<Job, 'load'>;

const createUnitJobs = (files: readonly string[]): UnscheduledJob[] =>
	Object.entries(UNIT_JOBS).flatMap(([name, pattern]) => {
		const own = files.filter(file => Object.values(UNIT_JOBS).find(each => each.test(file)) === pattern);
		const separate = own.filter(file => pattern === WAITING || !canJoinSuite(file));
		const joined = own.filter(file => !separate.includes(file));
		const commands = [
			...(joined.length > 0 ? [['--serial', SUITE, '--', ...joined]] : []),
			...(separate.length > 0 ? [['--concurrency=4', ...separate.map(toCompiled)]] : []),
		];
		const script = commands.map(args => `${[...AVA, ...args].join(' ')} || code=$?; `).join('');
		return own.length === 0
			? []
			: {name, rows: [name], files: own, argv: ['sh', '-c', `code=0; ${script}exit $code`]};
	});

const withCoverage = (job: UnscheduledJob, directory: string): UnscheduledJob => ({
	...job,
	argv: ['sh', '-c', 'NODE_V8_COVERAGE=$0 "$@" && scripts/coverage.sh "$0"', directory, ...job.argv],
});

const classify = (files: readonly string[]): NonNullable<Demand['native']> => {
	if (files.some(file => EXCLUSIVE.test(file))) return 'exclusive';
	if (files.some(file => SENSITIVE.test(file))) return 'sensitive';
	return files.every(file => LOCAL.test(file)) ? 'local' : 'cluster';
};

const createNativeJob = (files: readonly string[], name = toName(files[0]!)): UnscheduledJob => ({
	name,
	rows: files.map(toName),
	files,
	argv: [
		...(files.some(file => AS_SHIPPED.test(file)) ? [] : FOR_THROUGHPUT),
		...AVA,
		'--config=native-tests.config.js',
		...(files.length === 1 ? files.map(toCompiled) : [SUITE, '--', ...files]),
	],
	native: classify(files),
});

/** Returns a job for each suite, and for each file that is in none. */
const createSuiteJobs = (files: readonly string[]): UnscheduledJob[] => {
	const suites = Object.entries(SUITES).flatMap(([name, members]) => {
		const own = members.flatMap(member => files.filter(file => toName(file) === member));
		return own.length < 2 ? [] : createNativeJob(own, name);
	});
	const others = files.filter(file => !suites.some(job => job.files!.includes(file)));
	return [...suites, ...others.map(file => createNativeJob([file]))];
};

const rename = (job: UnscheduledJob, suffix: string): UnscheduledJob => ({
	...job,
	name: `${job.name} ${suffix}`,
	rows: [`${job.name} ${suffix}`],
});

const onOtherGluster = (job: UnscheduledJob): UnscheduledJob => ({
	...rename(job, 'on the other GlusterFS'),
	argv: [...WITH_OTHER_GLUSTER, ...job.argv],
});

/** A cluster is far busier at times than on average, and at the full size than in the table of times. */
const LEAST_LOADS = {local: 0.2, cluster: bySize({small: 0.55, full: 0.8}), sensitive: 1.3};

/** The number of CPUs that a job uses while it computes. */
const COMPUTING_LOAD = 1.6;

/** Returns the number of CPUs to reserve for a job. A slower machine computes for longer, but waits no longer. */
const estimateLoad = (
	{files = [], rows, native, argv}: UnscheduledJob,
	{table, readSlowdown}: Selection,
): number => {
	if (native === 'exclusive' || argv.includes(AT_IDLE_PRIORITY[2]!)) return 0;
	if (IS_FULL_SIZE && files.some(file => NEEDS_ALL_CPUS.test(file))) return CAPACITY;

	const {wall, cpu} = sumTimes(table, rows);
	const least = LEAST_LOADS[native ?? 'local'];
	const load = Math.max(least, cpu / wall);
	// A unit test computes on one thread, and has no deadline of hekafsd to meet.
	const slowdown = native === undefined ? 1 : readSlowdown();
	const computingShare = Math.min(1, load / COMPUTING_LOAD);
	return Math.max(least, (load * slowdown) / (1 + computingShare * (slowdown - 1)));
};

/** Orders jobs: those that restrict the others come first, and then the long ones, which would otherwise end the run alone. */
const planJobs = (jobs: readonly UnscheduledJob[], selection: Selection): Job[] => {
	const {table} = selection;
	const rank = ({load, native}: Job): number => [load === 0, native === 'sensitive', true].indexOf(true);
	return jobs
		.map(job => ({
			...job,
			get load() {
				return estimateLoad(job, selection);
			},
		}))
		.sort((a, b) => rank(a) - rank(b) || sumTimes(table, b.rows).wall - sumTimes(table, a.rows).wall);
};

export interface Selection {
	readonly tier: Tier;
	/** The test files among which the tier selects. */
	readonly files: readonly string[];
	/** Whether the user has given no pattern. Only then do lint and coverage run. */
	readonly isWhole: boolean;
	/** The run's results. It is empty unless the run is resumed. */
	readonly directory: string;
	/** The most that this machine can run. Only the tiers `quick` and `changed` adapt to it. */
	readonly ability: 'cluster' | 'mount' | 'unit';
	/** A temporary directory that lasts for the run. */
	readonly scratch: string;
	readonly table: TimeTable;
	/** Returns how many times as long this machine now computes as that of the table. */
	readonly readSlowdown: () => number;
}

/** Returns the selected jobs, in the order in which they should start. */
export const listJobs = (selection: Selection): Job[] => {
	const {tier, files, isWhole, directory, ability, scratch} = selection;
	const hasSoakTests = HAS_SOAK_TESTS || tier === 'changed';
	const nativeFiles = files.filter(
		file => isNative(file) && file !== CRASH_CASES && (hasSoakTests || !isSoakOnly(file)),
	);
	const nativeJobs = (sample = /./): UnscheduledJob[] =>
		nativeFiles.filter(file => sample.test(file)).map(file => createNativeJob([file]));

	const createCheck = (name: string, ...argv: readonly string[]): UnscheduledJob => ({
		name,
		rows: [name],
		argv,
	});
	const lint = isWhole ? [createCheck('lint and format', 'npm', 'run', '--silent', 'lint')] : [];
	const plainUnit = createUnitJobs(files.filter(file => !isNative(file)));
	const unit = plainUnit.map(job =>
		isWhole && PURE.test(job.files![0]!) ? withCoverage(job, join(scratch, 'coverage')) : job,
	);
	const schedules = files
		.filter(file => file === 'test/scenario/schedules.test.ts')
		.map(file => ({
			...createCheck(
				'random schedules',
				...AT_IDLE_PRIORITY,
				...AVA,
				toCompiled(file),
				'--match=no schedule violates*',
			),
			env: {HEKAFS_SCHEDULES: String(SCHEDULES)},
		}));
	const native = (hasSoakTests ? nativeJobs() : createSuiteJobs(nativeFiles)).map(job => ({
		...job,
		env: {
			HEKAFS_TEST_IMAGES: join(scratch, 'images'),
			...(hasSoakTests && {HEKAFS_TEST_SOAK: '1'}),
			...(job.name === 'checker/consistency' && CHECKER_ENV),
		},
	}));
	const otherGluster = nativeJobs(isWhole ? OTHER_GLUSTER : undefined).map(onOtherGluster);
	// The smoke test runs only on the other GlusterFS. The guides and the package run with the installed GlusterFS.
	const withoutSmoke = native.filter(({name}) => hasSoakTests || !isWhole || name !== 'cluster/smoke');
	const all = [...lint, ...unit, ...schedules, ...withoutSmoke, ...(isWhole ? otherGluster : [])];
	const jobs: Record<Tier, readonly UnscheduledJob[]> = {
		quick: [
			...lint,
			...plainUnit,
			...{cluster: nativeJobs(SMOKE), mount: nativeJobs(SINGLE_NODE), unit: []}[ability],
		],
		changed: [...lint, ...unit, ...schedules, ...(ability === 'cluster' ? native : [])],
		all,
		soak: all,
		unit: [...lint, ...unit],
		scenario: schedules,
		native,
		'other-gluster': otherGluster,
	};
	const planned = planJobs(jobs[tier], selection);
	if (tier !== 'soak' || !files.includes(CRASH_CASES)) return planned;
	// The crash cases take over an hour, and would delay every other result.
	const results = `--results=${directory}/crash-cases.jsonl`;
	const crashes = createCheck(
		'all crash cases',
		'node',
		toCompiled(CRASH_CASES),
		'--no-report',
		'--continue',
		results,
	);
	return [...planned, {...crashes, load: CAPACITY, native: 'cluster'}];
};
