/** The verdict on the connected servers' statuses (invariant P20). */
import test from 'ava';
import {judgeReplicas, type ReplicaStatus} from '../../../src/membership/replica-status.ts';
import {uuidOf} from '../../support/sets.ts';

const status = (up: number[], blamed: number[] | null, recorded = up): ReplicaStatus => ({
	up: up.map(uuidOf),
	blamed: blamed?.map(uuidOf) ?? null,
	record: {term: 1, servers: recorded.map(uuidOf)},
	isHealingPartially: false,
});
const judge = (...statuses: ReplicaStatus[]): unknown => {
	const {lagging, isComplete} = judgeReplicas(statuses, new Set([2, 3].map(uuidOf)), 3);
	return {lagging: [...lagging], isComplete};
};
const CLEAN = status([2, 3], []);

test('a connected server lags if another one blames it', t => {
	t.deepEqual(judge(CLEAN, CLEAN), {lagging: [], isComplete: true});
	t.deepEqual(judge(status([2, 3], [3], [1, 2]), CLEAN), {lagging: [uuidOf(3)], isComplete: true});
});

test('statuses prove nothing until each server has checked its brick and persisted the record', t => {
	for (const pending of [status([2, 3], null), status([1, 2], []), status([2, 3], [], [1, 2])])
		t.deepEqual(judge(pending, CLEAN), {lagging: [], isComplete: false});
});

test('no record is awaited if a server does not answer', t => {
	t.deepEqual(judge(status([2, 3], [], [])), {lagging: [], isComplete: true});
});

test('a server that reaches all servers counts against none', t => {
	t.deepEqual(judge(status([1, 2, 3], [3]), CLEAN), {lagging: [], isComplete: true});
});

test('no record is awaited in a partial partition, where none is written', t => {
	t.deepEqual(judge(status([1, 2, 3], []), status([2, 3], [], [])), {lagging: [], isComplete: true});
});
