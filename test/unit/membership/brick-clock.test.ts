import test from 'ava';
import {
	formatBrickClock,
	formatBrickClocks,
	isEarlier,
	NO_CLOCK,
	parseBrickClock,
	parseBrickClocks,
	ticked,
} from '../../../src/membership/brick-clock.ts';
import {FILESYSTEM, uuidOf} from '../../support/sample-set.ts';

test('orders stamps by epoch first, then by time', t => {
	t.true(isEarlier({epoch: 2, at: 900}, {epoch: 3, at: 100}));
	t.false(isEarlier({epoch: 3, at: 100}, {epoch: 2, at: 900}));
	t.true(isEarlier({epoch: 2, at: 1}, {epoch: 2, at: 2}));
	t.false(isEarlier({epoch: 2, at: 2}, {epoch: 2, at: 2}));
	t.true(isEarlier(NO_CLOCK, {epoch: 0, at: 1}));
});

test('advances a stamp even if the wall clock was set back', t => {
	t.deepEqual(ticked({epoch: 2, at: 100}, 500), {epoch: 2, at: 500});
	t.deepEqual(ticked({epoch: 2, at: 100}, 50), {epoch: 2, at: 101});
});

test('round-trips a stamp as text and rejects other text', t => {
	const clock = {epoch: 12, at: 1_766_117_000_000};
	t.is(formatBrickClock(clock), '12 1766117000000');
	t.deepEqual(parseBrickClock(formatBrickClock(clock)), clock);
	for (const text of ['', '1', '1 ', '-1 2', '1 2 3', '1 99999999999999999'])
		t.is(parseBrickClock(text), undefined);
});

test('round-trips the stamps file and ignores a damaged one', t => {
	const clocks = {filesystemId: FILESYSTEM, servers: [{server: uuidOf(1), epoch: 2, at: 3}]};
	const bytes = Buffer.from(formatBrickClocks(clocks));
	t.like(parseBrickClocks(bytes), clocks);
	t.is(parseBrickClocks(bytes.subarray(0, -5)), undefined);
	t.is(parseBrickClocks(Buffer.from('{}')), undefined);
	const many = Array.from({length: 100}, () => clocks.servers[0]!);
	t.is(parseBrickClocks(Buffer.from(formatBrickClocks({...clocks, servers: many})))?.servers.length, 100);
});
