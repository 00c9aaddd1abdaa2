/** Two overlays over one filesystem, as on two nodes: races, locks and concurrent appends. */
import {type ExecutionContext} from 'ava';
import {endBackings, overEach, overGluster, type TwoSides} from '../support/backings.ts';
import {withOverlay} from '../support/overlay-under-test.ts';
import {
	checkAppends,
	checkAwaited,
	checkBackups,
	checkExclusion,
	checkHolders,
	checkMisled,
	checkNewest,
	checkOneWinner,
	checkReplaced,
	checkTrees,
	checkUpgrades,
	type Node,
} from '../support/races.ts';

const withTwoNodes = async (
	t: ExecutionContext,
	{one, two}: TwoSides,
	body: (one: Node, two: Node) => Promise<void>,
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

endBackings();

overEach('O_EXCL, mkdir, symlink, link, rename and unlink have exactly one winner', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkOneWinner(t, [one, two], 12));
});

overEach('appended lines are neither lost nor torn', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkAppends(t, [one, two], sides.kind === 'local' ? 300 : 100),
	);
});

overEach('flock and fcntl locks are mutually exclusive', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkExclusion(t, [one, two], sides.kind === 'local' ? 60 : 20),
	);
});

overEach('renaming a directory over an empty one works as a lock', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkReplaced(t, [one, two], sides.kind === 'local' ? 60 : 25),
	);
});

overEach('concurrent rm -rf of one tree reports no error', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkTrees(t, [one, two], 10));
});

// The other node is a bare mount, because an overlay would serve most of its lookups from memory.
overGluster('mkdir succeeds while the other node polls for the directory', async (t, {one, two}) => {
	await withOverlay(
		t,
		async ({mnt}) => checkAwaited(t, {prefix: [], directory: mnt}, {prefix: [], directory: two}, 400),
		{backing: one},
	);
});

// GlusterFS only: a local backing has a single node, so there are no remote changes.
overGluster('reads after taking a lock see the latest remote changes', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkNewest(t, one, two, 15));
});

overGluster(
	'a name does not resolve to its former file, even if that is open or cached under another name',
	async (t, sides) => {
		await withTwoNodes(t, sides, async (one, two) => checkMisled(t, one, two, 1));
	},
);

overGluster(
	'a file that the other node has just renamed is not truncated through its former name',
	async (t, sides) => {
		await withTwoNodes(t, sides, async (one, two) => checkBackups(t, one, two, 40));
	},
);

overEach('two concurrent upgrades of a shared flock do not deadlock', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkUpgrades(t, one, two));
});

overEach(
	'locks are released when their holder dies, and a signal interrupts a lock wait',
	async (t, sides) => {
		await withTwoNodes(t, sides, async (one, two) => checkHolders(t, one, two));
	},
);
