/** What a look shows, and several in a row: a quorum that can be had again, a brick that does not answer. */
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

/** @returns what a look says, with one of three servers away, when lookups find nothing at a path and below it */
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

test('back when it was lost and enough bricks take connections, until the mount has them', t => {
	const watch = new QuorumWatch();
	const after = (look: Look | undefined): boolean => {
		watch.looked(look);
		return watch.isBack;
	};
	t.false(after(undefined));
	t.false(after(failed(1, 2, 3)), 'it never was lost: another trouble');
	t.false(after(failed(1)));
	t.false(after({kind: 'silent'}));
	t.true(after(failed(1, 2)));
	t.true(after(failed(1, 2)), 'the mount still fails');
	t.false(after(failed(1)), 'and gone again');
	t.true(after(failed(1, 3)));
	t.false(after(seen(1, 2)));
	t.false(after(failed(1, 3)));
});

test('stuck when the others have been reached for a while and it has not; then the time begins anew', t => {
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
	t.false(ask({kind: 'silent'}), 'nobody knows');
	t.false(ask(undefined));
	t.false(ask(seen(2, 3)));
	nowMs += STUCK_AFTER_MS;
	t.false(ask(seen(2, 3), true), 'it is stopped on purpose');
});
