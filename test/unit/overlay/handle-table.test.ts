/** The handle table: numbering, pins, lock owners, text snapshots and retired descriptors. */
import test from 'ava';
import {
	SLOT_BITS,
	createHandleBuffer,
	type HandleBuffers,
	type NewHandle,
} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';

const createBuffers = (capacity = 64): HandleBuffers => ({
	handles: createHandleBuffer(capacity),
	texts: createSlabBuffer(4096),
});
const createTable = (capacity?: number): HandleTable => new HandleTable(createBuffers(capacity));
const file = (fd: number, more: Partial<NewHandle> = {}): NewHandle => ({
	kind: 'file',
	nodeid: 100,
	fd,
	generation: 1,
	flags: 2,
	...more,
});

test('closes a handle with its last pin and does not reuse its number', t => {
	const table = createTable();
	const fh = table.open(file(7));
	t.like(table.pin(fh), {fh, kind: 'file', nodeid: 100, fd: 7, generation: 1, flags: 2});
	t.is(table.close(fh), -1);
	t.is(table.pin(fh), undefined);
	t.is(table.unpin(fh), 7);
	const next = table.open(file(8));
	t.not(next, fh);
	t.is(table.pin(fh), undefined);
	t.is(table.close(fh), -1);
	t.is(table.close(next), 8);
	t.is(table.used, 0);
});

test('a full table leaves the descriptor to the caller', t => {
	const table = createTable(3);
	t.not(table.open(file(1)), 0);
	t.not(table.open(file(2)), 0);
	t.is(table.open(file(3)), 0);
});

test('rejects handle numbers that were never issued', t => {
	const table = createTable();
	const issued = table.open(file(1));
	// The last value has the issued slot but a different sequence number.
	const others = [0, 1, 2, 63, 64, 65, 0x7fff_ffff, issued ^ (1 << SLOT_BITS)].filter(fh => fh !== issued);
	for (const fh of others) t.is(table.pin(fh), undefined, String(fh));
});

test('finds the open files of an inode and the locks of an owner', t => {
	const table = createTable();
	const other = table.open(file(1, {nodeid: 100 + 4096}));
	const lock = table.open(file(2, {kind: 'lock', owner: 0xffff_ffff_ffff_fff0n}));
	t.is(table.pinOpenHandle(100, 'file'), undefined);
	const fh = table.open(file(3));
	t.is(table.pinOpenHandle(100, 'file')?.fh, fh);
	t.is(table.pinLockHandle(100, 0xffff_ffff_ffff_fff0n)?.fh, lock);
	t.is(table.pinLockHandle(100, 0xfff0n), undefined);
	t.is(table.pinOpenHandle(100 + 4096, 'file')?.fh, other);
});

test('a rebound handle keeps its number and yields the old descriptor once, after the grace time', t => {
	const table = createTable();
	const fh = table.open(file(5));
	const handle = table.pin(fh)!;
	t.true(table.rebind(handle, 6, 2));
	table.unpin(fh);
	t.like(table.pin(fh), {fd: 6, generation: 2});
	t.deepEqual(table.takeRetired(1, 60_000), []);
	t.true(table.hasGeneration(1));
	t.deepEqual(table.takeRetired(1, 0), [5]);
	t.deepEqual(table.takeRetired(1, 0), []);
	t.false(table.hasGeneration(1));
	table.unpin(fh);
	t.deepEqual(table.takeAll(2), [6]);
	t.is(table.used, 0);
});

test('snapshots a text at open and reads it in parts', t => {
	const table = createTable();
	const text = Buffer.from('some text');
	const fh = table.openText(3, 0, text);
	text.fill(0);
	const into = Buffer.alloc(4);
	t.is(table.readText(fh, 5, into), 4);
	t.is(into.toString(), 'text');
	t.is(table.readText(fh, 9, into), 0);
	t.is(table.readText(fh, 900, into), 0);
	t.is(table.close(fh), -1);
	t.is(table.readText(fh, 0, into), -1);
	const without = table.openText(3, 0, Buffer.alloc(5000));
	t.is(table.readText(without, 0, into), undefined, 'there was no memory for a snapshot');
	table.close(without);
	t.is(table.used, 0);
});

test('reserves space for root and for locks', t => {
	const table = createTable();
	const fhs: number[] = [];
	while (!table.isFullForUsers) fhs.push(table.openText(3, 0, Buffer.alloc(500)));
	t.true(fhs.length > 2);
	const lock = {kind: 'lock', nodeid: 3, fd: -1, generation: 1, flags: 0, owner: 9n} as const;
	t.not(table.openLock(lock, Buffer.alloc(500)), undefined);
});
