import test from 'ava';
import {
	sumStats,
	BOUNDS_MS,
	createStatsBuffer,
	RESULT_CLASS_NAMES,
	RequestStatsWriter,
} from '../../../src/fuse/stats.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Errno} from '../../../src/system/posix/errno.ts';

test('sums the counts of several threads by opcode and result', t => {
	const buffer = createStatsBuffer(2);
	const [first, second, main] = [0, 1, 2].map(slot => new RequestStatsWriter(buffer, slot));
	first!.count(OPCODE.LOOKUP, 128);
	first!.count(OPCODE.LOOKUP, 0x7fff_ffff);
	second!.count(OPCODE.LOOKUP, Errno.ENOENT);
	second!.count(OPCODE.WRITE, Errno.EROFS);
	second!.count(OPCODE.WRITE, Errno.ENOSPC);
	main!.count(OPCODE.WRITE, Errno.ETIMEDOUT);
	const countsByResult = (opcode: number): Record<string, number> => {
		const {results} = sumStats(buffer).find(sum => sum.opcode === opcode)!;
		const counted = RESULT_CLASS_NAMES.map((result, i) => [result, results[i]!] as const).filter(
			([, n]) => n !== 0,
		);
		return Object.fromEntries<number>(counted);
	};
	t.deepEqual(countsByResult(OPCODE.LOOKUP), {ok: 2, absent: 1});
	t.deepEqual(countsByResult(OPCODE.WRITE), {refused: 1, error: 1, timeout: 1});
	t.deepEqual(
		sumStats(buffer).map(sum => sum.opcode),
		[OPCODE.LOOKUP, OPCODE.WRITE],
	);
});

test('counts a duration in the first bucket whose bound it does not exceed', t => {
	const buffer = createStatsBuffer(1);
	const writer = new RequestStatsWriter(buffer, 0);
	for (const ms of [0, 0.1, 0.11, 10_000, 10_001]) writer.recordDuration(OPCODE.READ, ms);
	const [sum] = sumStats(buffer);
	t.deepEqual(sum!.durations, [2, 1, 0, 0, 0, 0, 0, 1, 1]);
	t.is(sum!.durations.length, BOUNDS_MS.length + 1);
	t.true(Math.abs(sum!.durationsMs - 20_001.21) < 1e-6);
});

test('stays within its shard for any opcode and result', t => {
	const buffer = createStatsBuffer(1);
	for (const opcode of [0, 63, 64, 4096])
		for (const result of [-1, -4095, -5000, 7]) new RequestStatsWriter(buffer, 0).count(opcode, result);
	const all = sumStats(buffer).flatMap(sum => sum.results);
	t.is(
		all.reduce((a, b) => a + b, 0),
		16,
	);
	t.true(new Float64Array(buffer).subarray(new Float64Array(buffer).length / 2).every(value => value === 0));
});

test("sums only the used worker shards, and always the main thread's", t => {
	const buffer = createStatsBuffer(4);
	for (const slot of [0, 1, 4]) new RequestStatsWriter(buffer, slot).count(OPCODE.READ, 0);
	t.deepEqual(
		[0, 1, 2, 4].map(slots => sumStats(buffer, slots)[0]!.results[0]),
		[1, 2, 3, 3],
	);
});
