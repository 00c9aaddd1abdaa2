/** `npm run bench:files -- --baseline X`: times the whole-tree operations of this build and of a baseline, in turns. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {Cluster, joinAll, ROOT, SENTINELS, waitForSentinel} from '../native-tests/support/cluster/cluster.ts';
import {stopHekafsd} from '../native-tests/support/lab/host-daemons.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {repositoryPath} from '../native-tests/support/programs.ts';
import {DEFAULT_TIMING} from '../native-tests/support/size.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {resolveBaseline} from './baseline.ts';
import {hasEtcd, measureEtcd} from './etcd.ts';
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
		intervalMs: 100,
		what: `the mirror of ${host.name} is up to date`,
	});
};

/** Creating files there is faster than through the overlay. */
export const findPrivateMount = async (host: Host): Promise<string> =>
	(await host.shell('awk \'$3 == "fuse.glusterfs" {last = $2} END {print last}\' /proc/mounts')).trim();

/** Starts a config server, h1, and a node that has joined it and is stopped, h2. */
export const startCluster = async (
	build: string,
	env: Readonly<Record<string, string>> = {},
): Promise<Cluster> => {
	const cluster = await Cluster.up(2, {build, env: {...env, ...DEFAULT_TIMING}});
	const [server, node] = [cluster.host(1), cluster.host(2)];
	try {
		await hfs(server, 'serve');
		// In version 0.2 every peer is a member.
		if ((await server.hfs(['--help'])).stdout.includes('token')) await joinAll(server, [node]);
		for (const host of [server, node]) await waitForSentinel(host, 'healthy', true);
		await stopHekafsd(cluster.daemon(node));
		return cluster;
	} catch (error) {
		await cluster[Symbol.asyncDispose]();
		throw error;
	}
};

/** The baseline's cluster, and that of this build. */
type Clusters = readonly [Cluster, Cluster];

const listServers = ([baseline, own]: Clusters): readonly [Host, Host] => [baseline.host(1), own.host(1)];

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

/** Each sample empties the filesystem again. */
const measureInit = async (
	hosts: readonly [Host, Host],
	files: number,
	rounds: number,
): Promise<string[][]> => {
	for (const host of hosts) await createFiles(host, '/srv/initial', files);
	const sample = (label: string, host: Host, fill: (mount: string) => Promise<unknown>) => async () => {
		const mount = await findPrivateMount(host);
		const seconds = await time(label, async () => fill(mount));
		await host.run(['rm', '-r', `${mount}/many`], LIMIT);
		return seconds;
	};
	const samples = [
		...hosts.map(host => sample('init', host, async () => hfs(host, 'init', '--from', '/srv/initial'))),
		sample('cp -a', hosts[1], async mount => hosts[1].run(['cp', '-a', '/srv/initial/many', mount], LIMIT)),
	];
	const [baseline, own, bare] = await interleave(samples, rounds, async each => each());
	return [
		formatRow(`\`init --from\` with ${files.toLocaleString('en')} files`, baseline!, own!, 2),
		formatRow('the same, against `cp -a` into the private mount', bare!, own!, 1),
	];
};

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

const countEntries = (files: number): number => 2 + files + Math.ceil(files / 100);

/** Waits until the host's mirror has the tree of `createFiles`. */
export const waitForAllFiles = async (host: Host, files: number): Promise<void> =>
	waitForMirror(host, entries => entries >= countEntries(files));

/** Restarts h1 without a mirror. It would otherwise find files that bypassed the overlay only in its next routine scan. */
export const rebuildMirror = async (cluster: Cluster, files: number): Promise<void> => {
	const server = cluster.host(1);
	await stopHekafsd(cluster.daemon(server));
	await server.run(['rm', '-rf', '/var/lib/hekafs/copy'], LIMIT);
	await cluster.start(server);
	await waitForAllFiles(server, files);
};

const measureBackup = async (hosts: readonly Host[], files: number, rounds: number): Promise<string[]> => {
	const [baseline, own] = await interleave(hosts, rounds, async host => {
		await host.run(['rm', '-f', ARCHIVE]);
		return time('backup', async () => hfs(host, 'backup', ARCHIVE));
	});
	return formatRow(`\`backup\` of ${files.toLocaleString('en')} files`, baseline!, own!, 15);
};

/** Counts from the start of hekafsd. The node is stopped afterwards, so that its scans do not disturb the next sample. */
const measureFirstMirror = async (clusters: Clusters, files: number, rounds: number): Promise<string[]> => {
	const [baseline, own] = await interleave(clusters, rounds, async cluster => {
		const node = cluster.host(2);
		await node.run(['rm', '-rf', '/var/lib/hekafs/copy'], LIMIT);
		const seconds = await time('first mirror', async () => {
			await cluster.start(node);
			await waitForAllFiles(node, files);
		});
		await stopHekafsd(cluster.daemon(node));
		return seconds;
	});
	return formatRow(`first mirror of ${files.toLocaleString('en')} files`, baseline!, own!, 8);
};

const STOP_WRITING = '/run/stop-writing';

/** Rewrites a file five times per second, and prints the duration of the longest write in seconds. */
const WRITE = `import os, time
longest = 0
while not os.path.exists('${STOP_WRITING}'):
    start = time.monotonic()
    with open('${ROOT}/written', 'w') as file: file.write(str(start))
    longest = max(longest, time.monotonic() - start)
    time.sleep(0.2)
print(longest)`;

/**
 * Makes h2 a config server while h1 writes, and waits until h2 is healthy.
 * @returns The duration of the longest write in seconds.
 * @throws Error if a write fails.
 */
export const serveWhileWriting = async (cluster: Cluster): Promise<number> => {
	const [server, node] = [cluster.host(1), cluster.host(2)];
	const [longest] = await Promise.all([
		server.run(['python3', '-c', WRITE], LIMIT),
		hfs(node, 'serve').finally(async () => server.writeFile(STOP_WRITING, '')),
	]);
	await waitForSentinel(node, 'healthy', true, LIMIT.timeoutMs);
	return Number(longest);
};

/** Writers may pause three times as long as with the baseline. */
const PAUSE_GOAL = 0.33;

/** Takes one sample per build, because each takes minutes. */
const measureServe = async (clusters: Clusters, files: number): Promise<string[][]> => {
	const sample = async (cluster: Cluster): Promise<{seconds: number; pause: number}> => {
		const node = cluster.host(2);
		await cluster.start(node);
		await waitForSentinel(node, 'healthy', true);
		let pause = 0;
		const seconds = await time('serve', async () => (pause = await serveWhileWriting(cluster)));
		// Without this, the new server's scans would disturb the next sample.
		for (const host of cluster.lab.hosts) await stopHekafsd(cluster.daemon(host));
		return {seconds, pause};
	};
	const [baseline, own] = [await sample(clusters[0]), await sample(clusters[1])];
	const title = `\`serve\` until healthy, with ${files.toLocaleString('en')} files`;
	return [
		formatRow(title, [baseline.seconds], [own.seconds], 10),
		formatRow('longest write meanwhile', [baseline.pause], [own.pause], PAUSE_GOAL),
	];
};

const describeEtcd = async (scratch: string, keys: number, rounds: number): Promise<string> => {
	if (!hasEtcd()) return 'etcd was not measured. Install it with: apt-get install etcd-server etcd-client';
	const {snapshot, readAll, newMember} = await measureEtcd(scratch, keys, rounds);
	const cells = [snapshot, readAll, newMember].map(samples => formatSpread(computeSpread(samples)));
	return table(
		['seconds, median [min–max]', 'snapshot', 'reading all keys', 'new member'],
		[[`etcd, ${keys.toLocaleString('en')} keys on three members`, ...cells]],
	);
};

export interface ComparisonOptions {
	/** A built clone, or a commit. */
	readonly baseline: string;
	/** The size of the tree that is backed up, mirrored and served. */
	readonly treeFiles: number;
	/** The number of files that `init` and `restore` write. */
	readonly writtenFiles: number;
	readonly rounds: number;
	readonly measuresServe: boolean;
}

/** Runs each build in a cluster of its own, and returns Markdown tables of the times. */
export const compareWithBaseline = async (options: ComparisonOptions): Promise<string> => {
	const {treeFiles, writtenFiles, rounds} = options;
	const scratch = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
	try {
		const build = await resolveBaseline(options.baseline, scratch);
		const inNewClusters = async (
			measure: (clusters: Clusters) => Promise<string[][]>,
		): Promise<string[][]> => {
			await using baseline = await startCluster(build);
			await using own = await startCluster(repositoryPath);
			return await measure([baseline, own]);
		};
		const writes = await inNewClusters(async clusters => [
			...(await measureInit(listServers(clusters), writtenFiles, rounds)),
			...(await measureRestore(listServers(clusters), writtenFiles, rounds)),
		]);
		const reads = await inNewClusters(async clusters => {
			await Promise.all(
				clusters.map(async cluster => {
					await createFiles(cluster.host(1), await findPrivateMount(cluster.host(1)), treeFiles);
					await rebuildMirror(cluster, treeFiles);
				}),
			);
			return [
				await measureBackup(listServers(clusters), treeFiles, rounds),
				await measureFirstMirror(clusters, treeFiles, rounds),
				...(options.measuresServe ? await measureServe(clusters, treeFiles) : []),
			];
		});
		const header = ['seconds, median [min–max]', 'baseline', 'this build', 'speedup', 'target', ''];
		return `${table(header, [...reads, ...writes])}\n\n${await describeEtcd(scratch, treeFiles, rounds)}`;
	} finally {
		rmSync(scratch, {recursive: true, force: true});
	}
};
