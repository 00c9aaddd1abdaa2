/** The order and timing of a writer's announcement, renewal and withdrawal. */
import test from 'ava';
import {type AnnouncedPeriod} from '../../../../src/store/history/history.ts';
import {ANNOUNCEMENTS_MAX} from '../../../../src/store/lease/announcement-table.ts';
import {IDLE_MS, LINGER_MAX_MS} from '../../../../src/store/lease/announcer.ts';
import {
	LEASE_MS,
	ANNOUNCEMENT_STALE_MS,
	ANNOUNCEMENT_VALID_MS,
	WHOLE_TREE,
	parseAnnouncement,
} from '../../../../src/store/lease/protocol.ts';
import {readAnnouncedPeriods} from '../../../../src/store/lease/stale-announcements.ts';
import {times} from '../../../../src/system/times.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {createMemoryWriter, LONG_MS, scopeOf, MemoryWriters} from '../../../support/memory-writers.ts';

const ANNOUNCE = ['add', 'version', 'lock'];
const fail = async (): Promise<never> => Promise.reject(new Error('failed'));

test('waits for the recall after the version has been set, once for concurrent writers', async t => {
	const {volume, clock, directory, state, announcer, covers} = createMemoryWriter();
	const announce = async (): Promise<void> => announcer.announce(directory, [scopeOf('d')], state.layout);
	directory.once.set('version', async () => sleep(clock, 100));
	const announced = Promise.all([announce(), announce()]);
	await clock.advance(100 + LEASE_MS - 1);
	t.false(covers());
	await clock.settled(announced, 1);
	t.deepEqual([covers(), covers(scopeOf('e')), covers(WHOLE_TREE)], [true, false, false]);
	await announce();
	t.deepEqual(directory.log, ANNOUNCE);
	t.deepEqual(
		[...volume.names.keys(), 'other'].map(name => announcer.owns(name)),
		[true, false],
	);
});

test("includes this node's kernel in the recall unless single scopes are announced", async t => {
	const {clock, state, announcer, change} = createMemoryWriter();
	await change();
	await change(WHOLE_TREE);
	await clock.settled(announcer.invalidate(), LONG_MS);
	t.deepEqual(state.recalls, ['scopes', 'tree', 'tree']);
});

for (const steps of [['flush'], ['flush', 'scan']])
	test(`withdraws in the order ${steps.join(', ')}, remove`, async t => {
		const {clock, directory, state, change, covers} = createMemoryWriter();
		state.isJournalComplete = !steps.includes('scan');
		await change();
		await clock.advance(IDLE_MS - 1);
		t.true(covers());
		await clock.until(() => !covers(), LONG_MS, 'the end of the announcement');
		t.deepEqual(directory.log, ANNOUNCE, 'no change can start once the flush has begun');
		await clock.advance(LONG_MS);
		t.deepEqual(directory.log, [...ANNOUNCE, ...steps, 'remove', 'unlock']);
	});

test('a change during the withdrawal gets a new announcement, which stays', async t => {
	const {volume, clock, directory, change, covers} = createMemoryWriter();
	await change();
	await clock.until(() => !covers(), LONG_MS, 'the end of the announcement');
	await change();
	t.deepEqual(directory.log, [...ANNOUNCE, 'add', 'version', 'flush', 'remove']);
	t.is(volume.names.size, 1);
});

for (const periodMs of [1000, 5000, 10_000])
	test(`a scope that is changed every ${periodMs} ms stays announced without a new version`, async t => {
		const {volume, clock, directory, change} = createMemoryWriter();
		for (let i = 0; i < 30; i++) {
			if (i === 2) directory.log.length = 0;
			await change();
			await clock.advance(periodMs);
		}
		t.deepEqual(new Set(directory.log), new Set(['renew']));
		await clock.advance(LINGER_MAX_MS);
		t.is(volume.names.size, 0);
	});

test('the whole tree does not linger, even while changes of one scope rely on it', async t => {
	const {volume, clock, announcements, state, hold, change} = createMemoryWriter();
	await change(WHOLE_TREE);
	await clock.advance(LONG_MS);
	await change(WHOLE_TREE);
	for (let i = 0; i < 4; i++) {
		const row = await hold();
		state.unrecorded = [row];
		await clock.advance(IDLE_MS / 2);
		announcements.release(row, scopeOf('d'));
	}
	t.deepEqual(
		[...volume.names.keys()].map(name => parseAnnouncement(name)?.scope),
		[scopeOf('d')],
	);
});

test('announces the whole tree instead of very many scopes', async t => {
	const {volume, hold, covers} = createMemoryWriter();
	for (let i = 0; i < 2 * ANNOUNCEMENTS_MAX; i++) t.truthy(await hold(scopeOf(String(i))));
	t.true(covers(WHOLE_TREE));
	t.true(volume.names.size < ANNOUNCEMENTS_MAX);
});

test('drains the changes, records open files, flushes and stamps a move before it withdraws on request', async t => {
	const {clock, directory, announcements, state, announcer, hold, covers} = createMemoryWriter();
	const row = await hold(WHOLE_TREE);
	announcements.markMoved(row);
	state.unrecorded = [row];
	const withdrawn = announcer.withdraw();
	await clock.advance(IDLE_MS * 2);
	t.deepEqual([covers(), directory.log], [false, ANNOUNCE]);
	t.true(announcements.release(row, WHOLE_TREE));
	await clock.settled(withdrawn, IDLE_MS);
	t.deepEqual(directory.log, [...ANNOUNCE, 'record', 'flush', 'move', 'remove', 'unlock']);
});

test('unrecorded writes keep only their own scope announced, until the layout changes', async t => {
	const {volume, clock, state, change, covers} = createMemoryWriter();
	state.unrecorded = [await change()];
	await change(scopeOf('e'));
	await clock.advance(3 * ANNOUNCEMENT_VALID_MS);
	t.deepEqual([covers(), covers(scopeOf('e')), volume.names.size], [true, false, 1]);
	state.layout++;
	await clock.advance(LONG_MS);
	t.deepEqual([volume.names.size, state.unrecorded], [0, []]);
});

test('a renewal that completes after the expiry does not make a running change announced', async t => {
	const {volume, clock, directory, announcements, hold, covers} = createMemoryWriter();
	const row = await hold();
	directory.once.set('renew', async () => sleep(clock, ANNOUNCEMENT_VALID_MS * 0.6));
	await clock.advance(ANNOUNCEMENT_VALID_MS * 1.2);
	t.deepEqual([covers(), volume.names.size, announcements.release(row)], [false, 1, false]);
	await clock.advance(LONG_MS);
	t.is(volume.names.size, 0);
});

test('sets the scan stamp if its announcement has vanished, and locks again after a reconnect', async t => {
	const {volume, clock, directory, state, hold, covers} = createMemoryWriter();
	await hold();
	volume.names.clear();
	state.connectionEpoch++;
	await clock.advance(ANNOUNCEMENT_VALID_MS * 0.6);
	t.deepEqual([covers(), directory.log], [false, [...ANNOUNCE, 'renew', 'unlock', 'lock', 'scan']]);
});

test('removes an announcement whose creation reported a failure, even if the first removal fails', async t => {
	const {volume, clock, directory, change, covers} = createMemoryWriter();
	directory.once.set('add', fail).set('remove', fail);
	await t.throwsAsync(change(), {message: 'failed'});
	t.deepEqual([covers(), volume.names.size], [false, 1]);
	await clock.advance(LONG_MS);
	t.is(volume.names.size, 0);
});

test('an invalidation sets the scan stamp and then waits a full lease', async t => {
	const {clock, directory, announcer} = createMemoryWriter();
	directory.once.set('scan', async () => sleep(clock, 100));
	const startMs = clock.now();
	await clock.settled(announcer.invalidate(), LONG_MS);
	t.is(clock.now() - startMs, 100 + LEASE_MS);
	t.deepEqual(directory.log, ['scan']);
});

test('repeats a failed invalidation until it succeeds', async t => {
	const {clock, directory, state, announcer} = createMemoryWriter();
	state.isWritable = false;
	await t.throwsAsync(announcer.invalidate());
	await clock.advance(LONG_MS);
	state.isWritable = true;
	await clock.advance(LONG_MS);
	t.deepEqual(directory.log, ['scan']);
});

for (const steps of [['flush'], ['scan', 'flush']])
	test(`withdraws at once when stopped ${steps.length > 1 ? 'with' : 'without'} unrecorded writes`, async t => {
		const {clock, directory, state, announcer, change} = createMemoryWriter();
		const row = await change();
		if (steps.length > 1) state.unrecorded = [row];
		await clock.settled(announcer.stop(), 5);
		t.deepEqual(directory.log, [...ANNOUNCE, ...steps, 'remove', 'unlock']);
	});

test('does not wait for an announcement that hangs in a replaced mount', async t => {
	const {volume, clock, state, announcer, change, covers} = createMemoryWriter();
	const replaced = new MemoryWriters(volume);
	replaced.once.set('version', async () => sleep(clock, 2 * LONG_MS).then(fail));
	const hung = t.throwsAsync(announcer.announce(replaced, [scopeOf('d')], state.layout));
	await change();
	t.true(covers());
	await clock.advance(3 * LONG_MS);
	await hung;
	t.deepEqual([covers(), volume.names.size], [false, 0]);
});

test('renewals write the history rarely, and only then move the start of the announced period', async t => {
	const {clock, directory, state, hold} = createMemoryWriter();
	let [flushes, isWritable] = [0, true];
	state.flushHistory = async () => Promise.resolve(++flushes > 0 && isWritable);
	const advance = async (ms: number): Promise<AnnouncedPeriod> => {
		await clock.advance(ms);
		return (await readAnnouncedPeriods(directory, await directory.list()))[0]!;
	};
	await hold();
	const [created, deferred] = [await advance(0), await advance(times.fallbackMs - ANNOUNCEMENT_VALID_MS / 2)];
	t.deepEqual([flushes, Math.floor(deferred.fromMs)], [0, created.fromMs]);
	const written = await advance(ANNOUNCEMENT_VALID_MS);
	t.is(flushes, 1);
	t.true(written.fromMs >= created.fromMs + times.fallbackMs);
	isWritable = false;
	const failed = await advance(times.fallbackMs + ANNOUNCEMENT_VALID_MS);
	t.true(flushes > 2, 'each renewal repeats a failed flush');
	t.is(failed.fromMs, written.fromMs);
	t.true(failed.untilMs > written.untilMs);
});

for (const [outcome, isWritten, waitMs] of [
	['is written', true, LONG_MS],
	['has failed for a long time', false, ANNOUNCEMENT_STALE_MS],
] as const)
	test(`retains the announcements after a failed flush until the history ${outcome}`, async t => {
		const {volume, clock, state, change} = createMemoryWriter();
		state.flushHistory = async () => Promise.resolve(false);
		await change();
		await clock.advance(LONG_MS);
		t.is(volume.names.size, 1);
		state.flushHistory = async () => Promise.resolve(isWritten);
		await clock.advance(waitMs);
		t.is(volume.names.size, 0);
	});

test('removes its own announcement again if a heal has resurrected it', async t => {
	const {volume, clock, directory, announcer, hold, change} = createMemoryWriter();
	await change();
	const [withdrawn] = await directory.list();
	await clock.advance(LONG_MS);
	await hold();
	await createMemoryWriter(volume).hold();
	const live = await directory.list();
	volume.names.set(withdrawn!, null);
	await announcer.removeResurrected(directory, await directory.list());
	t.deepEqual(await directory.list(), live);
});
