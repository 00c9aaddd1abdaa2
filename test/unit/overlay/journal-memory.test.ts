/** The journal's shared memory: the record ring and the write counters. */
import {Worker} from 'node:worker_threads';
import test from 'ava';
import {createRingBuffer, JournalRing} from '../../../src/overlay/tables/journal-ring.ts';
import {createWriteCountBuffer, WriteCounts} from '../../../src/overlay/tables/write-counts.ts';

const RING_URL = new URL('../../../src/overlay/tables/journal-ring.js', import.meta.url).href;

test('returns the pushed records and touches only the memory that they need', t => {
	const buffer = createRingBuffer(4096);
	const ring = new JournalRing(buffer);
	for (let i = 0; i < 500; i++) {
		const records = Array.from({length: i % 4}, (_, k) => Buffer.alloc((i * 7 + k) % 50, i));
		for (const record of records) t.true(ring.push(record));
		t.deepEqual(ring.drain(), records);
		ring.release();
	}
	t.true(new Uint8Array(buffer).subarray(256).every(byte => byte === 0));
});

test('a full ring counts dropped records and accepts new ones after a release', t => {
	const ring = new JournalRing(createRingBuffer(64));
	t.true(ring.push(Buffer.alloc(50)));
	t.false(ring.push(Buffer.alloc(20)));
	t.is(ring.dropped, 1);
	t.is(ring.drain().length, 1);
	ring.release();
	t.true(ring.push(Buffer.alloc(60)));
});

test('keeps records in memory until they are released', t => {
	const buffer = createRingBuffer(64);
	const ring = new JournalRing(buffer);
	const pending = (): string[] => new JournalRing(buffer).drain().map(String);
	ring.push(Buffer.from('one'));
	ring.drain();
	ring.push(Buffer.from('two'));
	t.deepEqual(pending(), ['one', 'two']);
	ring.release();
	t.deepEqual(pending(), ['two']);
	t.deepEqual(ring.drain().map(String), ['two']);
	// Simulate a crash in `release`, which resets the head first.
	new Int32Array(buffer)[1] = 0;
	t.deepEqual(pending(), []);
});

test('continues the counter from a start value above 2^32', t => {
	const ring = new JournalRing(createRingBuffer(64));
	ring.startAt(2 ** 41);
	t.is(ring.nextCounter(), 2 ** 41 + 1);
	t.is(ring.counter, 2 ** 41 + 1);
});

const PUSH_SCRIPT = `
import {workerData} from 'node:worker_threads';
const {JournalRing} = await import(workerData.module);
const ring = new JournalRing(workerData.buffer);
for (let i = 0; i < 5000; i++) {
	const record = Buffer.alloc(8 + i % 90, workerData.id);
	record.writeUInt32LE(ring.nextCounter());
	while (!ring.push(record));
}
`;

test('concurrent producers lose, mix and duplicate no records across wraparounds', async t => {
	const buffer = createRingBuffer(4096);
	const ring = new JournalRing(buffer);
	let running = 3;
	for (let id = 1; id <= 3; id++)
		new Worker(new URL(`data:text/javascript,${encodeURIComponent(PUSH_SCRIPT)}`), {
			workerData: {buffer, id, module: RING_URL},
		}).once('exit', () => running--);
	const counters = new Set<number>();
	let taken = 0;
	while (running > 0 || counters.size < 15_000) {
		for (const record of ring.drain()) {
			taken++;
			counters.add(record.readUInt32LE());
			t.true(record.subarray(4).every(byte => byte === record[4]));
		}
		ring.release();
		await new Promise(resolve => setImmediate(resolve));
	}
	t.is(counters.size, 15_000);
	t.is(taken, 15_000);
	t.is(Math.max(...counters), 15_000);
});

test("counts a handle's writes until they are taken", t => {
	const counts = new WriteCounts(createWriteCountBuffer());
	t.is(counts.take(5), undefined);
	t.false(counts.add(5, 10, {uid: 4_000_000_000, pid: 7}));
	t.false(counts.add(5, 2 ** 31, {uid: 0, pid: 8}));
	t.deepEqual(counts.take(5), {count: 2, bytes: 2 ** 31 + 10, uid: 4_000_000_000, pid: 7});
	t.is(counts.take(5), undefined);
});

test.serial('attributes writes correctly when another thread takes them concurrently', t => {
	const counts = new WriteCounts(createWriteCountBuffer());
	const [before, one] = [
		{uid: 1, pid: 1},
		{uid: 2, pid: 2},
	];
	counts.add(3, 1, before);
	counts.take(3);
	const {add} = Atomics;
	let taken: unknown;
	Atomics.add = ((words: Int32Array, at: number, value: number) => {
		const result = add(words, at, value);
		if (words instanceof Int32Array) taken = counts.take(3);
		return result;
	}) as typeof add;
	t.teardown(() => {
		Atomics.add = add;
	});
	counts.add(3, 5, one);
	t.deepEqual(taken, {count: 1, bytes: 5, ...one});
});
