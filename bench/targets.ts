/** Compares the samples of a run with the project's performance targets. Pure. */
import {OPERATIONS} from './operations.ts';
import {type Target, overallRatio, ratio, type Sample} from './summary.ts';

/** Returns the memory target for one hekafsd, given its resident memory in MiB after the run. */
export const evaluateMemoryTarget = (row: string, mib: number): Target => ({
	description: `${row}: resident memory of hekafsd at the end, MiB`,
	goal: 120,
	measured: mib,
	atMost: true,
});

/** Returns the targets for the overlay over a local directory. */
export const evaluateLocalTargets = (samples: readonly Sample[]): Target[] => {
	const latencyRatio = (seconds: 0 | 1, operation: string): number =>
		ratio(samples, [`overlay, ${seconds} s`, `bindfs, ${seconds} s`], operation, 1, 'p50Us').median;
	const listings = [1, 0].flatMap(seconds =>
		[
			['readdir', 'readdir of 1,000'],
			['readdir-stat', 'readdir of 1,000 with stat'],
		].map(([operation, title]): Target => ({
			description: `${title}, timeouts ${seconds} s: time against bindfs`,
			goal: 1.2,
			measured: latencyRatio(seconds as 0 | 1, operation!),
			atMost: true,
		})),
	);
	return [
		{
			description: 'default timeouts: throughput against bindfs, geometric mean',
			goal: 1,
			measured: overallRatio(samples, ['overlay, 1 s', 'bindfs, 1 s']),
		},
		{
			description: 'timeouts 0: throughput against bindfs, geometric mean',
			goal: 0.8,
			measured: overallRatio(samples, ['overlay, 0 s', 'bindfs, 0 s']),
		},
		{
			description: 'timeouts 0: throughput against fuse-native, geometric mean',
			goal: 4,
			measured: overallRatio(samples, ['overlay, 0 s', 'fuse-native, 0 s']),
		},
		...listings,
	];
};

/** Returns the targets for the overlay over GlusterFS. */
export const evaluateGlusterTargets = (samples: readonly Sample[]): Target[] => {
	const rate = (operation: string, other: string): number =>
		ratio(samples, ['overlay', other], operation, 1).median;
	const latency = (operation: string): number =>
		ratio(samples, ['overlay', 'GlusterFS A'], operation, 1, 'p50Us').median;
	return [
		...OPERATIONS.filter(o => o.mutates === true).map((o): Target => ({
			description: `${o.title}: latency against bare A`,
			goal: 1.15,
			measured: latency(o.name),
			atMost: true,
		})),
		{
			description: 'open, read, close: rate against bare A',
			goal: 10,
			measured: rate('open-read', 'GlusterFS A'),
		},
		{
			description: 'open, read, close: rate against bare B',
			goal: 2,
			measured: rate('open-read', 'GlusterFS B'),
		},
		{
			description: 'readdir of 1,000: rate against bare A',
			goal: 10,
			measured: rate('readdir', 'GlusterFS A'),
		},
		{
			description: 'stat of an absent name: rate against bare A',
			goal: 10,
			measured: rate('stat-absent', 'GlusterFS A'),
		},
		{description: 'stat: latency against bare A', goal: 1, measured: latency('stat-cached'), atMost: true},
		{
			description: 'stat, uncached: latency against bare A',
			goal: 1,
			measured: latency('stat-forced'),
			atMost: true,
		},
	];
};
