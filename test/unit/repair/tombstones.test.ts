/** Decides from the journals whether a file is gone, regardless of reading order. */
import test from 'ava';
import {type SegmentItem, type JournalRecord, SEGMENTS_MAX} from '../../../src/journal/format.ts';
import {toNameKey, Tombstones} from '../../../src/repair/tombstones.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {makeJournalRecord, makeFileState} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

const [A, B] = [uuidOf(1), uuidOf(2)];
const NAME = toNameKey(Buffer.from('a'));
const {ino} = makeFileState();

const makeEntry = (timeMs: number, over: Partial<JournalRecord>): SegmentItem => ({
	kind: 'record',
	record: makeJournalRecord(timeMs, {timeMs, path: Buffer.from('a'), ...over}),
});
const moved = (timeMs: number, from: string, to: string): SegmentItem =>
	makeEntry(timeMs, {operation: 'rename', path: Buffer.from(from), to: Buffer.from(to)});
const linked = (timeMs: number): SegmentItem =>
	makeEntry(timeMs, {operation: 'link', path: Buffer.from('b'), to: Buffer.from('a')});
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

test('treats a former name as gone until any node reuses it', t => {
	t.true(isGone(NAME, [[A, [moved(2, 'a', 'b')]]]));
	t.false(isGone(NAME, [[A, [moved(2, 'a', 'b')]], [B, [linked(7)]]])); // prettier-ignore
	t.true(isGone(NAME, [[A, [moved(2, 'a', 'b')]], [B, [linked(1)]]])); // prettier-ignore
	t.true(isGone(NAME, [[A, [moved(2, 'a', 'b'), moved(8, 'a', 'b')]], [B, [linked(7)]]])); // prettier-ignore
	t.false(isGone(NAME, [[A, [moved(2, 'a', 'b'), moved(3, 'b', 'a')]]]));
	const failed = makeEntry(7, {operation: 'create', errno: 17});
	t.true(isGone(NAME, [[A, [moved(2, 'a', 'b')]], [B, [failed]]])); // prettier-ignore
});

test('treats a name as reused when a directory is moved to its parent', t => {
	const name = toNameKey(Buffer.from('site/a'));
	const left = moved(2, 'site/a', 'site.new/a');
	const directory = {after: makeFileState({mode: 0o40755})};
	const swapped = (timeMs: number, over: Partial<JournalRecord> = directory) =>
		makeEntry(timeMs, {operation: 'rename', path: Buffer.from('site.new'), to: Buffer.from('site'), ...over});
	t.true(isGone(name, [[A, [left]]]));
	t.false(isGone(name, [[A, [left]], [B, [swapped(7)]]])); // prettier-ignore
	t.false(isGone(name, [[A, [left]], [B, [swapped(7, {after: null})]]]), 'the file type is unknown'); // prettier-ignore
	t.false(isGone(name, [[A, [left]], [B, [swapped(7, {operation: 'exchange'})]]])); // prettier-ignore
	t.true(isGone(name, [[A, [left]], [B, [swapped(1)]]])); // prettier-ignore
	t.true(isGone(name, [[A, [left]], [B, [swapped(7, {to: Buffer.from('sit')})]]])); // prettier-ignore
});

test('treats a removed file as gone unless it was changed since', t => {
	const removed = makeEntry(2, {operation: 'unlink', after: makeFileState()});
	const written = (timeMs: number) => makeEntry(timeMs, {after: makeFileState()});
	t.true(isGone(ino, [[A, [removed]], [B, [written(1)]]])); // prettier-ignore
	t.false(isGone(ino, [[A, [removed]], [B, [written(7)]]])); // prettier-ignore
});

test('orders events causally despite clock skew', t => {
	t.false(isGone(NAME, [[A, [moved(9, 'a', 'b')]], [B, [makeSeen(A, 9), linked(7)]]])); // prettier-ignore
	t.true(isGone(NAME, [[A, [makeSeen(B, 7), moved(2, 'a', 'b')]], [B, [linked(7)]]])); // prettier-ignore
	t.false(isGone(NAME, [[A, [makeSeen(B, 7), moved(2, 'a', 'b')]], [B, [linked(7), linked(8)]]])); // prettier-ignore
});

test('with pruned records, trusts a removal seen while following but not an older one', t => {
	t.true(isGone(NAME, [[A, []], [B, [linked(1)]]])); // prettier-ignore
	t.false(isGone(NAME, [[A, []], [B, [linked(7)]]])); // prettier-ignore
	const header: SegmentItem = {kind: 'header', header: {node: B, run: 1, first: 1, cleanly: true}};
	const cut = [...Array.from({length: SEGMENTS_MAX}, () => header), makeEntry(5, {path: null})];
	const journals = [[A, [moved(2, 'a', 'b')]], [B, cut]] as const; // prettier-ignore
	t.true(isGone(NAME, journals, {followedSinceMs: 1}));
	t.false(isGone(NAME, journals, {followedSinceMs: 3}));
	t.true(isGone(NAME, [[A, [moved(2, 'a', 'b')]], [B, cut.slice(1)]], {followedSinceMs: 3})); // prettier-ignore
});
