import test from 'ava';
import {type Aspect} from '../../../../src/repair/scrub/compare.ts';
import {type InspectedReplica, type Inspection} from '../../../../src/repair/scrub/protocol.ts';
import {decide, type Evidence} from '../../../../src/repair/scrub/verdict.ts';
import {BAD, CHANGED_MS, GOOD, INO, inspectionOf, onServers} from '../../../support/scrub-replicas.ts';
import {uuidOf} from '../../../support/sets.ts';

/** Returns the numbers of the winning servers. */
const choose = (aspect: Aspect, replicas: readonly Inspection[], evidence: Evidence = {}) => {
	const all = onServers(...replicas);
	return decide(aspect, all, evidence)?.winners.map(winner => all.indexOf(winner) + 1);
};
const plain = (...entries: ReadonlyArray<InspectedReplica | null>) =>
	entries.map(entry => inspectionOf(entry));
const mirroring = (
	entry: InspectedReplica | null,
	{crc}: InspectedReplica,
	changedMs = CHANGED_MS,
	ino = INO,
) => inspectionOf(entry, {mirrored: {ino, crc, changedMs}});
const ARCHIVED = {hash: 'good', mode: 0o644, uid: 0, gid: 0, timeMs: CHANGED_MS};

test('the majority wins, even against the history and the admin', t => {
	t.deepEqual(choose('data', plain(GOOD, BAD, BAD), {archived: ARCHIVED, keep: uuidOf(1)}), [2, 3]);
	t.deepEqual(choose('gfid', plain(null, GOOD, GOOD)), [2, 3]);
	t.deepEqual(choose('gfid', plain(null, GOOD, null)), [1, 3]);
	t.deepEqual(choose('metadata', plain(GOOD, {...GOOD, xattrs: 'x'}, GOOD)), [1, 3]);
});

test('half of the servers, or the largest of three groups, is no majority', t => {
	t.is(choose('data', plain(GOOD, BAD)), undefined);
	t.is(choose('data', plain(GOOD, GOOD, BAD, BAD)), undefined);
	t.is(choose('data', plain(GOOD, GOOD, BAD, {...BAD, content: 'worse'})), undefined);
});

test('a replica that is unreadable or lacks a gfid never wins', t => {
	const [unreadable, detached] = [
		{...GOOD, content: null},
		{...GOOD, gfid: null},
	];
	t.deepEqual(choose('data', plain(unreadable, unreadable, GOOD), {keep: uuidOf(1)}), [3]);
	t.deepEqual(choose('gfid', plain(detached, GOOD)), [2]);
});

test('the history decides a tie in content, existence or mode', t => {
	t.deepEqual(choose('data', plain(BAD, GOOD), {archived: ARCHIVED, keep: uuidOf(1)}), [2]);
	t.deepEqual(choose('gfid', plain(null, GOOD), {archived: ARCHIVED}), [2]);
	t.deepEqual(choose('metadata', plain({...GOOD, mode: 0o100666}, GOOD), {archived: ARCHIVED}), [2]);
});

test('the history decides nothing if it matches both replicas, or predates a change', t => {
	t.is(choose('metadata', plain({...GOOD, xattrs: 'x'}, GOOD), {archived: ARCHIVED}), undefined);
	t.is(choose('data', plain({...BAD, changedMs: CHANGED_MS + 1}, GOOD), {archived: ARCHIVED}), undefined);
});

test('a mirror that contradicts its own brick decides a tie', t => {
	t.deepEqual(choose('data', [mirroring(BAD, GOOD), mirroring(GOOD, GOOD)]), [2]);
	t.deepEqual(choose('data', [mirroring(BAD, GOOD), inspectionOf(GOOD)]), [2]);
	t.deepEqual(choose('gfid', [mirroring(null, GOOD), inspectionOf(GOOD)]), [2]);
});

test('mirrors decide nothing if they follow their own bricks, disagree, or describe another version', t => {
	t.is(choose('data', [mirroring(BAD, BAD), inspectionOf(GOOD)]), undefined);
	t.is(choose('data', [mirroring(BAD, GOOD), mirroring(GOOD, BAD)]), undefined);
	t.is(choose('data', [mirroring(BAD, GOOD, CHANGED_MS - 1), inspectionOf(GOOD)]), undefined);
	t.is(choose('data', [mirroring(BAD, GOOD, CHANGED_MS, 'cccccccccccccccc'), inspectionOf(GOOD)]), undefined);
});

test("the admin's choice decides what nothing else does", t => {
	t.deepEqual(choose('data', plain(GOOD, BAD), {keep: uuidOf(2)}), [2]);
	t.deepEqual(choose('gfid', plain(null, GOOD), {keep: uuidOf(1)}), [1]);
});
