/** A node invalidates its cached dentries when a reply from the servers contradicts them. */
import {Cluster, ROOT} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {checkRemoteNameChanges, checkConcurrentMkdir, type RaceNode} from '../support/races.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const ROUNDS = 30;

/** Addresses a host's tree from the machine, so that one process can use two hosts at once. */
const fromOutside = ({namespaces}: Host, path: string): RaceNode => ({
	prefix: [],
	directory: `/proc/${namespaces.initPid}/root${path}`,
});

nativeTest(
	[...LAB, 'gluster'],
	'operations on names that another node has changed behave as on a local filesystem',
	async t => {
		await using cluster = await Cluster.startServing(3, 2);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const directory = `${ROOT}/changing`;
		await h1.run(['mkdir', directory]);
		const nodes = [h1, h2, h3].map(({namespaces}) => ({prefix: namespaces.enter, directory}));
		await checkConcurrentMkdir(t, nodes, ROUNDS);
		await checkRemoteNameChanges(t, fromOutside(h1, directory), fromOutside(h2, directory));
	},
);
