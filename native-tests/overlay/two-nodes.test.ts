/** Two overlays over one filesystem, as two nodes have it: who wins, who is locked out, whose lines stay. */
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

overEach('O_EXCL, mkdir, symlink, link, rename, unlink: one winner', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkOneWinner(t, [one, two], 12));
});

overEach('appended lines are neither lost nor torn', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkAppends(t, [one, two], sides.kind === 'local' ? 300 : 100),
	);
});

overEach('flock and fcntl let one in at a time', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkExclusion(t, [one, two], sides.kind === 'local' ? 60 : 20),
	);
});

overEach('directories that are renamed over one another take turns', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) =>
		checkReplaced(t, [one, two], sides.kind === 'local' ? 60 : 25),
	);
});

overEach('rm -rf of one tree by several at once says nothing', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkTrees(t, [one, two], 10));
});

// The other node is a bare mount: an overlay would answer most of its lookups from memory.
overGluster('a directory that the other node waits for is made without an error', async (t, {one, two}) => {
	await withOverlay(
		t,
		async ({mnt}) => checkAwaited(t, {prefix: [], directory: mnt}, {prefix: [], directory: two}, 400),
		{backing: one},
	);
});

// A local directory has one node: nobody else changes it.
overGluster('who gets a lock finds the newest under each name', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkNewest(t, one, two, 15));
});

overGluster(
	'a name does not lead to a file that has left it and is known in another way',
	async (t, sides) => {
		await withTwoNodes(t, sides, async (one, two) => checkMisled(t, one, two, 1));
	},
);

overGluster(
	'a file that the other node has just renamed is not emptied under its former name',
	async (t, sides) => {
		await withTwoNodes(t, sides, async (one, two) => checkBackups(t, one, two, 40));
	},
);

overEach('two holders of a shared flock that both want it exclusively take turns', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkUpgrades(t, one, two));
});

overEach('locks end with their holder, waiting for them with a signal', async (t, sides) => {
	await withTwoNodes(t, sides, async (one, two) => checkHolders(t, one, two));
});
