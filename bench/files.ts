/** `npm run bench:files`: measures how time and memory scale with the number of files. */
import {readFileSync, writeFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {parseArgs} from 'node:util';
import {Cluster, ROOT, waitForSentinel} from '../native-tests/support/cluster/cluster.ts';
import {replaceGeneratedSection} from '../native-tests/support/documents/generated-part.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {DEFAULT_TIMING} from '../native-tests/support/size.ts';
import {sumForProgram, listHostProcesses, readCpuMs, readRssMib} from './process-stats.ts';
import {measureScaling} from './scaling.ts';
import {line, median, table} from './summary.ts';
import {compareWithBaseline, createFiles, findPrivateMount, hfs, LIMIT, waitForMirror} from './whole-tree.ts';

const USAGE = `Usage: npm run bench:files -- [--files N,N…] [--join-up-to N] [--memory] [--scaling] [--baseline X] [--write]

  --files N,N…    file counts (2 KiB each, 100 per directory); each gets a new cluster (default: 100,2000)
  --join-up-to N  above this count, skip adding a second config server, the slowest step (default: 20000)
  --memory        instead, compare hekafsd's memory in all clusters with the first, sampled simultaneously
  --scaling       instead, time backup, first mirror and serve for each file count, with hekafsd's peak memory
  --baseline X    instead, time the whole-tree operations in turns with a built clone or a commit, and those of
                  etcd. init and restore write the first file count; the other operations use the last
  --rounds N      samples per build with --baseline (default: 3)
  --write         write the table to docs/BENCHMARKS.md; ignored with --memory, --scaling and --baseline
`;
const DOCUMENT = fileURLToPath(new URL('../../docs/BENCHMARKS.md', import.meta.url));
const BEGIN = '<!-- npm run bench:files writes from here -->';
const END = '<!-- to here -->';
const POLL_MS = 500;
/** Threads that are only needed at startup have exited by then. */
const SETTLE_MS = 15_000;
const CHANGES = 20;
const ARCHIVE = '/srv/backup.tar.gz';

const CHANGE = `for n in $(seq ${CHANGES}); do echo $n >${ROOT}/many/0/new && mv ${ROOT}/many/0/new ${ROOT}/many/0/0.conf; sleep 1; done`;

/** Runs the action and returns its duration as a table cell. */
const timed = async (action: () => Promise<unknown>): Promise<string> => {
	const startMs = performance.now();
	await action();
	return `${((performance.now() - startMs) / 1000).toFixed(1)} s`;
};

const sumForDaemon = (host: Host, metric: (pid: number) => number): number =>
	sumForProgram(listHostProcesses(host), 'hekafsd', metric);

const stop = async (cluster: Cluster, host: Host): Promise<void> => {
	cluster.daemon(host).signal('SIGTERM');
	await cluster.daemon(host).exited;
};

/** Changes one file per second and returns hekafsd's CPU time in milliseconds per second. */
const measureCpuDuringChanges = async (host: Host): Promise<string> => {
	const [before, startMs] = [sumForDaemon(host, readCpuMs), performance.now()];
	await host.run(['sh', '-c', CHANGE], LIMIT);
	return (((sumForDaemon(host, readCpuMs) - before) * 1000) / (performance.now() - startMs)).toFixed(0);
};

const waitUntilMirrored = async (node: Host, files: number): Promise<void> =>
	waitForMirror(node, entries => entries > files);

const listAll = async (node: Host): Promise<unknown> =>
	node.run(['sh', '-c', `ls -lR ${ROOT}/many >/dev/null`], LIMIT);

const HEADER = [
	'files',
	'creating them',
	'initial mirror',
	'start',
	'memory, MiB',
	'one change a second, ms/s',
	'memory then, MiB',
	'`ls -lR`',
	'memory then, MiB',
	'`hfs_config backup`',
	'joining',
];

/** Creates the files on one config server and takes all other measurements on a second node. */
const measure = async (files: number, shouldJoin: boolean): Promise<readonly string[]> => {
	// Disables the debug logging that tests use.
	await using cluster = await Cluster.startServing(2, 1, {env: DEFAULT_TIMING});
	const [server, node] = [cluster.host(1), cluster.host(2)];
	const cells: string[] = [];
	const addCell = (cell: string): void => {
		process.stderr.write(`${files} files, ${HEADER[cells.length + 1]}: ${cell}\n`);
		cells.push(cell);
	};
	await stop(cluster, node);
	addCell(await timed(async () => createFiles(server, ROOT, files)));
	await cluster.start(node);
	addCell(await timed(async () => waitUntilMirrored(node, files)));
	await stop(cluster, node);
	addCell(
		await timed(async () => cluster.start(node).then(async () => waitForSentinel(node, 'healthy', true))),
	);
	await delay(SETTLE_MS);
	addCell(sumForDaemon(node, readRssMib).toFixed(0));
	addCell(await measureCpuDuringChanges(node));
	addCell(sumForDaemon(node, readRssMib).toFixed(0));
	addCell(await timed(async () => listAll(node)));
	await delay(SETTLE_MS);
	addCell(sumForDaemon(node, readRssMib).toFixed(0));
	addCell(await timed(async () => hfs(node, 'backup', ARCHIVE)));
	const join = async (): Promise<void> => {
		await hfs(node, 'serve');
		await waitForSentinel(node, 'healthy', true, LIMIT.timeoutMs);
	};
	addCell(shouldJoin ? await timed(join) : '–');
	return [files.toLocaleString('en'), ...cells];
};

const filesTable = async (sizes: readonly number[], joinUpTo: number): Promise<string> => {
	const rows: Array<readonly string[]> = [];
	for (const files of sizes) rows.push(await measure(files, files <= joinUpTo));
	return table(HEADER, rows);
};

interface PopulatedCluster {
	readonly cluster: Cluster;
	readonly files: number;
	/** Environment of each hekafsd that is started later. */
	readonly env: Record<string, string>;
}

/** The smallest limit disables the mirror, which would also read the files. */
const NO_MIRROR = {HEKAFS_MIRROR_LIMIT: '1'};

const populatePrivateMount = async ({cluster, files}: PopulatedCluster): Promise<void> => {
	await createFiles(cluster.host(1), await findPrivateMount(cluster.host(1)), files);
	process.stderr.write(`created ${files} files\n`);
};

/** hekafsd releases memory every two minutes (src/daemon/daemon.ts), so the idle phase lasts that long. */
const IDLE_PHASE_MS = 120_000;

const backUp = async (node: Host): Promise<void> => {
	await hfs(node, 'backup', ARCHIVE);
	await node.run(['rm', ARCHIVE]);
};

type Phase = (node: Host, files: number) => Promise<unknown>;

const PHASES: Readonly<Record<string, Phase>> = {
	'initial mirror': waitUntilMirrored,
	idle: async () => delay(IDLE_PHASE_MS),
	'one change a second': measureCpuDuringChanges,
	'`ls -lR`': listAll,
	'changes after that': measureCpuDuringChanges,
	'`hfs_config backup`': backUp,
};

/**
 * These phases end at once with few files. They are repeated so that a busy hekafsd is not compared with an idle one.
 */
const REPEATED = new Set<Phase>([listAll, backUp]);
/** Pause between repetitions, to leave CPU time for the largest cluster. */
const REPEAT_PAUSE_MS = 2000;

/** Resolves when each cluster has completed the phase at least once. */
const runPhaseInLockstep = async (all: readonly PopulatedCluster[], phase: Phase): Promise<void> => {
	const done = new Set<PopulatedCluster>();
	const shouldContinue = (): boolean => REPEATED.has(phase) && done.size < all.length;
	const run = async (each: PopulatedCluster): Promise<void> => {
		do {
			await phase(each.cluster.host(2), each.files);
			done.add(each);
			if (shouldContinue()) await delay(REPEAT_PAUSE_MS);
		} while (shouldContinue());
	};
	await Promise.all(all.map(run));
};

/**
 * Starts all second nodes at once and runs each phase in lockstep, because hekafsd releases memory every two minutes
 * and only processes of the same age are comparable. Each cell has the median and maximum ratio to the first cluster.
 */
const memoryTable = async (all: readonly PopulatedCluster[]): Promise<string> => {
	for (const {cluster, env} of all) {
		await stop(cluster, cluster.host(2));
		// Only the second node restarts, so only it builds a mirror.
		delete env['HEKAFS_MIRROR_LIMIT'];
	}
	await Promise.all(all.map(async ({cluster}) => cluster.start(cluster.host(2))));
	const processes = all.map(({cluster}) => listHostProcesses(cluster.host(2)));
	const rows: string[][] = [];
	for (const [name, phase] of Object.entries(PHASES)) {
		const samples: number[][] = [];
		const ended = runPhaseInLockstep(all, phase).then(() => true);
		do samples.push(processes.map(each => sumForProgram(each, 'hekafsd', readRssMib)));
		while (!(await Promise.race([ended, delay(POLL_MS, false)])));
		const cells = all.slice(1).map((_, i) => {
			const ratios = samples.map(mib => mib[i + 1]! / mib[0]!);
			return `${median(ratios).toFixed(2)} [${Math.max(...ratios).toFixed(2)}]`;
		});
		rows.push([name, `${median(samples.map(mib => mib[0]!)).toFixed(0)} MiB`, ...cells]);
		process.stderr.write(`${line(rows.at(-1)!)}\n`);
	}
	return table(['during', ...all.map(({files}) => `${files.toLocaleString('en')} files`)], rows);
};

const {values} = parseArgs({
	options: {
		files: {type: 'string', default: '100,2000'},
		'join-up-to': {type: 'string', default: '20000'},
		baseline: {type: 'string'},
		rounds: {type: 'string', default: '3'},
		memory: {type: 'boolean', default: false},
		scaling: {type: 'boolean', default: false},
		write: {type: 'boolean', default: false},
		help: {type: 'boolean', default: false},
	},
});

const printTable = (text: string): void => void process.stdout.write(`\n${text}\n`);

const compareClusters = async (counts: readonly number[]): Promise<void> => {
	const all: PopulatedCluster[] = [];
	try {
		for (const files of counts) {
			const env = {...DEFAULT_TIMING, ...NO_MIRROR};
			all.push({cluster: await Cluster.startServing(2, 1, {env}), files, env});
		}
		await Promise.all(all.map(populatePrivateMount));
		printTable(await memoryTable(all));
	} finally {
		for (const {cluster} of all) await cluster[Symbol.asyncDispose]();
	}
};

const fileCounts = values.files.split(',').map(Number);
if (values.help) process.stdout.write(USAGE);
else if (values.memory) await compareClusters(fileCounts);
else if (values.scaling) printTable(await measureScaling(fileCounts));
else if (values.baseline !== undefined)
	printTable(
		await compareWithBaseline({
			baseline: values.baseline,
			writtenFiles: fileCounts[0]!,
			treeFiles: fileCounts.at(-1)!,
			measuresServe: fileCounts.at(-1)! <= Number(values['join-up-to']),
			rounds: Number(values.rounds),
		}),
	);
else {
	const text = await filesTable(fileCounts, Number(values['join-up-to']));
	printTable(text);
	if (values.write)
		writeFileSync(DOCUMENT, replaceGeneratedSection(readFileSync(DOCUMENT, 'utf8'), BEGIN, END, text));
}
