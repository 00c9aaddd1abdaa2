/** One cluster for several tests of a file: founding one takes as long as most tests do. */
import test, {type ExecutionContext} from 'ava';
import {Cluster, untilSentinel} from './cluster.ts';

/** A file has one at a time: an idle cluster takes processor time, too. */
let running: {readonly shape: unknown; readonly cluster: Cluster} | undefined;

const end = async (): Promise<void> => {
	const ending = running;
	running = undefined;
	await ending?.cluster[Symbol.asyncDispose]();
};

/**
 * To be called at the top of a test file; the tests of one shape stand together. A test has to leave the server set as it is, all nodes
 * connected, and no program running. After a test that failed or left a node off, the next one gets a new cluster.
 * @param shape as for `Cluster.serving`
 * @returns a function that gives a test the cluster, when all its nodes are healthy
 */
export const sharedCluster = (
	...shape: Parameters<typeof Cluster.serving>
): ((t: ExecutionContext) => Promise<Cluster>) => {
	test.after.always(end);
	return async t => {
		if (running?.shape !== shape) await end();
		const {cluster} = (running ??= {shape, cluster: await Cluster.serving(...shape)});
		const {hosts} = cluster.lab;
		t.teardown(async () => (t.passed && hosts.every(host => host.isOn()) ? undefined : end()));
		for (const host of hosts) await untilSentinel(host, 'healthy', true);
		return cluster;
	};
};
