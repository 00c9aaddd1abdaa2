/** Two overlays over one filesystem, as on two nodes: races, locks and concurrent appends. */
import {type ExecutionContext} from 'ava';
import {
	registerBackingTeardown,
	testOverEachBacking,
	testOverGluster,
	type BackingPaths,
} from '../support/backings.ts';
import {withOverlay} from '../support/overlay-under-test.ts';
import {
	checkAppends,
	checkMkdirDuringLookups,
	checkRenamedFileSurvives,
	checkExclusion,
	checkLockHolders,
	checkStaleNames,
	checkFreshReadsAfterLock,
	checkOneWinner,
	checkRenameLock,
	checkConcurrentRemoval,
	checkLockUpgrades,
	type RaceNode,
} from '../support/races.ts';

const withTwoNodes = async (
	t: ExecutionContext,
	{one, two}: BackingPaths,
	body: (one: RaceNode, two: RaceNode) => Promise<void>,
): Promise<void> => {
	await withOverlay(
		t,
		async first => {
			await withOverlay(
				t,
				async second => {
					await body({prefix: [], directory: first.mnt}, {prefix: [], directory: second.mnt});
				},
				{backing: two},
			);
		},
		{backing: one},
	);
};

registerBackingTeardown();

testOverEachBacking(
	'O_EXCL, mkdir, symlink, link, rename and unlink have exactly one winner',
	async (t, paths) => {
		await withTwoNodes(t, paths, async (one, two) => checkOneWinner(t, [one, two], 12));
	},
);

testOverEachBacking('appended lines are neither lost nor torn', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) =>
		checkAppends(t, [one, two], paths.kind === 'local' ? 300 : 100),
	);
});

testOverEachBacking('flock and fcntl locks are mutually exclusive', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) =>
		checkExclusion(t, [one, two], paths.kind === 'local' ? 60 : 20),
	);
});

testOverEachBacking('renaming a directory over an empty one works as a lock', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) =>
		checkRenameLock(t, [one, two], paths.kind === 'local' ? 60 : 25),
	);
});

testOverEachBacking('concurrent rm -rf of one tree reports no error', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) => checkConcurrentRemoval(t, [one, two], 10));
});

// The other node is a bare mount, because an overlay would serve most of its lookups from memory.
testOverGluster('mkdir succeeds while the other node polls for the directory', async (t, {one, two}) => {
	await withOverlay(
		t,
		async ({mnt}) =>
			checkMkdirDuringLookups(t, {prefix: [], directory: mnt}, {prefix: [], directory: two}, 400),
		{backing: one},
	);
});

// GlusterFS only: a local backing filesystem has a single node, so there are no remote changes.
testOverGluster('reads after taking a lock see the latest remote changes', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) => checkFreshReadsAfterLock(t, one, two, 15));
});

testOverGluster(
	'a name does not resolve to its former file, even if that is open or cached under another name',
	async (t, paths) => {
		await withTwoNodes(t, paths, async (one, two) => checkStaleNames(t, one, two, 1));
	},
);

testOverGluster(
	'a file that the other node has just renamed is not truncated through its former name',
	async (t, paths) => {
		await withTwoNodes(t, paths, async (one, two) => checkRenamedFileSurvives(t, one, two, 40));
	},
);

testOverEachBacking('two concurrent upgrades of a shared flock do not deadlock', async (t, paths) => {
	await withTwoNodes(t, paths, async (one, two) => checkLockUpgrades(t, one, two));
});

testOverEachBacking(
	'locks are released when their holder dies, and a signal interrupts a lock wait',
	async (t, paths) => {
		await withTwoNodes(t, paths, async (one, two) => checkLockHolders(t, one, two));
	},
);
