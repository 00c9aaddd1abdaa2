/** `npm run bench:files`: what takes longer, and what takes more memory, when the filesystem has many files. */
import {readFileSync, writeFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {parseArgs} from 'node:util';
import {Cluster, ROOT, statusOf, untilSentinel} from '../native-tests/support/cluster.ts';
import {withGenerated} from '../native-tests/support/generated-part.ts';
import {type Host} from '../native-tests/support/lab-host.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {ofProgram, processesOf, processorMs, rssMib} from './process-figures.ts';

const USAGE = `Usage: npm run bench:files -- [--files N,N…] [--join-up-to N] [--write]

  --files N,N…    numbers of files of 2 KiB, a hundred in a directory; each gets a new cluster (default: 100,2000)
  --join-up-to N  with more files, leave out the second config server, which takes longest (default: 20000)
  --write         put the table into docs/BENCHMARKS.md
`;
const DOCUMENT = fileURLToPath(new URL('../../docs/BENCHMARKS.md', import.meta.url));
const BEGIN = '<!-- npm run bench:files writes from here -->';
const END = '<!-- to here -->';
const LIMIT = {timeoutMs: 3_600_000};
const POLL_MS = 500;
/** Threads that only a start needs have ended by then. */
const SETTLE_MS = 15_000;
const CHANGES = 20;

const FILL = `import os, sys
from concurrent.futures import ThreadPoolExecutor
count = int(sys.argv[1])
def fill(first):
    os.makedirs(f'${ROOT}/many/{first}')
    for n in range(first, min(first + 100, count)):
        with open(f'${ROOT}/many/{first}/{n}.conf', 'wb') as file: file.write(os.urandom(2048))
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

const HEADER = [
	'| files | making them | first copy | start | memory, MiB | one change a second, ms/s | memory then, MiB | `ls -lR` | memory then, MiB | `hfs_config backup` | joining |',
	'| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |',
];

/** One config server has the files; all else is measured on a second node. */
const measure = async (files: number, isToJoin: boolean): Promise<readonly string[]> => {
	// Without the log that tests want.
	await using cluster = await Cluster.serving(2, 1, {env: {DEBUG: ''}});
	const [server, node] = [cluster.host(1), cluster.host(2)];
	const hfs = async (...args: readonly string[]): Promise<void> => {
		const {exitCode, stderr} = await node.hfs(args, LIMIT);
		if (exitCode !== 0) throw new Error(`hfs_config ${args.join(' ')}: ${stderr}`);
	};
	const untilCopied = async (): Promise<void> => {
		const has = async (): Promise<boolean> => ((await statusOf(node)).copy?.files ?? 0) > files;
		await waitFor(has, {deadlineMs: LIMIT.timeoutMs, intervalMs: POLL_MS, what: 'the first copy'});
	};
	const cells: string[] = [];
	const note = (cell: string): void => {
		process.stderr.write(`${files} files, ${HEADER[0]!.split('|')[cells.length + 2]!.trim()}: ${cell}\n`);
		cells.push(cell);
	};
	await stop(cluster, node);
	note(await timed(async () => server.run(['python3', '-c', FILL, String(files)], LIMIT)));
	await cluster.start(node);
	note(await timed(untilCopied));
	await stop(cluster, node);
	note(await timed(async () => cluster.start(node).then(async () => untilSentinel(node, 'healthy', true))));
	await delay(SETTLE_MS);
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await whileChanging(node));
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await timed(async () => node.run(['sh', '-c', `ls -lR ${ROOT}/many >/dev/null`], LIMIT)));
	await delay(SETTLE_MS);
	note(ofDaemon(node, rssMib).toFixed(0));
	note(await timed(async () => hfs('backup', '/srv/backup.tar.gz')));
	const join = async (): Promise<void> => {
		await hfs('serve');
		await untilSentinel(node, 'healthy', true, LIMIT.timeoutMs);
	};
	note(isToJoin ? await timed(join) : '–');
	return cells;
};

const {values} = parseArgs({
	options: {
		files: {type: 'string', default: '100,2000'},
		'join-up-to': {type: 'string', default: '20000'},
		write: {type: 'boolean', default: false},
		help: {type: 'boolean', default: false},
	},
});
if (values.help) process.stdout.write(USAGE);
else {
	const rows = [...HEADER];
	for (const files of values.files.split(',').map(Number))
		rows.push(
			`| ${[files.toLocaleString('en'), ...(await measure(files, files <= Number(values['join-up-to'])))].join(' | ')} |`,
		);
	const text = rows.join('\n');
	process.stdout.write(`\n${text}\n`);
	if (values.write) writeFileSync(DOCUMENT, withGenerated(readFileSync(DOCUMENT, 'utf8'), BEGIN, END, text));
}
