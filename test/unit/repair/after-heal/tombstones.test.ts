/** Decides from the journals whether a file is gone, regardless of reading order. */
import test from 'ava';
import {type SegmentItem, type JournalRecord, SEGMENTS_MAX} from '../../../../src/store/journal/format.ts';
import {Tombstones} from '../../../../src/repair/after-heal/tombstones.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';

const [A, B] = [uuidOf(1), uuidOf(2)];
const {ino} = makeFileState();

const makeEntry = (timeMs: number, over: Partial<JournalRecord>): SegmentItem => ({
	kind: 'record',
	record: makeJournalRecord(timeMs, {timeMs, path: Buffer.from('a'), ...over}),
});
const removed = (timeMs: number): SegmentItem =>
	makeEntry(timeMs, {operation: 'unlink', after: makeFileState()});
const written = (timeMs: number): SegmentItem => makeEntry(timeMs, {after: makeFileState()});
const makeSeen = (node: NodeUuid, counter: number): SegmentItem => ({
	kind: 'seen',
	seen: new Map([[node, counter]]),
});

/** Evaluates both reading orders, which must agree. */
const isGone = (
	key: string,
	journals: ReadonlyArray<readonly [NodeUuid, readonly SegmentItem[]]>,
	{timeMs = 2, followedSinceMs = 0} = {},
): boolean | 'differs' => {
	const [one, other] = [journals, journals.toReversed()].map(order => {
		const tombstones = new Tombstones([key], followedSinceMs);
		for (const [node, entries] of order) tombstones.read(node, entries);
		return tombstones.isGone(key, timeMs);
	});
	return one === other ? one! : 'differs';
};

test('treats a removed file as gone unless it was changed since', t => {
	t.true(isGone(ino, [[A, [removed(2)]], [B, [written(1)]]])); // oxfmt-ignore
	t.false(isGone(ino, [[A, [removed(2)]], [B, [written(7)]]])); // oxfmt-ignore
});

test('orders events causally despite clock skew', t => {
	t.false(isGone(ino, [[A, [removed(9)]], [B, [makeSeen(A, 9), written(7)]]])); // oxfmt-ignore
	t.true(isGone(ino, [[A, [makeSeen(B, 7), removed(2)]], [B, [written(7)]]])); // oxfmt-ignore
	t.false(isGone(ino, [[A, [makeSeen(B, 7), removed(2)]], [B, [written(7), written(8)]]])); // oxfmt-ignore
});

test('with pruned records, trusts a removal seen while following but not an older one', t => {
	t.true(isGone(ino, [[A, []], [B, [written(1)]]])); // oxfmt-ignore
	t.false(isGone(ino, [[A, []], [B, [written(7)]]])); // oxfmt-ignore
	const header: SegmentItem = {kind: 'header', header: {node: B, run: 1, first: 1, cleanly: true}};
	const cut = [...Array.from({length: SEGMENTS_MAX}, () => header), makeEntry(5, {path: null})];
	const journals = [[A, [removed(2)]], [B, cut]] as const; // oxfmt-ignore
	t.true(isGone(ino, journals, {followedSinceMs: 1}));
	t.false(isGone(ino, journals, {followedSinceMs: 3}));
	t.true(isGone(ino, [[A, [removed(2)]], [B, cut.slice(2)]], {followedSinceMs: 3})); // oxfmt-ignore
});
