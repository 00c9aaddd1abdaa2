/** The queue through which the serving threads report changes to the updater. */
import test from 'ava';
import {DirtyQueue, createDirtyQueueBuffer} from '../../../../src/store/mirror/dirty-queue.ts';
import {toBytePath} from '../../../../src/system/util/byte-path.ts';

const HEAD = 0;
const ENTRIES = 2048;
const PLAIN = {isRenamed: false, directory: 0n, seen: undefined};

test('returns each entry once and in order, and turns only a path beyond PATH_MAX into a full scan', t => {
	const ring = new DirtyQueue(createDirtyQueueBuffer());
	ring.noteName(Buffer.from('d/a'), {isRenamed: true, directory: 5n, seen: 'absent'});
	ring.noteFile((1n << 64n) - 1n, null);
	ring.noteFile(7n, Buffer.from('b'));
	const taken = ring.readFrom(0)!;
	t.deepEqual(taken.changes, [
		{file: 0n, path: 'd/a', isRenamed: true, directory: 5n, seen: 'absent'},
		{file: (1n << 64n) - 1n, path: null, ...PLAIN},
		{file: 7n, path: 'b', ...PLAIN},
	]);
	for (const length of [360, 361, 4096, 4097]) ring.noteFile(7n, Buffer.alloc(length, 'x'));
	t.deepEqual(ring.readFrom(taken.next)!.changes, [
		...[360, 361, 4096].map(length => ({file: 7n, path: 'x'.repeat(length), ...PLAIN})),
		{file: 0n, path: null, ...PLAIN},
		{file: 7n, path: null, ...PLAIN},
	]);
	t.deepEqual(ring.readFrom(ring.head)!.changes, []);
});

test('stops reading at an entry that is still being written', t => {
	const buffer = createDirtyQueueBuffer();
	const ring = new DirtyQueue(buffer);
	ring.noteFile(1n, Buffer.from('whole'));
	// Another thread has reserved a position but not written its entry yet.
	Atomics.add(new Int32Array(buffer), HEAD, 1);
	ring.noteFile(3n, null);
	const first = ring.readFrom(0)!;
	t.deepEqual(
		first.changes.map(({file}) => file),
		[1n],
	);
	t.is(first.next, 1);
	t.deepEqual(ring.readFrom(first.next), {changes: [], next: 1});
});

test('reports an overflow and keeps working after wrapping around', t => {
	const ring = new DirtyQueue(createDirtyQueueBuffer());
	for (let i = 0; i < ENTRIES; i++) ring.noteFile(BigInt(i), null);
	t.is(ring.readFrom(0)!.changes.length, ENTRIES);
	ring.noteFile(9999n, null);
	t.is(ring.readFrom(0), undefined);
	t.deepEqual(
		ring.readFrom(ENTRIES)!.changes.map(({file}) => file),
		[9999n],
	);
});

test('returns only complete entries while another thread writes', async t => {
	const buffer = createDirtyQueueBuffer();
	const {Worker} = await import('node:worker_threads');
	const COUNT = 200_000;
	const worker = new Worker(
		`const {workerData: d} = require('node:worker_threads');
		import(d.module).then(({DirtyQueue}) => {
			const ring = new DirtyQueue(d.buffer);
			for (let i = 0; i < d.count; i++) ring.noteFile(BigInt(i), Buffer.from(String(i).repeat(8)));
		});`,
		{
			eval: true,
			workerData: {
				buffer,
				count: COUNT,
				module: new URL('../../../../src/store/mirror/dirty-queue.js', import.meta.url).href,
			},
		},
	);
	const ring = new DirtyQueue(buffer);
	let seen = 0;
	let taken = 0;
	let torn = 0;
	while (seen < COUNT) {
		await ring.waitBeyond(seen);
		const got = ring.readFrom(seen);
		for (const {file, path} of got?.changes ?? []) if (path !== String(file).repeat(8)) torn++;
		taken += got?.changes.length ?? 0;
		seen = got?.next ?? ring.head;
	}
	await worker.terminate();
	t.is(torn, 0);
	t.true(taken > 0);
	t.log(`${taken} of ${COUNT} entries were read without an overflow`);
});

test('reports what clients have seen until it is mirrored', t => {
	const ring = new DirtyQueue(createDirtyQueueBuffer());
	const names = ['mirrored', 'written', 'removed', 'remote'].map(name => Buffer.from(name));
	ring.noteName(names[0]!, {seen: 'present'});
	ring.markApplied(ring.head);
	t.is(ring.getSeenName(toBytePath(names[0]!)), undefined);
	for (let i = 0; i < ENTRIES; i++) ring.noteFile(1n, null);
	for (const name of names.slice(1, 3)) ring.noteName(name, {seen: 'present'});
	ring.noteFile(7n, names[1]!, true);
	ring.noteName(names[2]!, {seen: 'absent'});
	for (const name of names) ring.noteName(name);
	t.deepEqual(
		names.map(name => ring.getSeenName(toBytePath(name))),
		[undefined, 'present', 'absent', undefined],
	);
	t.deepEqual(
		[1n, 7n].map(ino => ring.hasSeenFile(ino)),
		[false, true],
	);
});
