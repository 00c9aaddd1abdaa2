import test from 'ava';
import {type SetChange, setChangeSchema} from '../../../src/membership/change.ts';
import {filesystemOf, NOW, setOf, uuidOf} from '../../support/sets.ts';

const join: SetChange = {
	format: 1,
	kind: 'join',
	from: setOf(1, [1, 2]),
	to: setOf(2, [1, 2, 3]),
	subject: uuidOf(3),
	by: uuidOf(3),
	startedAt: NOW,
};
const retire: SetChange = {
	...join,
	kind: 'retire',
	from: setOf(2, [1, 2, 3]),
	to: setOf(3, [1, 3]),
	subject: uuidOf(2),
};

for (const change of [join, retire])
	test(`accepts a change of kind ${change.kind}`, t => t.deepEqual(setChangeSchema.parse(change), change));

const inconsistent: ReadonlyArray<readonly [string, object]> = [
	['a join without an old set', {...join, from: null}],
	['two epochs at once', {...join, to: setOf(3, [1, 2, 3])}],
	['two servers at once', {...join, to: setOf(2, [1, 2, 3, 4])}],
	['another subject', {...join, subject: uuidOf(1)}],
	['a join that also removes a server', {...join, to: setOf(2, [1, 3, 4])}],
	['a new server that is not last', {...join, to: setOf(2, [3, 1, 2])}],
	['reordered servers', {...join, to: setOf(2, [2, 1, 3])}],
	['another filesystem', {...join, to: setOf(2, [1, 2, 3], filesystemOf(2))}],
	['a retirement that adds', {...join, kind: 'retire'}],
	['a bootstrap', {...join, kind: 'found', from: null, to: setOf(1, [1]), subject: uuidOf(1)}],
];
for (const [name, change] of inconsistent) {
	test(`rejects ${name}`, t => t.false(setChangeSchema.safeParse(change).success));
}
