/** When a node may rely on its last listing of the barriers. */
import test from 'ava';
import {BARRIER_TABLE_SLOTS, BarrierTable} from '../../../../src/store/lease/barrier-table.ts';
import {formatAnnouncement, WHOLE_TREE} from '../../../../src/store/lease/protocol.ts';

const WRITER = {node: 'a', createdMs: 1, lockByte: 2, scope: 9, layout: 0};
const createTable = (): BarrierTable => new BarrierTable(new SharedArrayBuffer(8 * BARRIER_TABLE_SLOTS), 0);
const nameBarrier = (): string => formatAnnouncement({...WRITER, scope: 5, barrierSeconds: 1});

test('an unchanged version confirms only a listing without barriers', t => {
	const table = createTable();
	table.recordListing(1n, 10, [formatAnnouncement(WRITER)]);
	table.recordVersion(1n, 20);
	t.deepEqual([table.isCurrent(20), table.isCurrent(21)], [true, false]);
	table.recordVersion(2n, 30);
	t.false(table.isCurrent(30));
	table.recordListing(2n, 30, [nameBarrier()]);
	table.recordVersion(2n, 40);
	t.deepEqual([table.isCurrent(30), table.isCurrent(40)], [true, false]);
});

test('ignores the late results of earlier requests', t => {
	const table = createTable();
	table.recordVersion(2n, 20);
	table.recordListing(2n, 20, [nameBarrier()]);
	table.recordVersion(1n, 10);
	table.recordListing(1n, 10, []);
	t.deepEqual([table.getVersion(0), table.scopes], [2n, [5]]);
});

test('extends the deadline only for another barrier, and records when the last one was gone', t => {
	const [table, name] = [createTable(), nameBarrier()];
	for (const atMs of [10, 20]) table.recordListing(1n, atMs, [name]);
	t.is(table.deadlineMs, 1010);
	table.recordListing(2n, 30, [nameBarrier()]);
	t.is(table.deadlineMs, 1030);
	for (const atMs of [40, 50]) table.recordListing(3n, atMs, []);
	t.is(table.barredAtMs, 40);
});

test('bars the whole tree if the barriers do not fit', t => {
	const table = createTable();
	table.recordListing(1n, 10, Array.from({length: BARRIER_TABLE_SLOTS}, nameBarrier));
	t.deepEqual(table.scopes, [WHOLE_TREE]);
});
