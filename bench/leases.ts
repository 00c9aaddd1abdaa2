/**
 * `npm run bench:leases`: compares this build with a baseline build. Each runs on its own three servers, and the two
 * alternate in every round.
 */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {parseArgs} from 'node:util';
import {ROOT} from '../native-tests/support/cluster/cluster.ts';
import {mountDirectly, readNodeKey} from '../native-tests/support/gluster/direct-mount.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {resolveBaseline} from './baseline.ts';
import {Client} from './client.ts';
import {
	changeUnrelatedFile,
	dropKernelCaches,
	prepareSide,
	type Side,
	startClusters,
	takeRequestCount,
	waitForMirrorReads,
} from './lease-cluster.ts';
import {addRoundTripTime} from './network-delay.ts';
import {type Cost, IDLE_MS, measureCosts} from './process-stats.ts';
import {interleave} from './row.ts';
import {computeSpread, formatNumber, formatSpread, isMet, line, median, table} from './summary.ts';

/** Longer than any cache timeout, lease or announcement of either build, and than the cache of the metrics. */
const PAUSE_MS = 1200;
/** Builds before the leases let the kernel cache a file only after it had been unchanged for 10 s. */
const QUIESCE_MS = 11_000;
const LOOP_MS = 500;
const BURST_MS = 1000;
/** Samples per round of a row that times a single operation. */
const SINGLE_SAMPLES = 3;
/** One period of the mirror's scan, so that each sample includes one scan. */
const IDLE_SAMPLE_S = 10;
/** The read operations of client.c use this many files. */
const MIN_FILES = 100;

const {values: options} = parseArgs({
	options: {
		baseline: {type: 'string'},
		rounds: {type: 'string', default: '5'},
		files: {type: 'string', default: '1000'},
		only: {type: 'string', multiple: true},
		'latency-ms': {type: 'string', default: '0'},
		help: {type: 'boolean', default: false},
	},
});
const [rounds, files, latencyMs] = [
	Number(options.rounds),
	Number(options.files),
	Number(options['latency-ms']),
];

/** What the rows work with. */
interface Bench {
	readonly client: Client;
	/** The baseline, then this build. */
	readonly sides: readonly [Side, Side];
}

/** The samples of the baseline and of this build. */
type Pair = readonly [readonly number[], readonly number[]];

/** A limit on the ratio of this build's median to the baseline's, on its inverse, or on this build's median. */
interface Goal {
	readonly kind: 'ratio' | 'speedup' | 'absolute';
	readonly goal: number;
}
const atMostTimes = (goal: number): Goal => ({kind: 'ratio', goal});
const FIRST_GREP_GOAL: Goal = {kind: 'speedup', goal: 5};

const HEADER = ['median [min–max]', 'baseline', 'this build', 'ratio', 'target', ''];

const formatLine = (title: string, [baseline, current]: Pair, target?: Goal): string[] => {
	const ratio = median(current) / median(baseline);
	const cells = [
		title,
		formatSpread(computeSpread(baseline)),
		formatSpread(computeSpread(current)),
		Number.isFinite(ratio) ? formatNumber(ratio) : '–',
	];
	if (target === undefined) return [...cells, '–', ''];
	const {kind, goal} = target;
	const [text, met] = {
		ratio: [`ratio ≤ ${goal}`, isMet({goal, measured: ratio, atMost: true})] as const,
		speedup: [`ratio ≤ ${1 / goal} (${goal} times as fast)`, isMet({goal, measured: 1 / ratio})] as const,
		absolute: [`≤ ${goal}`, isMet({goal, measured: median(current), atMost: true})] as const,
	}[kind];
	return [...cells, text, met ? 'met' : '**not met**'];
};

const pause = async (): Promise<void> => delay(PAUSE_MS);

/** Times the command inside the host, which leaves out the cost of entering its namespaces. */
const TIME_COMMAND = `set -e; export LC_ALL=C; start=$EPOCHREALTIME; "$@" >/run/bench-output; end=$EPOCHREALTIME
echo $((\${end/./} - \${start/./})) $(wc -l </run/bench-output)`;

/**
 * Returns the duration of a command in milliseconds.
 * @throws Error unless it succeeds and prints the expected number of lines.
 */
const timeCommand = async (host: Host, argv: readonly string[], expectedLines: number): Promise<number> => {
	const [us, lines] = (await host.run(['bash', '-c', TIME_COMMAND, 'bash', ...argv])).split(' ').map(Number);
	if (lines !== expectedLines)
		throw new Error(`${argv.join(' ')} printed ${lines} lines instead of ${expectedLines}`);
	return us! / 1000;
};

const timeGrep = async (host: Host, root = ROOT): Promise<number> =>
	timeCommand(host, ['grep', '-rc', 'ABC', `${root}/files`], files);

interface CountedSample {
	readonly ms: number;
	readonly requests: number;
}

/** Runs a timed action and counts the reader's requests meanwhile, including any background work of hekafsd. */
const countRequests = async (side: Side, time: () => Promise<number>): Promise<CountedSample> => {
	await takeRequestCount(side);
	return {ms: await time(), requests: await takeRequestCount(side)};
};

const pick = <S>(samples: ReadonlyArray<readonly S[]>, value: (sample: S) => number): Pair => [
	samples[0]!.map(value),
	samples[1]!.map(value),
];

const formatCounted = (
	title: string,
	samples: ReadonlyArray<readonly CountedSample[]>,
	time: Goal,
	requests?: Goal,
): string[][] => [
	formatLine(
		`${title}, ms`,
		pick(samples, each => each.ms),
		time,
	),
	formatLine(
		`${title}, requests`,
		pick(samples, each => each.requests),
		requests,
	),
];

/** Measures one row and returns its table lines. */
type Measure = (bench: Bench) => Promise<string[][]>;

const measureFirstGrep: Measure = async ({sides}) => {
	// The bare mount is on the baseline's servers, which no lease of this build depends on.
	const {reader} = sides[0];
	const {directory} = await mountDirectly(reader, reader, 'bare', await readNodeKey(reader));
	const makeCold = async (): Promise<void> => {
		for (const side of sides) {
			await changeUnrelatedFile(side);
			await dropKernelCaches(side.reader, ROOT);
		}
		// Meanwhile the overlays close their descriptors for the evicted inodes.
		await pause();
		for (const side of sides) await dropKernelCaches(side.reader, side.privateMount);
		await dropKernelCaches(reader, directory);
		for (const side of sides) await waitForMirrorReads(side);
	};
	const contenders = [
		...sides.map(side => async () => countRequests(side, async () => timeGrep(side.reader))),
		async () => ({ms: await timeGrep(reader, directory), requests: NaN}),
	];
	const samples = await interleave(contenders, rounds, async sample => sample(), makeCold);
	await reader.run(['umount', directory]);
	return [
		...formatCounted('first `grep -r`', samples, FIRST_GREP_GOAL),
		formatLine(
			'first `grep -r`, against the bare mount, ms',
			pick([samples[2]!, samples[1]!], each => each.ms),
			FIRST_GREP_GOAL,
		),
	];
};

const measureReadAfterPause: Measure = async ({sides, client}) => {
	const sample = async (side: Side): Promise<CountedSample> =>
		countRequests(side, async () => client.timeOnHost(side.reader, ROOT, 'open-read', 0));
	const samples = await interleave(sides, rounds * SINGLE_SAMPLES, sample, pause);
	return formatCounted('open, read, close after a pause', samples, atMostTimes(1), {
		kind: 'absolute',
		goal: 2,
	});
};

const measureListing: Measure = async ({sides}) => {
	const sample = async (side: Side): Promise<CountedSample> =>
		countRequests(side, async () => timeCommand(side.reader, ['ls', '-l', `${ROOT}/files`], files + 1));
	return formatCounted(
		'`ls -l` after a pause',
		await interleave(sides, rounds, sample, pause),
		atMostTimes(1.5),
	);
};

const measureSecondGrep: Measure = async ({sides}) => {
	const sample = async (side: Side): Promise<CountedSample> => {
		await timeGrep(side.reader);
		return countRequests(side, async () => timeGrep(side.reader));
	};
	return formatCounted('second `grep -r`', await interleave(sides, rounds, sample), atMostTimes(1.5));
};

/** Returns a row that repeats an operation of client.c on the reader, after an unmeasured run. */
const readLoop =
	(title: string, operation: string, target: Goal): Measure =>
	async ({sides, client}) => {
		const sample = async ({reader}: Side): Promise<number> =>
			client.timeOnHost(reader, ROOT, operation, LOOP_MS);
		await interleave(sides, 1, sample);
		return [formatLine(`${title}, ms`, pick(await interleave(sides, rounds, sample), Number), target)];
	};

/** Returns a row that repeats an operation of client.c on the writer. The mean includes the start of the burst. */
const writeBurst =
	(title: string, operation: string): Measure =>
	async ({sides, client}) => {
		const sample = async ({writer}: Side): Promise<number> => {
			// The other cluster's nodes are still applying its last burst.
			await pause();
			return client.timeOnHost(writer, ROOT, operation, BURST_MS);
		};
		return [
			formatLine(`${title}, ms`, pick(await interleave(sides, rounds, sample), Number), atMostTimes(1.15)),
		];
	};

const measureWriteAfterPause: Measure = async ({sides, client}) => {
	const sample = async ({writer}: Side): Promise<number> => client.timeOnHost(writer, ROOT, 'create', 0);
	const samples = await interleave(sides, rounds * SINGLE_SAMPLES, sample, pause);
	return [formatLine('one write after a pause, ms', pick(samples, Number), atMostTimes(4))];
};

const measureReadsDuringWrites: Measure = async ({sides, client}) => {
	const [durationMs, intervalMs] = [2000, 1000];
	const sample = async ({writer, reader}: Side): Promise<number> => {
		const [ms] = await Promise.all([
			client.timeOnHost(reader, ROOT, 'open-read', durationMs),
			client.timeOnHost(writer, ROOT, 'replace', durationMs, intervalMs),
		]);
		return ms;
	};
	return [
		formatLine(
			'open, read, close while another node writes once a second, ms',
			pick(await interleave(sides, rounds, sample), Number),
		),
	];
};

/** Samples both clusters simultaneously. Each sample is the mean over the three nodes, as /proc counts in 10 ms ticks. */
const measureIdle: Measure = async ({sides}) => {
	await delay(IDLE_MS);
	const samples = sides.map((): Array<readonly Cost[]> => []);
	for (let round = 0; round < rounds; round++)
		await Promise.all(
			sides.map(async ({cluster}, i) =>
				samples[i]!.push((await measureCosts(cluster.lab.hosts, IDLE_SAMPLE_S)).costs),
			),
		);
	const mean = (value: (cost: Cost) => number): Pair =>
		pick(samples, costs => costs.reduce((sum, cost) => sum + value(cost), 0) / costs.length);
	return [
		formatLine(
			'idle CPU of hekafsd, private mount and brick, ms/s',
			mean(cost => cost.daemon + cost.mount + cost.brick),
			atMostTimes(1),
		),
		formatLine(
			'idle memory of hekafsd, MiB',
			mean(cost => cost.mib),
			atMostTimes(1),
		),
	];
};

/** The rows that need an unchanged tree and, in a build with leases, a mirror that is proved current. */
const READ_ROWS: Readonly<Record<string, Measure>> = {
	'second-grep': measureSecondGrep,
	'read-loop': readLoop('open, read, close in a loop', 'open-read', atMostTimes(1.5)),
	'stat-loop': readLoop('stat in a loop', 'stat-cached', {kind: 'absolute', goal: 0.1}),
	'read-pause': measureReadAfterPause,
	ls: measureListing,
};

/** All rows, in execution order. */
const ROWS: Readonly<Record<string, Measure>> = {
	'first-grep': measureFirstGrep,
	...READ_ROWS,
	idle: measureIdle,
	create: writeBurst('create in a burst', 'create'),
	replace: writeBurst('replace in a burst', 'replace'),
	'write-pause': measureWriteAfterPause,
	'read-write': measureReadsDuringWrites,
};

const USAGE = `Usage: npm run bench:leases -- --baseline DIR_OR_COMMIT [--rounds N] [--files N] [--only ROW]… [--latency-ms N]

  --baseline X    a built clone, or a commit to build
  --rounds N      rounds per row (default: 5)
  --files N       files of 4 KiB in one directory, at least ${MIN_FILES} (default: 1000)
  --only ROW      measure only this row; can be repeated
  --latency-ms N  add this round-trip time between the servers (default: 0)

Rows: ${Object.keys(ROWS).join(', ')}
`;

const log = (text: string): void => void process.stderr.write(`${text}\n`);

const compare = async (baseline: string, scratch: string): Promise<string[][]> => {
	const client = new Client(scratch);
	const build = await resolveBaseline(baseline, scratch);
	log('starting two clusters');
	await using pair = await startClusters(build);
	const [before, after] = pair.clusters;
	log(`creating ${files} files in each`);
	const sides = await Promise.all([prepareSide(before, client, files), prepareSide(after, client, files)]);
	if (latencyMs > 0) for (const {lab} of [before, after]) await addRoundTripTime(lab.hosts, latencyMs);
	const selected = Object.entries(ROWS).filter(([name]) => options.only?.includes(name) ?? true);
	const firstReadRow = selected.find(([name]) => name in READ_ROWS)?.[0];
	const lines: string[][] = [];
	for (const [name, measure] of selected) {
		if (name === firstReadRow) {
			await delay(QUIESCE_MS);
			for (const side of sides) await waitForMirrorReads(side);
		}
		for (const cells of await measure({client, sides})) {
			lines.push(cells);
			log(`${process.uptime().toFixed(0)} s ${line(cells)}`);
		}
	}
	return lines;
};

const isValid =
	rounds >= 1 && files >= MIN_FILES && latencyMs >= 0 && (options.only ?? []).every(name => name in ROWS);
if (options.help) process.stdout.write(USAGE);
else if (options.baseline === undefined || !isValid) {
	process.stderr.write(USAGE);
	process.exitCode = 2;
} else {
	const scratch = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
	try {
		const lines = await compare(options.baseline, scratch);
		const setup = `Baseline ${options.baseline}; files: ${files}; rounds: ${rounds}; added round-trip time: ${latencyMs} ms.`;
		process.stdout.write(`\n${setup}\n\n${table(HEADER, lines)}\n`);
	} finally {
		rmSync(scratch, {recursive: true, force: true});
	}
}
