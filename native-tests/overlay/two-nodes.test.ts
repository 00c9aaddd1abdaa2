/** Races, locks and concurrent appends between two nodes of a cluster. */
import {type ClusterDirectory, testOverGluster} from '../support/overlay/backings.ts';
import {
	checkLockUpgrades,
	checkStaleNames,
	checkMkdirDuringLookups,
	checkConcurrentRemoval,
	checkRenameLock,
	checkAppends,
	checkOneWinner,
	type RaceNode,
} from '../support/clients/races.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';

type NodePair = [RaceNode, RaceNode];

const onHosts = ({cluster, directory}: ClusterDirectory): NodePair => {
	const node = (n: number): RaceNode => ({prefix: cluster.host(n).namespaces.enter, directory});
	return [node(1), node(2)];
};

/** Addresses both trees from the machine, so that one process can use two nodes. */
const fromOutside = ({cluster, directory}: ClusterDirectory): NodePair => {
	const node = (n: number): RaceNode => ({
		prefix: [],
		directory: `/proc/${cluster.host(n).namespaces.initPid}/root${directory}`,
	});
	return [node(1), node(2)];
};

testOverGluster(
	'O_EXCL, mkdir, symlink, link, rename and unlink have exactly one winner',
	async (t, target) => checkOneWinner(t, onHosts(target), bySize({small: 3, full: 30})),
);

testOverGluster('renaming a directory over an empty one works as a lock', async (t, target) =>
	checkRenameLock(t, onHosts(target), bySize({small: 5, full: 25})),
);

testOverGluster('mkdir succeeds while the other node polls for the directory', async (t, target) =>
	checkMkdirDuringLookups(t, ...fromOutside(target), bySize({small: 40, full: 400})),
);

if (HAS_SOAK_TESTS) {
	testOverGluster('appended lines are neither lost nor torn', async (t, target) =>
		checkAppends(t, onHosts(target), bySize({small: 62, full: 300})),
	);

	testOverGluster('concurrent rm -rf of one tree reports no error', async (t, target) =>
		checkConcurrentRemoval(t, onHosts(target), bySize({small: 2, full: 10})),
	);

	testOverGluster(
		'a name does not resolve to its former file, even if that is open or cached under another name',
		async (t, target) => checkStaleNames(t, ...fromOutside(target), 1),
	);

	testOverGluster('two concurrent upgrades of a shared flock do not deadlock', async (t, target) =>
		checkLockUpgrades(t, ...fromOutside(target)),
	);
}
