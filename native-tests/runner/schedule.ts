/** Runs jobs side by side without overloading two CPUs. */
import {cpus} from 'node:os';
import {setTimeout as delay} from 'node:timers/promises';

/** The greatest sum of the loads of the jobs that run at once. */
export const CAPACITY = 6;

/** This many jobs may run even on busy CPUs. More would finish no sooner there, and would miss hekafsd's deadlines. */
const JOBS_WHEN_BUSY = 2;
const SAMPLE_MS = 4000;
/** The number of idle CPUs, on average, that allows a further job. */
const SPARE_CPUS = 0.8;

const readIdleMs = (): number => cpus().reduce((sum, {times}) => sum + times.idle, 0);

/** Observes the machine for a few seconds, and resolves with whether it had CPU time for a further job. */
const measureSpareCpu = async (): Promise<boolean> => {
	const idleMs = readIdleMs();
	await delay(SAMPLE_MS, undefined, {ref: false});
	return readIdleMs() - idleMs >= SPARE_CPUS * SAMPLE_MS;
};

/**
 * Starts each job as soon as its load fits and the CPUs allow it. A later job overtakes one that does not fit yet.
 * @param jobs No load may exceed `CAPACITY`. Jobs without load start at once.
 * @param hasSpareCpu Each result of true allows one job beyond the first two.
 * @throws The first error of `run`.
 */
export const runWithinCapacity = async <T extends {readonly load: number}>(
	jobs: readonly T[],
	run: (job: T) => Promise<void>,
	hasSpareCpu = measureSpareCpu,
): Promise<void> => {
	const waiting = new Set(jobs);
	const running = new Map<T, Promise<void>>();
	let isSpare = false;
	while (waiting.size + running.size > 0) {
		for (const job of waiting) {
			const loaded = [...running.keys()].filter(({load}) => load > 0);
			if (loaded.reduce((sum, {load}) => sum + load, job.load) > CAPACITY) continue;
			if (job.load > 0 && loaded.length >= JOBS_WHEN_BUSY && !isSpare) continue;
			isSpare = false;
			waiting.delete(job);
			running.set(
				job,
				run(job).then(() => void running.delete(job)),
			);
		}
		isSpare = (await Promise.race([...running.values(), hasSpareCpu()])) === true;
	}
};
