/** When the readers of the private mount check for barriers again. */
import test from 'ava';
import {createGateBuffer, Gate} from '../../../../src/membership/gate.ts';
import {BARRIER_CHECK_MS, formatAnnouncement, WHOLE_TREE} from '../../../../src/store/lease/protocol.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {BarrierWatcher} from '../../../../src/store/transaction/barrier-watcher.ts';
import {type Backing} from '../../../../src/system/backing/backing.ts';
import {MemoryWriters, MemoryWritersVolume} from '../../../support/memory-writers.ts';
import {createStoreNode} from '../../../support/store-node.ts';

const BARRIER = {node: 'a', createdMs: 1, lockByte: 2, scope: WHOLE_TREE, layout: 0, barrierSeconds: 90};

const setUp = async () => {
	const volume = new MemoryWritersVolume();
	const [{clock}, directory] = [volume, new MemoryWriters(volume)];
	const table = new LeaseTable(createLeaseBuffer(), clock.now);
	const node = {
		...createStoreNode(new Gate(createGateBuffer()), () => undefined, clock),
		self: 'b',
		// Cast: the binder ignores it.
		current: {generation: 1, backingFor: () => ({}) as Backing},
	};
	const watcher = new BarrierWatcher(
		node,
		() => table,
		() => directory,
		async () => Promise.resolve(),
	);
	await clock.advance(1000);
	const addBarrier = async (): Promise<void> => {
		await directory.add(formatAnnouncement(BARRIER));
		await directory.setNewVersion(false);
	};
	return {volume, clock, directory, table, watcher, addBarrier};
};

test('a watcher relies on its last check for barriers only until a recall', async t => {
	const {clock, table, watcher, addBarrier} = await setUp();
	t.false(await watcher.isBarred());
	await addBarrier();
	await clock.advance(1);
	t.false(await watcher.isBarred());
	table.barriers.recall(clock.now());
	t.true(await watcher.isBarred());
});

test('a watcher finds the end of a short transaction soon, and checks a long one rarely', async t => {
	const {volume, clock, directory, watcher, addBarrier} = await setUp();
	/** Returns how late the wait ends. */
	const waitAtBarrier = async (durationMs: number): Promise<number> => {
		await clock.advance(2 * BARRIER_CHECK_MS);
		await addBarrier();
		const ended = watcher.wait().then(clock.now);
		await clock.advance(durationMs);
		volume.names.clear();
		const removedMs = clock.now();
		await clock.advance(2 * BARRIER_CHECK_MS);
		return (await ended) - removedMs;
	};
	t.true((await waitAtBarrier(50)) <= 25);
	directory.log.length = 0;
	await waitAtBarrier(100 * BARRIER_CHECK_MS);
	t.true(directory.log.filter(step => step === 'list').length < 125);
});
