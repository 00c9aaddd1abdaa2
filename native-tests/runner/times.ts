/** The table of measured times, which orders and packs the jobs, and the calibration that says how fast a machine is. */
import {spawnSync} from 'node:child_process';
import {readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';

export const TIMES_FILE = 'native-tests/runner/times.txt';

/** In seconds, at the small size. */
export interface Times {
	readonly wall: number;
	readonly cpu: number;
}

/** By the name of a native test file, such as `cluster/locks`, or of another job. */
export type TimeTable = Readonly<Record<string, Times>>;

/** A file without a row counts as a long test of a cluster. */
const UNKNOWN: Times = {wall: 100, cpu: 80};

/** Adds up rows of a table. */
export const sumTimes = (table: TimeTable, names: readonly string[] = Object.keys(table)): Times =>
	names
		.map(name => table[name] ?? UNKNOWN)
		.reduce((sum, {wall, cpu}) => ({wall: sum.wall + wall, cpu: sum.cpu + cpu}), {wall: 0, cpu: 0});

/** Parses the text of `formatTimes`. */
export const parseTimes = (text: string): {readonly table: TimeTable; readonly calibration: string} => ({
	table: Object.fromEntries(
		[...text.matchAll(/^ *([\d.]+) +([\d.]+) +(.+)$/gm)].map(([, wall, cpu, name]) => [
			name!,
			{wall: Number(wall), cpu: Number(cpu)},
		]),
	),
	calibration: /^# Calibration: (.*)/m.exec(text)?.[1] ?? 'unknown',
});

/** Formats a table, with the result of `calibrate` on the machine that measured it. */
export const formatTimes = (table: TimeTable, calibration: string): string =>
	[
		'# Seconds of wall and CPU time at the small size. Written by ./run-tests all --save-times.',
		`# Calibration: ${calibration}`,
		...Object.entries(table)
			.toSorted(([a], [b]) => (a < b ? -1 : 1))
			.map(([name, {wall, cpu}]) => `${wall.toFixed(1).padStart(6)} ${cpu.toFixed(1).padStart(6)}  ${name}`),
		'',
	].join('\n');

/** Reads the table of the clone in the working directory. */
export const readTimes = (): ReturnType<typeof parseTimes> => parseTimes(readFileSync(TIMES_FILE, 'utf8'));

const measureMedianMs = (rounds: number, action: () => unknown): string =>
	Array.from({length: rounds}, () => {
		const startMs = performance.now();
		action();
		return performance.now() - startMs;
	})
		.sort((a, b) => a - b)
		[rounds >> 1]!.toPrecision(3);

/** Times three fixed tasks that do not involve HekaFS, in about half a second, and describes the result. */
export const calibrate = (): string => {
	const file = join(tmpdir(), 'calibration');
	const sample = Array.from({length: 50_000}, (_, i) => ({name: `file-${i}`}));
	const start = measureMedianMs(5, () => spawnSync(process.execPath, ['-e', '0'], {env: {}}));
	const compute = measureMedianMs(9, () => JSON.parse(JSON.stringify(sample)));
	const sync = measureMedianMs(31, () => writeFileSync(file, 'x', {flush: true}));
	rmSync(file);
	return `start of Node.js ${start} ms, computation ${compute} ms, fsync ${sync} ms`;
};

/**
 * Returns how many times as long this machine computes as another one; 1 if that is unknown.
 * @param own The result of `calibrate`, as is `other`.
 */
export const computeSlowdown = (own: string, other: string): number => {
	const [ownMs, otherMs] = [own, other].map(text => Number(/computation (\S+)/.exec(text)?.[1]));
	return ownMs! / otherMs! || 1;
};

/** Shorter jobs consist mostly of their start. */
const LEAST_SAMPLE_CPU_S = 15;

/** Follows the speed of the machine during a run. That of a shared machine changes severalfold within minutes. */
export class SlowdownMeter {
	readonly #table: TimeTable;
	#samples: readonly number[];

	/** @param initial The result of `computeSlowdown`. */
	constructor(table: TimeTable, initial: number) {
		this.#table = table;
		this.#samples = [initial, initial, initial];
	}

	/** Compares the CPU time of a finished job with the table. */
	add(times: TimeTable): void {
		const [took, expected] = [sumTimes(times).cpu, sumTimes(this.#table, Object.keys(times)).cpu];
		if (took > 0 && expected >= LEAST_SAMPLE_CPU_S)
			this.#samples = [...this.#samples.slice(1), took / expected];
	}

	/** Returns the median of the last three samples, so that one outdated row of the table has no effect. */
	read(): number {
		return this.#samples.toSorted((a, b) => a - b)[1]!;
	}
}
