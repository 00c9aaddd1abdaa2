/** When a node may remove another node's announcement. */
import test from 'ava';
import {ANNOUNCEMENT_STALE_MS, ANNOUNCEMENT_VALID_MS} from '../../../../src/store/lease/protocol.ts';
import {StaleAnnouncements} from '../../../../src/store/lease/stale-announcements.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {MemoryWriters} from '../../../support/memory-writers.ts';

const setUp = async () => {
	const [clock, directory] = [new FakeClock(), new MemoryWriters(new Set(['dead', 'own']))];
	const stale = new StaleAnnouncements(clock.now, name => name === 'own');
	const removeAfter = async (ms: number): Promise<readonly string[]> => {
		await clock.advance(ms);
		return stale.remove(directory);
	};
	await removeAfter(0);
	return {directory, removeAfter};
};

test("removes another node's announcement only after its validity, and sets the scan stamp first", async t => {
	const {directory, removeAfter} = await setUp();
	t.deepEqual(await removeAfter(ANNOUNCEMENT_VALID_MS), []);
	directory.names.add('recent');
	t.deepEqual(await removeAfter(ANNOUNCEMENT_STALE_MS - ANNOUNCEMENT_VALID_MS - 1), []);
	t.deepEqual(await removeAfter(1), ['dead']);
	t.deepEqual(directory.log, ['scan', 'remove']);
	t.deepEqual([...directory.names], ['own', 'recent']);
});

test('removes nothing while a writer holds the lock, or if the scan stamp cannot be set', async t => {
	const {directory, removeAfter} = await setUp();
	directory.isLockHeld = true;
	t.deepEqual(await removeAfter(ANNOUNCEMENT_STALE_MS), []);
	directory.isLockHeld = false;
	directory.once.set('scan', async () => Promise.reject(new Error('failed')));
	await t.throwsAsync(removeAfter(0));
	t.deepEqual(directory.log, []);
	t.deepEqual(await removeAfter(0), ['dead']);
});
