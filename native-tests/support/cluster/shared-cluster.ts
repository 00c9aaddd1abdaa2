/** Shares one cluster among the tests of a file, because a bootstrap takes as long as most tests. */
import test, {type ExecutionContext} from 'ava';
import {Cluster, waitForSentinel} from './cluster.ts';

/** At most one cluster runs per test file, because an idle cluster also uses CPU time. */
let current: {readonly shape: unknown; readonly cluster: Cluster} | undefined;

/** Number of lines shown from each daemon's log if a test fails. */
const LOGGED_LINES = 40;

const destroyCurrent = async (): Promise<void> => {
	const previous = current;
	current = undefined;
	await previous?.cluster[Symbol.asyncDispose]();
};

/**
 * Declares a shared cluster. Call it at the top level of a test file, and keep the tests that use it adjacent.
 * Each test but the last must leave the server set unchanged, all nodes connected and no client running. If it fails or
 * leaves a node powered off, the next test gets a new cluster.
 * @param shape The arguments of `Cluster.startServing`.
 * @returns A function that returns the cluster once all its nodes are healthy.
 */
export const sharedCluster = (
	...shape: Parameters<typeof Cluster.startServing>
): ((t: ExecutionContext) => Promise<Cluster>) => {
	test.after.always(destroyCurrent);
	return async t => {
		if (current?.shape !== shape) await destroyCurrent();
		const {cluster} = (current ??= {shape, cluster: await Cluster.startServing(...shape)});
		const {hosts} = cluster.lab;
		t.teardown(() => {
			for (const host of t.passed ? [] : hosts)
				t.log(host.name, cluster.readDaemonOutput(host).split('\n').slice(-LOGGED_LINES).join('\n'));
		});
		t.teardown(async () => (t.passed && hosts.every(host => host.isOn()) ? undefined : destroyCurrent()));
		for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		return cluster;
	};
};
