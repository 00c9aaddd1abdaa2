/** One cluster for several tests of a file: founding one takes as long as most tests do. */
import test, {type ExecutionContext} from 'ava';
import {Cluster, untilSentinel} from './cluster.ts';

/**
 * To be called at the top of a test file. A test has to leave the server set as it is, all nodes on and connected, and no program running.
 * After a test that failed, the next one gets a new cluster.
 * @param shape as for `Cluster.serving`
 * @returns a function that gives a test the cluster, when all its nodes are healthy
 */
export const sharedCluster = (
	...shape: Parameters<typeof Cluster.serving>
): ((t: ExecutionContext) => Promise<Cluster>) => {
	let cluster: Cluster | undefined;
	const end = async (): Promise<void> => {
		const ending = cluster;
		cluster = undefined;
		await ending?.[Symbol.asyncDispose]();
	};
	test.after.always(end);
	return async t => {
		t.teardown(async () => (t.passed ? undefined : end()));
		cluster ??= await Cluster.serving(...shape);
		for (const host of cluster.lab.hosts) await untilSentinel(host, 'healthy', true);
		return cluster;
	};
};
