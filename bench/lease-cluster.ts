/** One side of `npm run bench:leases`: three servers of one build, of which h1 writes and h2 reads. */
import {DEFAULT_TIMING} from '../native-tests/support/size.ts';
import {queryControl} from '../src/cluster/api/control-client.ts';
import {Cluster, fetchStatus, ROOT, findPrivateMount} from '../native-tests/support/cluster/cluster.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {repositoryPath} from '../native-tests/support/programs.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {type Client} from './client.ts';

/** A file that no row reads. */
const UNRELATED = `${ROOT}/unrelated`;
/** One operation in the profile of AFR. Reading the profile resets it. */
const REQUEST_COUNT = /\.latency\.(?!NULL)\w+ = .* CNT:(\d+)/g;

/** A running cluster with the benchmark's files. */
export interface Side {
	readonly cluster: Cluster;
	readonly writer: Host;
	readonly reader: Host;
	/** The reader's private GlusterFS mount. */
	readonly privateMount: string;
	/** Path, on the reader, of AFR's operation counts in the private mount. */
	readonly profile: string;
}

/**
 * Starts the baseline's cluster and this build's, with the timing of production. They start at once, because
 * hekafsd releases memory every two minutes and only processes of the same age are comparable.
 * @param baseline Absolute path of a built clone.
 */
export const startClusters = async (
	baseline: string,
): Promise<AsyncDisposable & {readonly clusters: readonly [Cluster, Cluster]}> => {
	const start = async (build: string): Promise<Cluster> =>
		Cluster.startServing(3, 3, {env: DEFAULT_TIMING, build});
	const starting = [start(baseline), start(repositoryPath)] as const;
	const dispose = async (): Promise<void> => {
		for (const result of await Promise.allSettled(starting))
			if (result.status === 'fulfilled') await result.value[Symbol.asyncDispose]();
	};
	try {
		return {clusters: await Promise.all(starting), [Symbol.asyncDispose]: dispose};
	} catch (error) {
		await dispose();
		throw error;
	}
};

/** Creates the files, waits until every node has mirrored them, and starts counting the reader's requests. */
export const prepareSide = async (cluster: Cluster, client: Client, files: number): Promise<Side> => {
	const [writer, reader] = [cluster.host(1), cluster.host(2)];
	await writer.writeFile(UNRELATED, 'first\n');
	await client.prepareOnHost(writer, ROOT, files);
	for (const host of cluster.lab.hosts)
		await waitFor(async () => (await fetchStatus(host)).mirror!.files > files, {
			what: `the mirror of ${host.name} is complete`,
			intervalMs: 500,
		});
	const privateMount = await findPrivateMount(reader);
	// A path through the mount's root would itself cause a request, so the profile is reached through the working
	// directory of a process. That process ends with the lab.
	const script =
		'cd "$1/.meta" && echo 1 >measure_latency && cd graphs/active/afr && echo ready && exec sleep infinity';
	const holder = await reader.spawn(['sh', '-c', script, 'sh', privateMount]);
	await holder.waitForOutput(/ready/);
	return {cluster, writer, reader, privateMount, profile: `/proc/${holder.pid}/cwd/profile`};
};

/** Returns the number of requests that the reader has sent to the servers since the previous call. */
export const takeRequestCount = async ({reader, profile}: Side): Promise<number> =>
	[...(await reader.readFile(profile)).matchAll(REQUEST_COUNT)].reduce(
		(sum, [, count]) => sum + Number(count),
		0,
	);

/** Changes a file that no row reads, which invalidates whatever a build caches per version of the tree. */
export const changeUnrelatedFile = async ({writer}: Side): Promise<void> =>
	writer.writeFile(UNRELATED, `${Date.now()}\n`);

/**
 * Reads an unrelated file until the reader serves it from the mirror. Does nothing for a build without leases. The
 * metrics are cached for a second, so the reader must have been idle for that long.
 */
export const waitForMirrorReads = async ({reader}: Side): Promise<void> => {
	const socketPath = `/proc/${reader.namespaces.initPid}/root/run/hekafs/control.sock`;
	const countMirrorReads = async (): Promise<number | undefined> => {
		const metrics = await queryControl('/metrics', {socketPath});
		if (!metrics.includes('hekafs_reads_total')) return undefined;
		return Number(/^hekafs_reads_total\{source="mirror"\} (\S+)$/m.exec(metrics)?.[1] ?? 0);
	};
	const before = await countMirrorReads();
	if (before === undefined) return;
	await waitFor(
		async () => {
			await reader.readFile(UNRELATED);
			return (await countMirrorReads())! > before;
		},
		{what: `${reader.name} reads from its mirror`},
	);
};

/**
 * Evicts the unused dentries, inodes and pages of one FUSE mount. A remount does that (reconfigure_super in Linux'
 * fs/super.c); vm.drop_caches would also hit the bricks and the other cluster.
 */
export const dropKernelCaches = async (host: Host, mountpoint: string): Promise<void> => {
	await host.run(['mount', '--internal-only', '-o', 'remount', mountpoint]);
};
