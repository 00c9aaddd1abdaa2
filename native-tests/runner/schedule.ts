/** Runs jobs side by side without overloading two CPUs. */

/** The greatest sum of the loads of the jobs that run at once. */
export const CAPACITY = 6;

/**
 * Starts each job as soon as its load fits. A later job overtakes one that does not fit yet.
 * @param jobs No load may exceed `CAPACITY`.
 * @throws The first error of `run`.
 */
export const runWithinCapacity = async <T extends {readonly load: number}>(
	jobs: readonly T[],
	run: (job: T) => Promise<void>,
): Promise<void> => {
	const waiting = new Set(jobs);
	const running = new Map<T, Promise<unknown>>();
	while (waiting.size + running.size > 0) {
		for (const job of waiting) {
			if ([...running.keys()].reduce((sum, {load}) => sum + load, job.load) > CAPACITY) continue;
			waiting.delete(job);
			running.set(
				job,
				run(job).then(() => running.delete(job)),
			);
		}
		await Promise.race(running.values());
	}
};
