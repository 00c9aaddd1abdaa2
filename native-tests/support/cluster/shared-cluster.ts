/** Shares a cluster among consecutive tests that need the same shape, also across the files of a suite (runner/tiers.ts). */
import {isDeepStrictEqual} from 'node:util';
import test, {type ExecutionContext} from 'ava';
import {Cluster, type ClusterOptions, fetchStatus, waitForSentinel} from './cluster.ts';

/** At most one cluster runs per process, because an idle cluster also uses CPU time. */
let current: {readonly shape: unknown; readonly cluster: Cluster} | undefined;

/** Number of lines shown from the daemons' logs if a test fails. */
const LOGGED_LINES = 120;

const destroyCurrent = async (): Promise<void> => {
	const previous = current;
	current = undefined;
	await previous?.cluster[Symbol.asyncDispose]();
};
test.after.always(destroyCurrent);

/** Returns the lines of all daemons in the order of time. A line without a time, as of a stack trace, follows its predecessor. */
const mergeLogs = (cluster: Cluster): string[] =>
	cluster.lab.hosts
		.flatMap(host =>
			cluster
				.readDaemonOutput(host)
				.split(/^(?=\S+Z hekafsd:)/m)
				.map(entry => entry.trimEnd().replace('hekafsd:', `${host.name}:`)),
		)
		.sort();

const fetchEpoch = async (cluster: Cluster): Promise<unknown> =>
	(await fetchStatus(cluster.host(1))).set?.epoch;

/**
 * Declares a shared cluster, with the arguments of `Cluster.startServing`. A test uses names of its own in the tree, and
 * leaves all nodes connected and no client running. If it fails, changes the server set or leaves a hekafsd stopped, the
 * next test gets a new cluster, so such tests belong last.
 * @returns A function that returns the cluster once all its nodes are healthy.
 */
export const sharedCluster =
	(count: number, servers = count, options: ClusterOptions = {}) =>
	async (t: ExecutionContext): Promise<Cluster> => {
		const shape = [count, servers, options] as const;
		if (!isDeepStrictEqual(current?.shape, shape)) await destroyCurrent();
		const {cluster} = (current ??= {shape, cluster: await Cluster.startServing(...shape)});
		const {hosts} = cluster.lab;
		const initial: {epoch?: unknown} = {};
		t.teardown(async () => {
			if (!t.passed) t.log(mergeLogs(cluster).slice(-LOGGED_LINES).join('\n'));
			const isRunning = hosts.every(host => host.isOn() && cluster.daemon(host).running());
			if (t.passed && isRunning && (await fetchEpoch(cluster)) === initial.epoch) cluster.discardOutput();
			else await destroyCurrent();
		});
		for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		initial.epoch = await fetchEpoch(cluster);
		return cluster;
	};
