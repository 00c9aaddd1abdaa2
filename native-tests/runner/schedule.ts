/** Runs jobs side by side without overloading two CPUs. */
import {cpus} from 'node:os';
import {setTimeout as delay} from 'node:timers/promises';

/** What the scheduler knows of a job. */
export interface Demand {
	/** The number of CPUs that the job uses on average, at most `CAPACITY`. A job without load starts at once. */
	readonly load: number;
	/**
	 * The kind of a native job. No cluster runs beside one that is `sensitive`, and no native job beside one that is
	 * `exclusive`.
	 */
	readonly native?: 'local' | 'cluster' | 'sensitive' | 'exclusive';
}

/** The greatest sum of the loads. More jobs would finish no sooner, and would miss hekafsd's deadlines. */
export const CAPACITY = 2;
/** Up to this sum, jobs start even if the CPUs are busy. Loads are only averages. */
const CAPACITY_WHEN_BUSY = 1.5;

const SAMPLE_MS = 3000;

const readIdleMs = (): number => cpus().reduce((sum, {times}) => sum + times.idle, 0);

/** Observes the machine for a few seconds, and resolves with the average number of idle CPUs. */
const measureIdleCpus = async (): Promise<number> => {
	const idleMs = readIdleMs();
	await delay(SAMPLE_MS, undefined, {ref: false});
	return (readIdleMs() - idleMs) / SAMPLE_MS;
};

const sumLoads = (jobs: readonly Demand[]): number => jobs.reduce((sum, {load}) => sum + load, 0);

const excludes = ({native}: Demand, other: Demand): boolean =>
	other.native !== undefined &&
	(native === 'exclusive' || (native === 'sensitive' && other.native !== 'local'));

const fits = ({load}: Demand, others: number, idleCpus: number): boolean =>
	load === 0 || others === 0 || others + load <= (idleCpus >= load / 2 ? CAPACITY : CAPACITY_WHEN_BUSY);

/**
 * Starts each job as soon as its load fits. Later jobs overtake one that does not fit yet, as long as they
 * leave room for it and it does not exclude them.
 * @param measure A result of half a job's load allows that one further job, within `CAPACITY`.
 * @throws The first error of `run`.
 */
export const runWithinCapacity = async <T extends Demand>(
	jobs: readonly T[],
	run: (job: T) => Promise<void>,
	measure = measureIdleCpus,
): Promise<void> => {
	const waiting = new Set(jobs);
	const running = new Map<T, Promise<void>>();
	let idleCpus = 0;
	while (waiting.size + running.size > 0) {
		for (const job of waiting) {
			const [first = job] = waiting;
			const others = [...running.keys()];
			const ahead = [...others, job].filter(each => jobs.indexOf(each) > jobs.indexOf(first));
			if (job !== first && sumLoads([first, ...ahead]) > CAPACITY) continue;
			if ([...waiting].some(each => jobs.indexOf(each) < jobs.indexOf(job) && excludes(each, job))) continue;
			if (others.some(each => excludes(each, job) || excludes(job, each))) continue;
			if (!fits(job, sumLoads(others), idleCpus)) continue;
			idleCpus = 0;
			waiting.delete(job);
			running.set(
				job,
				run(job).then(() => void running.delete(job)),
			);
		}
		const outcome = await Promise.race([...running.values(), measure()]);
		idleCpus = typeof outcome === 'number' ? outcome : 0;
	}
};
