import test from 'ava';
import {classify, findCandidates, findDifferingAspects} from '../../../../src/repair/scrub/compare.ts';
import {type InspectedReplica} from '../../../../src/repair/scrub/protocol.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {BAD, GOOD, inspectionOf} from '../../../support/scrub-replicas.ts';

const listing = (digests: Readonly<Record<string, number>>) =>
	new Map(Object.entries(digests).map(([path, digest]) => [assumeBytePath(path), digest]));

test('lists differing paths with parents first, and without the contents of a missing directory', t => {
	const one = listing({'d/changed': 1, 'd/same': 1, d: 1, 'gone/inner': 1, gone: 1});
	const other = listing({'d/changed': 2, 'd/same': 1, d: 2});
	t.deepEqual<unknown, unknown>(findCandidates([one, other]), ['d', 'gone', 'd/changed']);
});

test('names the aspects that differ, and ignores times', t => {
	const aspects = (one: InspectedReplica, other: InspectedReplica | null) =>
		findDifferingAspects([inspectionOf(one), inspectionOf(other)]);
	t.deepEqual(aspects(GOOD, {...GOOD, changedMs: 1, stamp: '2'}), []);
	t.deepEqual(aspects(GOOD, {...BAD, uid: 7}), ['data', 'metadata']);
	t.deepEqual(aspects(GOOD, {...BAD, gfid: 'other'}), ['gfid']);
	t.deepEqual(aspects(GOOD, null), ['gfid']);
	t.deepEqual(aspects({...GOOD, mode: 0o120777}, {...BAD, mode: 0o120777}), ['gfid']);
});

test('a difference counts only without a transaction, a pending heal or a change since the last inspection', t => {
	const before = [inspectionOf(GOOD), inspectionOf(BAD)];
	t.is(classify(before, before), 'different');
	t.is(classify([inspectionOf(GOOD, {isDirty: true}), inspectionOf(BAD)], before), 'busy');
	t.is(classify([inspectionOf(GOOD, {isBlaming: true}), inspectionOf(BAD)], before), 'busy');
	t.is(classify([inspectionOf({...GOOD, stamp: '2'}), inspectionOf(BAD)], before), 'busy');
	t.is(classify([inspectionOf(GOOD), inspectionOf(null)], before), 'busy');
});

test('an entry is not compared while its parent directory differs', t => {
	t.is(classify([inspectionOf(GOOD), inspectionOf(null, {parent: null})]), 'same');
});
