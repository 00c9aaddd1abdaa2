/** Tests single probes, and the detection of a returning quorum and of a stuck brick. */
import test from 'ava';
import {BrickWatch, type Look, lookThrough, QuorumWatch, STUCK_AFTER_MS} from '../../../src/heal/probe.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {atOnce, memoryStore, treeOfSet, noBacking} from '../../support/memory-store.ts';
import {setOf, uuidOf} from '../../support/sample-set.ts';
import {generationOf} from '../../support/sets.ts';

const SET = setOf(3, 1, 2, 3);
const failed = (...reachable: readonly number[]): Look => ({
	kind: 'failed',
	problem: 'ENOTCONN',
	set: SET,
	reachable: new Set(reachable.map(uuidOf)),
});
const seen = (...up: readonly number[]): Look => ({
	kind: 'seen',
	view: {
		generation: generationOf(1),
		mounted: SET,
		up: new Set(up.map(uuidOf)),
		record: {kind: 'absent'},
		markers: [],
	},
});

/**
 * Probes a mount with one of three servers down, where lookups of `path` and below fail. Returns the problem or the
 * result's kind.
 */
const lookWithout = async (path: string, {isListed}: {readonly isListed: boolean}): Promise<string> => {
	const [whole, rest] = [treeOfSet(SET), treeOfSet(SET)];
	for (const name of [path, ...rest.below(path)]) rest.write(name, undefined);
	const store = memoryStore(rest, {}, atOnce);
	const listAgain = async (directory: string): Promise<readonly string[] | null> =>
		(await store.listAgain(directory)) && ((isListed ? whole : rest).list(directory) ?? null);
	const up = async (): Promise<ReadonlySet<NodeUuid>> => Promise.resolve(new Set([1, 3].map(uuidOf)));
	const look = await lookThrough({
		generation: generationOf(1),
		set: SET,
		path: '/gen/1',
		backingOf: noBacking,
		looking: {...store, listAgain},
		store,
		up,
		reachable: up,
		alive: async () => Promise.resolve(true),
		end: async () => Promise.resolve(),
	});
	return look.kind === 'failed' ? look.problem : look.kind;
};

for (const path of ['.hekafs', '.hekafs/set', '.hekafs/markers', `.hekafs/markers/${uuidOf(2)}`])
	test(`${path} counts as missing only when its directory does not list it`, async t => {
		t.is(await lookWithout(path, {isListed: true}), `too few servers have ${path}`);
		t.is(await lookWithout(path, {isListed: false}), 'seen');
	});

test('reports a quorum as back from when its bricks are reachable again until the mount reconnects', t => {
	const watch = new QuorumWatch();
	const after = (look: Look | undefined): boolean => {
		watch.looked(look);
		return watch.isBack;
	};
	t.false(after(undefined));
	t.false(after(failed(1, 2, 3)), 'quorum was never lost, so the failure has another cause');
	t.false(after(failed(1)));
	t.false(after({kind: 'silent'}));
	t.true(after(failed(1, 2)));
	t.true(after(failed(1, 2)), 'the mount still fails');
	t.false(after(failed(1)), 'and gone again');
	t.true(after(failed(1, 3)));
	t.false(after(seen(1, 2)));
	t.false(after(failed(1, 3)));
});

test('reports a brick as stuck after it stays disconnected, then restarts the timeout', t => {
	const watch = new BrickWatch();
	let nowMs = 0;
	const ask = (look: Look | undefined, keepsBrickStopped = false): boolean => {
		watch.turn({self: uuidOf(1), look, keepsBrickStopped, ports: {now: () => nowMs}});
		return watch.isStuck;
	};
	t.false(ask(seen(2, 3)));
	nowMs = STUCK_AFTER_MS - 1;
	t.false(ask(seen(2, 3)));
	nowMs++;
	t.true(ask(seen(2, 3)));
	t.false(ask(seen(2, 3)));
	nowMs += STUCK_AFTER_MS - 1;
	t.false(ask(seen(1, 2, 3)), 'it is back');
	nowMs += 1;
	t.false(ask(seen(2, 3)));
	nowMs += STUCK_AFTER_MS;
	t.false(ask({kind: 'silent'}), 'no evidence without a response');
	t.false(ask(undefined));
	t.false(ask(seen(2, 3)));
	nowMs += STUCK_AFTER_MS;
	t.false(ask(seen(2, 3), true), 'it is stopped on purpose');
});
