import test from 'ava';
import {
	type ChangeIntent,
	formatChange,
	parseChange,
	setChangeSchema,
} from '../../../src/membership/change.ts';
import {encodeBytes, filesystemOf, NOW, setOf, uuidOf} from '../../support/sets.ts';

const join: ChangeIntent = {
	format: 1,
	kind: 'join',
	from: setOf(1, [1, 2]),
	to: setOf(2, [1, 2, 3]),
	subject: uuidOf(3),
	by: uuidOf(3),
	startedAt: NOW,
};
const retire: ChangeIntent = {
	...join,
	kind: 'retire',
	from: setOf(2, [1, 2, 3]),
	to: setOf(3, [1, 3]),
	subject: uuidOf(2),
};
const bootstrap: ChangeIntent = {...join, kind: 'found', from: null, to: setOf(1, [1]), subject: uuidOf(1)};

for (const change of [join, retire, bootstrap]) {
	test(`round-trips a change of kind ${change.kind}`, t => {
		t.deepEqual(parseChange(encodeBytes(formatChange(change))), {kind: 'change', change});
	});
}

test('treats a missing file as absent and an empty one as invalid', t => {
	t.deepEqual(parseChange(null), {kind: 'absent'});
	t.is(parseChange(encodeBytes('')).kind, 'invalid');
});

const inconsistent: ReadonlyArray<readonly [string, ChangeIntent]> = [
	['a join without an old set', {...join, from: null}],
	['two epochs at once', {...join, to: setOf(3, [1, 2, 3])}],
	['two servers at once', {...join, to: setOf(2, [1, 2, 3, 4])}],
	['another subject', {...join, subject: uuidOf(1)}],
	['a join that also removes a server', {...join, to: setOf(2, [1, 3, 4])}],
	['a new server that is not last', {...join, to: setOf(2, [3, 1, 2])}],
	['reordered servers', {...join, to: setOf(2, [2, 1, 3])}],
	['another filesystem', {...join, to: setOf(2, [1, 2, 3], filesystemOf(2))}],
	['a retirement that adds', {...join, kind: 'retire'}],
	['a bootstrap with an old set', {...bootstrap, from: setOf(1, [1])}],
	['a bootstrap in epoch 2', {...bootstrap, to: setOf(2, [1])}],
	['a bootstrap by a node outside the set', {...bootstrap, subject: uuidOf(9)}],
];
for (const [name, change] of inconsistent) {
	test(`rejects ${name}`, t => t.is(parseChange(encodeBytes(formatChange(change))).kind, 'invalid'));
}

test('does not accept a bootstrap as a change to vote on', t => {
	t.true(setChangeSchema.safeParse(join).success);
	t.false(setChangeSchema.safeParse(bootstrap).success);
});
