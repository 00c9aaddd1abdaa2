/** `npm run bench:files -- --baseline X`: times backup and restore of this build and of a baseline, in turns. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {Cluster, SENTINELS, waitForSentinel} from '../native-tests/support/cluster.ts';
import {type Host} from '../native-tests/support/lab-host.ts';
import {repositoryPath} from '../native-tests/support/programs.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {resolveBaseline} from './baseline.ts';
import {interleave} from './row.ts';
import {computeSpread, formatNumber, formatSpread, median, table} from './summary.ts';

/** For commands that touch every file. */
export const LIMIT = {timeoutMs: 3_600_000};

const ARCHIVE = '/srv/backup.tar.zst';

/** Runs `hfs_config`, which must succeed within `LIMIT`. */
export const hfs = async (host: Host, ...args: readonly string[]): Promise<void> => {
	const {exitCode, stderr} = await host.hfs(args, LIMIT);
	if (exitCode !== 0) throw new Error(`hfs_config ${args.join(' ')}: ${stderr}`);
};

const FILL = `import os, sys
from concurrent.futures import ThreadPoolExecutor
root, count = sys.argv[1], int(sys.argv[2])
def fill(first):
    os.makedirs(f'{root}/many/{first}')
    for n in range(first, min(first + 100, count)):
        with open(f'{root}/many/{first}/{n}.conf', 'wb') as file: file.write(os.urandom(2048))
with ThreadPoolExecutor(4) as pool: list(pool.map(fill, range(0, count, 100)))`;

/** Creates files of 2 KiB below `root/many`, 100 per directory. */
export const createFiles = async (host: Host, root: string, files: number): Promise<void> => {
	await host.run(['python3', '-c', FILL, root, String(files)], LIMIT);
};

/** Waits until the number of entries in the host's mirror satisfies `isReached`. */
export const waitForMirror = async (host: Host, isReached: (entries: number) => boolean): Promise<void> => {
	const countEntries = async (): Promise<number> => {
		// Version 0.2 calls the mirror `copy`.
		type Report = Partial<Record<'mirror' | 'copy', {readonly files: number}>>;
		const {mirror, copy} = JSON.parse(await host.readFile(`${SENTINELS}/status`)) as Report;
		return (mirror ?? copy)!.files;
	};
	await waitFor(async () => isReached(await countEntries()), {
		deadlineMs: LIMIT.timeoutMs,
		intervalMs: 500,
		what: `the mirror of ${host.name} is up to date`,
	});
};

/** Creating files there is faster than through the overlay. */
export const findPrivateMount = async (host: Host): Promise<string> =>
	(await host.shell('awk \'$3 == "fuse.glusterfs" {last = $2} END {print last}\' /proc/mounts')).trim();

const startServer = async (build: string): Promise<Cluster> => {
	const cluster = await Cluster.up(1, {build, env: {DEBUG: ''}});
	try {
		await hfs(cluster.host(1), 'serve');
		await waitForSentinel(cluster.host(1), 'healthy', true);
		return cluster;
	} catch (error) {
		await cluster[Symbol.asyncDispose]();
		throw error;
	}
};

/** Returns the duration of an action in seconds. */
const time = async (label: string, action: () => Promise<unknown>): Promise<number> => {
	const startMs = performance.now();
	await action();
	const seconds = (performance.now() - startMs) / 1000;
	process.stderr.write(`${label}: ${seconds.toFixed(1)} s\n`);
	return seconds;
};

const formatRow = (
	title: string,
	other: readonly number[],
	own: readonly number[],
	goal: number,
): string[] => [
	title,
	formatSpread(computeSpread(other)),
	formatSpread(computeSpread(own)),
	formatNumber(median(other) / median(own)),
	String(goal),
	median(other) / median(own) >= goal ? 'met' : '**not met**',
];

/** Each sample adds a directory of its own, since removing one takes as long as creating it. */
const measureRestore = async (
	hosts: readonly [Host, Host],
	files: number,
	rounds: number,
): Promise<string[][]> => {
	let serial = 0;
	const prepare = async (host: Host): Promise<string> => {
		const name = `restored-${++serial}`;
		await createFiles(host, `/srv/${serial}/${name}`, files);
		await host.run(['tar', '-C', `/srv/${serial}`, '-cf', `/srv/${serial}.tar`, `./${name}`]);
		return `/srv/${serial}`;
	};
	const restore = (host: Host) => async (): Promise<number> => {
		const source = await prepare(host);
		return time('restore', async () => hfs(host, 'restore', `${source}.tar`, '--yes'));
	};
	const copy = async (): Promise<number> => {
		const command = `cp -a ${await prepare(hosts[1])}/* ${await findPrivateMount(hosts[1])}`;
		return time('cp -a', async () => hosts[1].shell(command, [], LIMIT));
	};
	const [baseline, own, bare] = await interleave([...hosts.map(restore), copy], rounds, async sample =>
		sample(),
	);
	const title = `\`restore\` of ${files.toLocaleString('en')} new files`;
	return [
		formatRow(title, baseline!, own!, 2),
		formatRow('the same, against `cp -a` into the private mount', bare!, own!, 1),
	];
};

const measureBackup = async (hosts: readonly Host[], files: number, rounds: number): Promise<string[]> => {
	await Promise.all(
		hosts.map(async host => {
			await createFiles(host, await findPrivateMount(host), files);
			await waitForMirror(host, entries => entries > files + Math.ceil(files / 100));
		}),
	);
	const [baseline, own] = await interleave(hosts, rounds, async host => {
		await host.run(['rm', '-f', ARCHIVE]);
		return time('backup', async () => hfs(host, 'backup', ARCHIVE));
	});
	return formatRow(`\`backup\` of ${files.toLocaleString('en')} files`, baseline!, own!, 15);
};

export interface ComparisonOptions {
	/** A built clone, or a commit. */
	readonly baseline: string;
	readonly backupFiles: number;
	readonly restoreFiles: number;
	readonly rounds: number;
}

/** Runs each build on one config server of its own, and returns a Markdown table of the times. */
export const compareWithBaseline = async (options: ComparisonOptions): Promise<string> => {
	const scratch = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
	try {
		const build = await resolveBaseline(options.baseline, scratch);
		const onNewServers = async <T>(measure: (hosts: readonly [Host, Host]) => Promise<T>): Promise<T> => {
			await using baseline = await startServer(build);
			await using own = await startServer(repositoryPath);
			return await measure([baseline.host(1), own.host(1)]);
		};
		const restore = await onNewServers(async hosts =>
			measureRestore(hosts, options.restoreFiles, options.rounds),
		);
		const backup = await onNewServers(async hosts =>
			measureBackup(hosts, options.backupFiles, options.rounds),
		);
		return table(
			['seconds, median [min–max]', 'baseline', 'this build', 'speedup', 'target', ''],
			[backup, ...restore],
		);
	} finally {
		rmSync(scratch, {recursive: true, force: true});
	}
};
