/** The order and timing of a writer's announcement, renewal and withdrawal. */
import test from 'ava';
import {Announcer, IDLE_MS} from '../../../../src/store/lease/announcer.ts';
import {
	ANNOUNCEMENT_STALE_MS,
	ANNOUNCEMENT_VALID_MS,
	LEASE_MS,
} from '../../../../src/store/lease/protocol.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {MemoryWriters} from '../../../support/memory-writers.ts';

/** Enough for a withdrawal and a few retries. */
const LONG_MS = 10 * IDLE_MS;
const fail = async (): Promise<never> => Promise.reject(new Error('failed'));

const setUp = () => {
	const [clock, directory] = [new FakeClock(), new MemoryWriters()];
	const table = new LeaseTable(createLeaseBuffer(), clock.now);
	const state = {
		isWritable: true,
		hasUnrecordedWrites: false,
		isJournalComplete: true,
		flushHistory: async (): Promise<boolean> => Promise.resolve(true),
	};
	const announcer = new Announcer({
		node: 'n',
		table,
		clock,
		writing: async write => (state.isWritable ? write(directory) : fail()),
		hasUnrecordedWrites: () => state.hasUnrecordedWrites,
		history: {clock: {now: () => 1_700_000_000_000}, flush: async () => state.flushHistory()},
		async flushJournal() {
			await sleep(clock, 5);
			directory.log.push('flush');
			return state.isJournalComplete;
		},
	});
	const announce = async (through = directory): Promise<void> =>
		clock.settled(announcer.announce(through), LONG_MS);
	return {clock, directory, table, state, announcer, announce};
};

test('waits a full lease after the mkdir has completed, once for concurrent writers', async t => {
	const {clock, directory, table, announcer} = setUp();
	directory.once.set('add', async () => sleep(clock, 100));
	const announced = Promise.all([announcer.announce(directory), announcer.announce(directory)]);
	await clock.advance(100 + LEASE_MS - 1);
	t.is(table.announcement, 0);
	await clock.settled(announced, 1);
	t.not(table.announcement, 0);
	await announcer.announce(directory);
	t.deepEqual(directory.log, ['add', 'lock']);
	t.deepEqual(
		[...directory.names, 'other'].map(name => announcer.owns(name)),
		[true, false],
	);
});

for (const [isJournalComplete, version] of [
	[true, 'version'],
	[false, 'scan'],
] as const)
	test(`withdraws in the order flush, ${version}, rmdir if the journal is ${isJournalComplete ? '' : 'in'}complete`, async t => {
		const {clock, directory, table, state, announce} = setUp();
		state.isJournalComplete = isJournalComplete;
		await announce();
		await clock.advance(IDLE_MS - 1);
		t.not(table.announcement, 0);
		await clock.until(() => table.announcement === 0, LONG_MS, 'the end of the period');
		t.deepEqual(directory.log, ['add', 'lock'], 'no change can start once the flush has begun');
		await clock.advance(LONG_MS);
		t.deepEqual(directory.log.slice(2), ['flush', version, 'remove', 'unlock']);
	});

test('a change during the withdrawal gets a new announcement, which stays', async t => {
	const {clock, directory, table, announce} = setUp();
	await announce();
	await clock.until(() => table.announcement === 0, LONG_MS, 'the end of the period');
	await announce();
	t.deepEqual(directory.log.slice(2), ['add', 'lock', 'flush', 'version', 'remove']);
	t.is(directory.names.size, 1);
});

test('stays announced while a request is in flight', async t => {
	const {clock, directory, table, announce} = setUp();
	await announce();
	// `hold` is synchronous, so the request is made to span each check.
	const end = table.endAnnouncementIfIdle.bind(table);
	table.endAnnouncementIfIdle = idleMs => table.hold(() => end(idleMs));
	await clock.advance(LONG_MS);
	t.deepEqual(directory.log, ['add', 'lock']);
});

test('renews while writes are unrecorded, and starts a new period only after an expiry', async t => {
	const {clock, directory, table, state, announce} = setUp();
	state.hasUnrecordedWrites = true;
	await announce();
	const [period, [name]] = [table.announcement, directory.names];
	await clock.advance(ANNOUNCEMENT_VALID_MS * 1.2);
	t.is(table.announcement, period);
	t.deepEqual(directory.log.slice(2, 5), ['add', 'lock', 'remove']);
	t.deepEqual([directory.names.size, directory.names.has(name!)], [1, false]);
	state.isWritable = false;
	await clock.advance(ANNOUNCEMENT_VALID_MS);
	t.is(table.announcement, 0);
	state.isWritable = true;
	await clock.advance(LONG_MS);
	t.false([0, period].includes(table.announcement));
	state.hasUnrecordedWrites = false;
	await clock.advance(LONG_MS);
	t.is(directory.names.size, 0);
});

test('removes an announcement whose mkdir reported a failure, even if the first rmdir fails', async t => {
	const {clock, directory, table, announce} = setUp();
	directory.once.set('add', fail).set('remove', fail);
	await t.throwsAsync(announce(), {message: 'failed'});
	t.deepEqual([table.announcement, directory.names.size], [0, 1]);
	await clock.advance(LONG_MS);
	t.is(directory.names.size, 0);
});

test('an invalidation sets the scan stamp and then waits a full lease', async t => {
	const {clock, directory, announcer} = setUp();
	directory.once.set('scan', async () => sleep(clock, 100));
	const startMs = clock.now();
	await clock.settled(announcer.invalidate(), LONG_MS);
	t.is(clock.now() - startMs, 100 + LEASE_MS);
	t.deepEqual(directory.log, ['scan']);
});

test('repeats a failed invalidation until it succeeds', async t => {
	const {clock, directory, state, announcer} = setUp();
	state.isWritable = false;
	await t.throwsAsync(announcer.invalidate());
	await clock.advance(LONG_MS);
	state.isWritable = true;
	await clock.advance(LONG_MS);
	t.is(directory.log.filter(step => step === 'scan').length, 1);
});

test('withdraws at once when stopped', async t => {
	const {clock, directory, announcer, announce} = setUp();
	await announce();
	await clock.settled(announcer.stop(), 5);
	t.deepEqual(directory.log.slice(2), ['flush', 'version', 'remove', 'unlock']);
});

test('sets the scan stamp when stopped with unrecorded writes', async t => {
	const {clock, directory, state, announcer, announce} = setUp();
	await announce();
	state.hasUnrecordedWrites = true;
	await clock.settled(announcer.stop(), 5);
	t.deepEqual(directory.log.slice(2), ['flush', 'scan', 'remove', 'unlock']);
});

test('does not remove an announcement that began during a repeated invalidation', async t => {
	const {clock, directory, table, announcer} = setUp();
	directory.once.set('scan', fail);
	await t.throwsAsync(announcer.invalidate());
	directory.once.set('scan', async () => Promise.resolve(void announcer.announce(directory)));
	await clock.advance(IDLE_MS);
	t.not(table.announcement, 0);
	t.is(directory.names.size, 1);
});

test('an announcement that hung in a replaced mount begins no period after its withdrawal', async t => {
	const {clock, directory, table, announcer, announce} = setUp();
	const replaced = new MemoryWriters(directory.names);
	replaced.once.set('lock', async () => sleep(clock, LONG_MS).then(fail));
	const hung = announcer.announce(replaced);
	await announce();
	await clock.settled(hung, LONG_MS);
	t.deepEqual([table.announcement, directory.names.size], [0, 0]);
});

test('removes an announcement only after the history has been written, also when it renews it', async t => {
	const {clock, directory, state, announce} = setUp();
	state.flushHistory = async () => {
		await sleep(clock, 20);
		directory.log.push('history');
		return true;
	};
	state.hasUnrecordedWrites = true;
	await announce();
	await clock.advance(ANNOUNCEMENT_VALID_MS * 0.6);
	state.hasUnrecordedWrites = false;
	await clock.advance(ANNOUNCEMENT_VALID_MS / 4);
	t.deepEqual(
		directory.log.filter(each => each === 'history' || each === 'remove'),
		['history', 'remove', 'history', 'remove'],
	);
});

for (const [outcome, isWritten, waitMs] of [
	['is written', true, LONG_MS],
	['has failed for a long time', false, ANNOUNCEMENT_STALE_MS],
] as const)
	test(`retains the announcements after a failed flush until the history ${outcome}`, async t => {
		const {clock, directory, state, announce} = setUp();
		state.flushHistory = async () => Promise.resolve(false);
		state.hasUnrecordedWrites = true;
		await announce();
		await clock.advance(ANNOUNCEMENT_VALID_MS * 0.6);
		state.hasUnrecordedWrites = false;
		await clock.advance(LONG_MS);
		t.is(directory.names.size, 2);
		state.flushHistory = async () => Promise.resolve(isWritten);
		await clock.advance(waitMs);
		t.is(directory.names.size, 0);
	});
