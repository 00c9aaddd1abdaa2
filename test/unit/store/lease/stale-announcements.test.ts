/** When a node may remove another node's announcement. */
import test from 'ava';
import {ANNOUNCEMENT_STALE_MS} from '../../../../src/store/lease/protocol.ts';
import {StaleAnnouncements} from '../../../../src/store/lease/stale-announcements.ts';
import {createMemoryWriter, MemoryWriters} from '../../../support/memory-writers.ts';

const STEP_MS = 1000;

/** Starts a writer that stays announced. */
const setUp = async () => {
	const writer = createMemoryWriter();
	const {volume, clock} = writer;
	await writer.hold();
	const [directory, stale] = [new MemoryWriters(volume), new StaleAnnouncements(clock.now)];
	/** Returns the names that are removed within a time. */
	const watch = async (ms: number): Promise<readonly string[]> => {
		const removed: string[] = [];
		const recordGaps = async (): Promise<void> => Promise.resolve(void directory.log.push('gaps'));
		for (let elapsed = 0; elapsed < ms; elapsed += STEP_MS) {
			removed.push(...(await stale.remove(directory, [...volume.names.keys()], recordGaps)));
			await clock.advance(STEP_MS);
		}
		return removed;
	};
	return {writer, volume, directory, watch};
};

test("removes a dead writer's announcement after its validity, although another writer lingers", async t => {
	const {writer, volume, directory, watch} = await setUp();
	const names = [...volume.names.keys()];
	await createMemoryWriter(volume).hold();
	writer.state.isWritable = false;
	await writer.directory.unlock();
	t.deepEqual(await watch(ANNOUNCEMENT_STALE_MS), []);
	t.deepEqual(await watch(STEP_MS), names);
	t.deepEqual(directory.log, ['list', 'scan', 'gaps', 'remove']);
	t.is(volume.names.size, 1);
});

test('does not remove an announcement that is renewed, even if its lock is lost', async t => {
	const {writer, volume, watch} = await setUp();
	volume.locks.clear();
	writer.directory.lock = async () => Promise.resolve();
	t.deepEqual(await watch(4 * ANNOUNCEMENT_STALE_MS), []);
});

test('removes nothing while the writer holds its lock, or if the scan stamp cannot be set', async t => {
	const {writer, volume, directory, watch} = await setUp();
	writer.state.isWritable = false;
	t.deepEqual(await watch(2 * ANNOUNCEMENT_STALE_MS), []);
	await writer.directory.unlock();
	directory.once.set('scan', async () => Promise.reject(new Error('failed')));
	await t.throwsAsync(watch(ANNOUNCEMENT_STALE_MS));
	t.is(volume.names.size, 1);
	t.is((await watch(ANNOUNCEMENT_STALE_MS)).length, 1);
});
