/** Compares the samples of a run with the project's performance targets. Pure. */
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
