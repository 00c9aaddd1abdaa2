/** The levels of a brick's free space. */
import test from 'ava';
import {
	classifySpace,
	describeQuota,
	describeSpace,
	type DiskStatistics,
} from '../../../src/membership/space.ts';

const BLOCKS_PER_MIB = 256;
const TEN_TIB = 10 << 20;
/** @param freeMib Excluding the 16 MiB that not even root can use. */
const disk = (totalMib: number, freeMib: number, changes: Partial<DiskStatistics> = {}): DiskStatistics => ({
	bsize: 4096,
	blocks: totalMib * BLOCKS_PER_MIB,
	bfree: (freeMib + 16) * BLOCKS_PER_MIB,
	bavail: freeMib * BLOCKS_PER_MIB,
	files: 1_000_000,
	ffree: 900_000,
	...changes,
});

test('reserves 64 MiB on a disk of any size, and warns well before', t => {
	const levels = (total: number, ...free: number[]): string =>
		free.map(mib => classifySpace(disk(total, mib)).level).join(' ');
	t.is(levels(TEN_TIB, 1024, 1023, 64, 63), 'ok low low full');
	t.is(levels(10_000, 500, 499, 64, 63), 'ok low low full');
	t.is(levels(1000, 128, 127, 64, 63), 'ok low low full');
});

test("warns when only root's blocks are left, but lets the brick use them", t => {
	t.is(classifySpace(disk(TEN_TIB, 500_000, {bavail: 0})).level, 'low');
});

test('counts inodes, unless the filesystem does not', t => {
	t.is(classifySpace(disk(10_000, 5000, {ffree: 40_000})).level, 'low');
	t.is(classifySpace(disk(10_000, 5000, {ffree: 999})).level, 'full');
	const btrfs = classifySpace(disk(10_000, 5000, {files: 0, ffree: 0}));
	t.deepEqual([btrfs.level, describeSpace(btrfs)], ['ok', '5000 MiB free']);
	t.is(describeSpace(classifySpace(disk(10_000, 90))), '90 MiB and 900000 inodes free');
});

test('leaves a level only well above its threshold', t => {
	const after = (from: number, to: number): string =>
		classifySpace(disk(1000, to), classifySpace(disk(1000, from))).level;
	t.deepEqual([after(63, 70), after(63, 72), after(127, 140), after(127, 144)], ['full', 'low', 'low', 'ok']);
});

test('describes the usage of the quota, or says that it is unknown', t => {
	const limitBytes = 256 << 20;
	t.is(describeQuota({usedBytes: 3 << 19, limitBytes}), '1.5 of 256 MiB used');
	t.is(describeQuota({usedBytes: null, limitBytes}), '256 MiB, usage unknown');
});
