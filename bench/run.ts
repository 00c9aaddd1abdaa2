/**
 * `npm run bench`: measures all rows in one interleaved run and prints the tables. With --write it updates
 * docs/BENCHMARKS.md.
 */
import {mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {cpus, release, tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {parseArgs} from 'node:util';
import {run} from '../native-tests/support/child.ts';
import {replaceGeneratedSection} from '../native-tests/support/documents/generated-part.ts';
import {hasProgram} from '../native-tests/support/installed.ts';
import {evaluateLocalTargets, evaluateMemoryTarget} from './targets.ts';
import {Client} from './client.ts';
import {startLocalRows} from './local-rows.ts';
import {CLIENTS, OPERATIONS} from './operations.ts';
import {readRssMib} from './process-stats.ts';
import {rotate, type Rows} from './row.ts';
import {startVolfileRows} from './volfile-rows.ts';
import {
	type Target,
	formatTargetsTable,
	formatValuesTable,
	latencyTable,
	ratiosTable,
	type Sample,
} from './summary.ts';

const DOCUMENT = fileURLToPath(new URL('../../docs/BENCHMARKS.md', import.meta.url));

interface Group {
	readonly title: string;
	/** Starts the rows. `before` is the path of a clone with an earlier build, which gets extra rows. */
	readonly start: (directory: string, before: string | undefined) => Promise<Rows>;
	readonly pairs: ReadonlyArray<readonly [string, string]>;
	/** The pairs that compare the current build with the earlier one. */
	readonly beforePairs: ReadonlyArray<readonly [string, string]>;
	readonly targets: (samples: readonly Sample[]) => Target[];
	/** Multiplies the run time, because GlusterFS needs longer for the same number of operations. */
	readonly timeFactor: number;
	readonly mib: number;
}

const GROUPS: Readonly<Record<string, Group>> = {
	local: {
		title: 'Over a local directory (tmpfs)',
		start: startLocalRows,
		pairs: [
			['overlay', 'bindfs, 0 s'],
			['overlay', 'fuse-native, 0 s'],
		],
		beforePairs: [['overlay', 'overlay before']],
		targets: evaluateLocalTargets,
		timeFactor: 1,
		mib: 256,
	},
	volfiles: {
		title: 'Translators and options of the volfiles',
		start: async () => startVolfileRows(),
		pairs: [],
		beforePairs: [],
		targets: () => [],
		timeFactor: 2,
		mib: 32,
	},
	tls: {
		title: 'GlusterFS with and without TLS',
		start: async () => startVolfileRows(['baseline', 'without TLS']),
		pairs: [],
		beforePairs: [],
		targets: () => [],
		timeFactor: 2,
		mib: 32,
	},
};
/** The other groups run only when selected with --group. */
const DEFAULT_GROUPS = ['local'];

const {values: options} = parseArgs({
	options: {
		quick: {type: 'boolean', default: false},
		write: {type: 'boolean', default: false},
		rounds: {type: 'string'},
		milliseconds: {type: 'string'},
		mib: {type: 'string'},
		group: {type: 'string', multiple: true, default: DEFAULT_GROUPS},
		only: {type: 'string', multiple: true},
		rest: {type: 'string'},
		before: {type: 'string'},
	},
});
if (
	options.write &&
	(options.only !== undefined || options.group.some(name => !DEFAULT_GROUPS.includes(name)))
)
	throw new Error(
		`--write cannot be combined with --only, or with groups other than ${DEFAULT_GROUPS.join(' and ')}`,
	);
const rounds = Number(options.rounds ?? (options.quick ? 1 : 5));
const milliseconds = Number(options.milliseconds ?? (options.quick ? 100 : 300));

if (options.rest !== undefined) process.env['BENCH_REST_US'] = String(Number(options.rest) * 1000);

const log = (text: string): void => {
	process.stderr.write(`${text}\n`);
};

/** Interleaves the rows for each operation and rotates their order in each round. */
const measure = async (client: Client, {rows}: Rows, group: Group): Promise<Sample[]> => {
	const samples: Sample[] = [];
	const mib = Number(options.mib ?? (options.quick ? group.mib / 8 : group.mib));
	const size = {milliseconds: milliseconds * group.timeFactor, mib};
	for (const row of rows) await client.prepare(row.directory);
	const operations = OPERATIONS.filter(o => options.only?.includes(o.name) ?? true);
	// Round 0 is a warm-up, because real daemons are long-running.
	for (let round = 0; round <= rounds; round++) {
		for (const clients of CLIENTS)
			for (const o of operations)
				for (const row of rotate(rows, round)) {
					const {perSecond, p50Us, cpuUs} = await client.measure(row, o, clients, size);
					if (round > 0)
						samples.push({round, row: row.name, operation: o.name, clients, perSecond, p50Us, cpuUs});
				}
		log(`${group.title}: round ${round} of ${rounds}`);
	}
	return samples;
};

const readVersion = async (program: string, args: readonly string[]): Promise<string> =>
	hasProgram(program) ? (await run(program, args)).stdout.split('\n')[0]!.trim() : `no ${program}`;

const describeMachine = async (): Promise<string> => {
	const [cpu] = cpus();
	const commit = await readVersion('git', [
		'-C',
		fileURLToPath(new URL('.', import.meta.url)),
		'describe',
		'--always',
		'--dirty',
	]);
	return [
		`${new Date().toISOString().slice(0, 10)}, commit ${commit}; ${cpus().length} × ${cpu?.model ?? 'CPU'}, Linux ${release()},`,
		`Node ${process.version}, ${await readVersion('bindfs', ['--version'])}, ${await readVersion('glusterfs', ['--version'])}.`,
		`Command: \`npm run bench -- ${process.argv.slice(2).join(' ')}\`; ${rounds} rounds of ${milliseconds} ms.`,
	].join('\n');
};

/** Formats the targets, throughput ratios and latencies. */
const formatReport = (group: Group, samples: readonly Sample[], memoryTargets: readonly Target[]): string =>
	[
		formatTargetsTable([...group.targets(samples), ...memoryTargets]),
		ratiosTable(samples, group.pairs),
		latencyTable(samples),
	]
		.filter(part => part !== '')
		.join('\n\n');

/** Formats the absolute values. They are printed for diagnosis. */
const formatDetails = (samples: readonly Sample[]): string =>
	[
		'Operations per second: median [min\u2013max]; median latency in µs; CPU time of the serving processes per operation in µs.',
		...CLIENTS.map(clients => formatValuesTable(samples, clients)),
	].join('\n\n');

const evaluateMemoryTargets = ({rows}: Rows): Target[] =>
	rows
		.filter(row => row.name.startsWith('overlay'))
		.map(row => evaluateMemoryTarget(row.name, readRssMib(row.pids[0]!)));

const formatQuickReport = (samples: readonly Sample[]): string =>
	samples
		.map(
			s =>
				`${s.operation} ${s.clients} ${s.row}: ${Math.round(s.perSecond)}/s p50 ${s.p50Us} cpu ${s.cpuUs.toFixed(1)}`,
		)
		.join('\n');

const begin = (group: string): string => `<!-- npm run bench writes the group ${group} from here -->`;
const END = '<!-- to here -->';

/** Replaces the group's section in the document. It gets only the latencies, without the rows of `--before`. */
const writeDocument = (group: string, heading: string, samples: readonly Sample[]): void => {
	const text = `${heading}\n\n${latencyTable(samples.filter(({row}) => !row.startsWith('overlay before')))}`;
	writeFileSync(DOCUMENT, replaceGeneratedSection(readFileSync(DOCUMENT, 'utf8'), begin(group), END, text));
};

const directory = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
const files = join(directory, 'files');
try {
	const client = new Client(directory);
	const mounted = await run('sh', [
		'-c',
		'mkdir "$1" && mount -t tmpfs -o size=3g hekafs-bench "$1"',
		'sh',
		files,
	]);
	if (mounted.code !== 0)
		throw new Error(`cannot mount a tmpfs for the local rows (needs root): ${mounted.stderr}`);
	for (const name of options.group) {
		const group = GROUPS[name];
		if (group === undefined)
			throw new Error(`unknown group ${name}; choose from ${Object.keys(GROUPS).join(', ')}`);
		await using rows = await group.start(files, options.before);
		const samples = await measure(client, rows, group);
		const tables =
			options.only === undefined
				? formatReport(group, samples, evaluateMemoryTargets(rows))
				: formatQuickReport(samples);
		const comparison = options.before === undefined ? '' : ratiosTable(samples, group.beforePairs);
		const heading = `### ${group.title}\n\n${await describeMachine()}`;
		const text = [heading, comparison, tables].filter(part => part !== '').join('\n\n');
		process.stdout.write(`${text}\n\n${options.only === undefined ? `${formatDetails(samples)}\n\n` : ''}`);
		if (options.write) writeDocument(name, heading, samples);
	}
} finally {
	await run('umount', ['-l', files]);
	rmSync(directory, {recursive: true, force: true});
}
