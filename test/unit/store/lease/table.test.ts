/** The lease and the announcement period in shared memory. */
import test from 'ava';
import {computeTreeVersion, LEASE_MARGIN_MS, LEASE_MS} from '../../../../src/store/lease/protocol.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const USABLE_MS = LEASE_MS - LEASE_MARGIN_MS;

const setUp = () => {
	const [clock, buffer] = [new FakeClock(), createLeaseBuffer()];
	return {clock, table: new LeaseTable(buffer, clock.now), other: new LeaseTable(buffer, clock.now)};
};

test('shares a lease between threads, and measures it from the start of its check', async t => {
	const {clock, table, other} = setUp();
	t.is(table.getLease(), undefined);
	const startMs = clock.now();
	await clock.advance(1);
	table.recordCheck({startMs, isGranted: true, version: 5n});
	await clock.advance(USABLE_MS - 2);
	t.deepEqual(other.getLease(), {source: 'lease', endMs: startMs + USABLE_MS});
	await clock.advance(1);
	t.is(other.getLease(), undefined);
});

test('pauses after a slow check without extending its lease, unless it led to the mirror', async t => {
	const {clock, table} = setUp();
	const checkSlowly = async (): Promise<void> => {
		const startMs = clock.now();
		await clock.advance(USABLE_MS / 2);
		table.recordCheck({startMs, isGranted: true, version: 5n});
		await clock.advance(USABLE_MS / 2);
	};
	await checkSlowly();
	t.deepEqual(table.getLease(), {source: 'uncached', endMs: 0});
	await clock.advance(10 * USABLE_MS);
	t.is(table.getLease(), undefined);
	table.setMirrorVersion(5n);
	await checkSlowly();
	t.is(table.getLease(), undefined);
});

test('a slow check serves its own request but does not replace a later check', t => {
	const {clock, table} = setUp();
	table.recordCheck({startMs: clock.now(), isGranted: false, version: 0n});
	t.is(table.recordCheck({startMs: clock.now() - 1, isGranted: true, version: 5n}).source, 'lease');
	t.deepEqual(table.getLease(), {source: 'uncached', endMs: 0});
});

test('selects the mirror only for the version that was proved', t => {
	const {clock, table} = setUp();
	const check = (version: bigint) =>
		table.recordCheck({startMs: clock.now(), isGranted: true, version}).source;
	t.is(check(0n), 'lease');
	table.setMirrorVersion(5n);
	t.deepEqual([5n, 6n, 0n].map(check), ['mirror', 'lease', 'lease']);
});

test('the version of the tree is nonzero, and depends on the mtime, the scan stamp and the heal epoch', t => {
	const state = {count: 0, version: 0n, scanStamp: 0n};
	const versions = [state, {...state, version: 2n}, {...state, scanStamp: 2n}].map(each =>
		computeTreeVersion(each, 0),
	);
	t.is(new Set([0n, ...versions, computeTreeVersion(state, 2)]).size, 5);
});

test('an expired period cannot be extended, and the next one has another number', async t => {
	const {clock, table} = setUp();
	table.beginAnnouncement(clock.now() + 100);
	const first = table.announcement;
	t.true(table.extendAnnouncement(clock.now() + 200));
	await clock.advance(199);
	t.is(table.announcement, first);
	await clock.advance(1);
	t.false(table.extendAnnouncement(clock.now() + 200));
	t.is(table.announcement, 0);
	table.beginAnnouncement(clock.now() + 100);
	t.false([0, first].includes(table.announcement));
});

test('ends a period only when no request holds it and the last change is old enough', async t => {
	const {clock, table, other} = setUp();
	table.beginAnnouncement(clock.now() + 1000);
	await clock.advance(100);
	t.false(other.hold(() => table.endAnnouncementIfIdle(100)));
	t.throws(() => other.hold(() => JSON.parse('') as unknown));
	other.recordChange();
	await clock.advance(99);
	t.false(table.endAnnouncementIfIdle(100));
	await clock.advance(1);
	t.true(table.endAnnouncementIfIdle(100));
	t.is(other.announcement, 0);
});
