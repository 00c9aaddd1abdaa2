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
	const listings = [
		['readdir', 'readdir of 1,000'],
		['readdir-stat', 'readdir of 1,000 with stat'],
	].map(([operation, title]): Target => ({
		description: `${title}, timeouts 0: time against bindfs`,
		goal: 1.2,
		measured: ratio(samples, ['overlay', 'bindfs, 0 s'], operation!, 1, 'p50Us').median,
		atMost: true,
	}));
	return [
		{
			description: 'timeouts 0: throughput against bindfs, geometric mean',
			goal: 0.8,
			measured: overallRatio(samples, ['overlay', 'bindfs, 0 s']),
		},
		{
			description: 'timeouts 0: throughput against fuse-native, geometric mean',
			goal: 4,
			measured: overallRatio(samples, ['overlay', 'fuse-native, 0 s']),
		},
		...listings,
	];
};
