import test from 'ava';
import {isDetached} from '../../../src/trust/remove.ts';
import {setOf, uuidOf, uuids} from '../../support/sets.ts';

/** @param lists For each server that answers, whether its glusterd lists node 9. */
const detached = (servers: readonly number[], lists: Readonly<Record<number, boolean>>): boolean => {
	const pools = Object.entries(lists).map(
		([n, isListed]) => [uuidOf(Number(n)), isListed ? uuids(9) : uuids()] as const,
	);
	return isDetached(uuidOf(9), setOf(1, servers), new Map(pools));
};

test('a node is detached when most servers no longer list it', t => {
	t.true(detached([1], {1: false}));
	t.true(detached([1, 2, 3], {1: false, 2: false}));
	t.true(detached([1, 2, 3], {1: true, 2: false, 3: false}));
});

test('does not detach a node because one server has lost its peer list', t => {
	t.false(detached([1, 2, 3], {1: false}));
	t.false(detached([1, 2, 3], {1: false, 2: true, 3: true}));
	t.false(detached([1, 2], {1: false, 2: true}));
	t.false(detached([1, 2], {1: false}));
});
