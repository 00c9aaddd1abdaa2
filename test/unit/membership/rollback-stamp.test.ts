import test from 'ava';
import {
	formatRollbackStamp,
	formatRollbackStamps,
	isEarlier,
	NO_STAMP,
	parseRollbackStamp,
	parseRollbackStamps,
	advanceStamp,
} from '../../../src/membership/rollback-stamp.ts';
import {FILESYSTEM, uuidOf} from '../../support/sample-set.ts';

test('orders stamps by epoch first, then by time', t => {
	t.true(isEarlier({epoch: 2, at: 900}, {epoch: 3, at: 100}));
	t.false(isEarlier({epoch: 3, at: 100}, {epoch: 2, at: 900}));
	t.true(isEarlier({epoch: 2, at: 1}, {epoch: 2, at: 2}));
	t.false(isEarlier({epoch: 2, at: 2}, {epoch: 2, at: 2}));
	t.true(isEarlier(NO_STAMP, {epoch: 0, at: 1}));
});

test('advances a stamp even if the wall clock was set back', t => {
	t.deepEqual(advanceStamp({epoch: 2, at: 100}, 500), {epoch: 2, at: 500});
	t.deepEqual(advanceStamp({epoch: 2, at: 100}, 50), {epoch: 2, at: 101});
});

test('round-trips a stamp as text and rejects other text', t => {
	const stamp = {epoch: 12, at: 1_766_117_000_000};
	t.is(formatRollbackStamp(stamp), '12 1766117000000');
	t.deepEqual(parseRollbackStamp(formatRollbackStamp(stamp)), stamp);
	for (const text of ['', '1', '1 ', '-1 2', '1 2 3', '1 99999999999999999'])
		t.is(parseRollbackStamp(text), undefined);
});

test('round-trips the stamps file and ignores a damaged one', t => {
	const stamps = {filesystemId: FILESYSTEM, servers: [{server: uuidOf(1), epoch: 2, at: 3}]};
	const bytes = Buffer.from(formatRollbackStamps(stamps));
	t.like(parseRollbackStamps(bytes), stamps);
	t.is(parseRollbackStamps(bytes.subarray(0, -5)), undefined);
	t.is(parseRollbackStamps(Buffer.from('{}')), undefined);
	const many = Array.from({length: 100}, () => stamps.servers[0]!);
	t.is(
		parseRollbackStamps(Buffer.from(formatRollbackStamps({...stamps, servers: many})))?.servers.length,
		100,
	);
});
