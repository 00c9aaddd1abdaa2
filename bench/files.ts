/** `npm run bench:files`: what takes longer, and what takes more memory, when the filesystem has many files. */
import {readFileSync, writeFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {parseArgs} from 'node:util';
import {
	Cluster,
	ROOT,
	SENTINELS,
	type Status,
	statusOf,
	untilSentinel,
} from '../native-tests/support/cluster.ts';
import {withGenerated} from '../native-tests/support/generated-part.ts';
import {type Host} from '../native-tests/support/lab-host.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {ofProgram, processesOf, processorMs, rssMib} from './process-figures.ts';
import {line, median, table} from './summary.ts';

const USAGE = `Usage: npm run bench:files -- [--files N,N…] [--join-up-to N] [--backups | --memory] [--write]

  --files N,N…    numbers of files of 2 KiB, a hundred in a directory; each gets a new cluster (default: 100,2000)
  --join-up-to N  with more files, leave out the second config server, which takes longest (default: 20000)
  --backups       measure only backups, in all clusters at the same time, to compare them on a machine whose speed varies
  --memory        measure only the memory of hekafsd, in all clusters at the same moments, against that of the first
  --write         put the table into docs/BENCHMARKS.md
`;
const DOCUMENT = fileURLToPath(new URL('../../docs/BENCHMARKS.md', import.meta.url));
const END = '<!-- to here -->';
const LIMIT = {timeoutMs: 3_600_000};
const POLL_MS = 500;
/** Threads that only a start needs have ended by then. */
const SETTLE_MS = 15_000;
const CHANGES = 20;
const ARCHIVE = '/srv/backup.tar.gz';

const FILL = `import os, sys
from concurrent.futures import ThreadPoolExecutor
root, count = sys.argv[1], int(sys.argv[2])
def fill(first):
    os.makedirs(f'{root}/many/{first}')
    for n in range(first, min(first + 100, count)):
        with open(f'{root}/many/{first}/{n}.conf', 'wb') as file: file.write(os.urandom(2048))
with ThreadPoolExecutor(4) as pool: list(pool.map(fill, range(0, count, 100)))`;

const CHANGE = `for n in $(seq ${CHANGES}); do echo $n >${ROOT}/many/0/new && mv ${ROOT}/many/0/new ${ROOT}/many/0/0.conf; sleep 1; done`;

/** @returns how long it took, as a cell of the table */
const timed = async (action: () => Promise<unknown>): Promise<string> => {
	const startMs = performance.now();
	await action();
	return `${((performance.now() - startMs) / 1000).toFixed(1)} s`;
};

const ofDaemon = (host: Host, figure: (pid: number) => number): number =>
	ofProgram(processesOf(host), 'hekafsd', figure);

const hfs = async (host: Host, ...args: readonly string[]): Promise<void> => {
	const {exitCode, stderr} = await host.hfs(args, LIMIT);
	if (exitCode !== 0) throw new Error(`hfs_config ${args.join(' ')}: ${stderr}`);
};

const stop = async (cluster: Cluster, host: Host): Promise<void> => {
	cluster.daemon(host).signal('SIGTERM');
	await cluster.daemon(host).exited;
};

/** @returns milliseconds of hekafsd's processor time a second */
const whileChanging = async (host: Host): Promise<string> => {
	const [before, startMs] = [ofDaemon(host, processorMs), performance.now()];
	await host.run(['sh', '-c', CHANGE], LIMIT);
	return (((ofDaemon(host, processorMs) - before) * 1000) / (performance.now() - startMs)).toFixed(0);
};

const untilCopied = async (node: Host, files: number): Promise<void> => {
	const has = async (): Promise<boolean> =>
		(JSON.parse(await node.readFile(`${SENTINELS}/status`)) as Status).copy!.files > files;
	await waitFor(has, {deadlineMs: LIMIT.timeoutMs, intervalMs: POLL_MS, what: 'the first copy'});
};

const listAll = async (node: Host): Promise<unknown> =>
	node.run(['sh', '-c', `ls -lR ${ROOT}/many >/dev/null`], LIMIT);

const HEADER = [
	'files',
	'making them',
	'first copy',
	'start',
	'memory, MiB',
	'one change a second, ms/s',
	'memory then, MiB',
	'`ls -lR`',
	'memory then, MiB',
	'`hfs_config backup`',
	'joining',
];

/** One config server has the files; all else is measured on a second node. */
const measure = async (files: number, isToJoin: boolean): Promise<readonly string[]> => {
	// Without the log that tests want.
	await using cluster = await Cluster.serving(2, 1, {env: {DEBUG: ''}});
	const [server, node] = [cluster.host(1), cluster.host(2)];
	const cells: string[] = [];
	const note = (cell: string): void => {
		process.stderr.write(`${files} files, ${HEADER[cells.length + 1]}: ${cell}\n`);
		cells.push(cell);
	};
	await stop(cluster, node);
	note(await timed(async () => server.run(['python3', '-c', FILL, ROOT, String(files)], LIMIT)));
	await cluster.start(node);
	note(await timed(async () => untilCopied(node, files)));
	await stop(cluster, node);
	note(await timed(async () => cluster.start(node).then(async () => untilSentinel(node, 'healthy', true))));
	await delay(SETTLE_MS);
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await whileChanging(node));
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await timed(async () => listAll(node)));
	await delay(SETTLE_MS);
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await timed(async () => hfs(node, 'backup', ARCHIVE)));
	const join = async (): Promise<void> => {
		await hfs(node, 'serve');
		await untilSentinel(node, 'healthy', true, LIMIT.timeoutMs);
	};
	note(isToJoin ? await timed(join) : '–');
	return [files.toLocaleString('en'), ...cells];
};

const filesTable = async (sizes: readonly number[], joinUpTo: number): Promise<string> => {
	const rows: Array<readonly string[]> = [];
	for (const files of sizes) rows.push(await measure(files, files <= joinUpTo));
	return table(HEADER, rows);
};

const BACKUPS_HEADER = [
	'files',
	'backups',
	'`hfs_config backup`, mean',
	'for each file',
	'processor time for each file: `hekafsd`',
	'private mount',
	'brick',
];

/** Makes the files past the overlay, which is quicker. */
const fillPrivately = async (cluster: Cluster, files: number): Promise<void> => {
	const server = cluster.host(1);
	const mount = `/run/hekafs/gen/${(await statusOf(server)).gate.generation}`;
	await server.run(['python3', '-c', FILL, mount, String(files)], LIMIT);
};

/** @returns for one backup on the second node, which has nothing in its caches: its ms, then the processor ms of each program of the table */
const coldBackup = async (cluster: Cluster): Promise<readonly number[]> => {
	const node = cluster.host(2);
	await stop(cluster, node);
	await cluster.start(node);
	await untilSentinel(node, 'writable', true);
	const clocks = (): readonly number[] => [
		performance.now(),
		ofDaemon(node, processorMs),
		ofProgram(processesOf(node), 'private mount', processorMs),
		ofProgram(processesOf(cluster.host(1)), 'brick', processorMs),
	];
	const before = clocks();
	await hfs(node, 'backup', ARCHIVE);
	const spent = clocks().map((ms, i) => ms - before[i]!);
	await node.run(['rm', ARCHIVE]);
	return spent;
};

const backupsRow = (files: number, backups: ReadonlyArray<readonly number[]>): readonly string[] => {
	const means = backups[0]!.map((_, i) => backups.reduce((sum, each) => sum + each[i]!, 0) / backups.length);
	const forEach = means.map(ms => `${(ms / files).toFixed(2)} ms`);
	return [
		files.toLocaleString('en'),
		String(backups.length),
		`${(means[0]! / 1000).toFixed(1)} s`,
		...forEach,
	];
};

/** Each cluster takes one backup after the other, until all have finished one. A backup that is still under way then does not count. */
const backupsTable = async (sizes: readonly number[]): Promise<string> => {
	const clusters: Cluster[] = [];
	try {
		for (const files of sizes) {
			// With the smallest limit no node makes its copy, which would read the files, too.
			const cluster = await Cluster.serving(2, 1, {env: {DEBUG: '', HEKAFS_COPY_LIMIT: '1'}});
			clusters.push(cluster);
			await fillPrivately(cluster, files);
			process.stderr.write(`${files} files are made\n`);
		}
		const backups = sizes.map((): Array<readonly number[]> => []);
		const goesOn = (): boolean => backups.some(each => each.length === 0);
		const repeat = async (cluster: Cluster, i: number): Promise<void> => {
			while (goesOn()) {
				const spent = await coldBackup(cluster);
				process.stderr.write(`${line(backupsRow(sizes[i]!, [spent]))}\n`);
				if (goesOn()) backups[i]!.push(spent);
			}
		};
		await Promise.all(clusters.map(repeat));
		return table(
			BACKUPS_HEADER,
			sizes.map((files, i) => backupsRow(files, backups[i]!)),
		);
	} finally {
		for (const cluster of clusters) await cluster[Symbol.asyncDispose]();
	}
};

const PHASES: Readonly<Record<string, (node: Host, files: number) => Promise<unknown>>> = {
	'first copy': untilCopied,
	'at rest': async () => delay(SETTLE_MS),
	'one change a second': whileChanging,
	'`ls -lR`': listAll,
	'changes after that': whileChanging,
	'`hfs_config backup`': async node => hfs(node, 'backup', ARCHIVE),
};

/**
 * All second nodes start at once and begin each phase together: hekafsd gives memory back every two minutes, so only processes of one age
 * can be compared. Each cell has the median and the most of the ratios to the first cluster.
 */
const memoryTable = async (sizes: readonly number[]): Promise<string> => {
	const clusters: Cluster[] = [];
	try {
		for (const files of sizes) {
			const env: Record<string, string> = {DEBUG: '', HEKAFS_COPY_LIMIT: '1'};
			const cluster = await Cluster.serving(2, 1, {env});
			clusters.push(cluster);
			await stop(cluster, cluster.host(2));
			await fillPrivately(cluster, files);
			// Only the second node, which starts again, makes a copy.
			delete env['HEKAFS_COPY_LIMIT'];
		}
		await Promise.all(clusters.map(async cluster => cluster.start(cluster.host(2))));
		const nodes = clusters.map(cluster => cluster.host(2));
		const processes = nodes.map(processesOf);
		const rows: string[][] = [];
		for (const [name, phase] of Object.entries(PHASES)) {
			const samples: number[][] = [];
			const ended = Promise.all(nodes.map(async (node, i) => phase(node, sizes[i]!))).then(() => true);
			do samples.push(processes.map(each => ofProgram(each, 'hekafsd', rssMib)));
			while (!(await Promise.race([ended, delay(POLL_MS, false)])));
			const cells = sizes.slice(1).map((_, i) => {
				const ratios = samples.map(mib => mib[i + 1]! / mib[0]!);
				return `${median(ratios).toFixed(2)} [${Math.max(...ratios).toFixed(2)}]`;
			});
			rows.push([name, `${median(samples.map(mib => mib[0]!)).toFixed(0)} MiB`, ...cells]);
			process.stderr.write(`${line(rows.at(-1)!)}\n`);
		}
		return table(['during', ...sizes.map(files => `${files.toLocaleString('en')} files`)], rows);
	} finally {
		for (const cluster of clusters) await cluster[Symbol.asyncDispose]();
	}
};

const {values} = parseArgs({
	options: {
		files: {type: 'string', default: '100,2000'},
		'join-up-to': {type: 'string', default: '20000'},
		backups: {type: 'boolean', default: false},
		memory: {type: 'boolean', default: false},
		write: {type: 'boolean', default: false},
		help: {type: 'boolean', default: false},
	},
});
if (values.help) process.stdout.write(USAGE);
else {
	const sizes = values.files.split(',').map(Number);
	const only = (['backups', 'memory'] as const).find(flag => values[flag]);
	const text = await (only === undefined
		? filesTable(sizes, Number(values['join-up-to']))
		: {backups: backupsTable, memory: memoryTable}[only](sizes));
	const begin = `<!-- npm run bench:files${only === undefined ? '' : ` -- --${only}`} writes from here -->`;
	process.stdout.write(`\n${text}\n`);
	if (values.write) writeFileSync(DOCUMENT, withGenerated(readFileSync(DOCUMENT, 'utf8'), begin, END, text));
}
