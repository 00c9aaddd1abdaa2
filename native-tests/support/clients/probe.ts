/**
 * Repeats one operation on one path and prints a ProbeReport: `node probe.js stat|read|append PATH STOPFILE PAUSE-MS`.
 * Stops when STOPFILE exists, or after two minutes. `append` opens the file once, then writes and syncs one numbered
 * line per round.
 */
import fs from 'node:fs';

export interface ProbeReport {
	/** Number of occurrences of each result: `ok` or an errno name. */
	readonly answers: Readonly<Record<string, number>>;
	/** For `append`: the lines that were written and synced. */
	readonly acknowledged: readonly number[];
	/** For `append`: the lines whose write or sync failed. They may be in the file anyway. */
	readonly failed: readonly number[];
	/** For `read`: the distinct contents, in order of first appearance. */
	readonly seen: readonly string[];
	readonly p50Ms: number;
	readonly p99Ms: number;
	readonly maxMs: number;
}

const LIMIT_MS = 120_000;

const probe = (operation: string, path: string, stopFile: string, pauseMs: number): ProbeReport => {
	const answers: Record<string, number> = {};
	const acknowledged: number[] = [];
	const failed: number[] = [];
	const seen = new Set<string>();
	const latenciesMs: number[] = [];
	const fd = operation === 'append' ? fs.openSync(path, 'a') : -1;
	const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
	const runOnce = (round: number): void => {
		if (operation === 'stat') fs.statSync(path);
		else if (operation === 'read') seen.add(fs.readFileSync(path, 'utf8'));
		else {
			fs.writeSync(fd, `${round}\n`);
			fs.fsyncSync(fd);
		}
	};
	const start = performance.now();
	for (let round = 1; !fs.existsSync(stopFile) && performance.now() - start < LIMIT_MS; round++) {
		const before = performance.now();
		let result = 'ok';
		try {
			runOnce(round);
			if (fd >= 0) acknowledged.push(round);
		} catch (error) {
			result = (error as NodeJS.ErrnoException).code ?? String(error);
			if (fd >= 0) failed.push(round);
		}
		latenciesMs.push(performance.now() - before);
		answers[result] = (answers[result] ?? 0) + 1;
		Atomics.wait(sleepSlot, 0, 0, pauseMs);
	}
	const sorted = latenciesMs.toSorted((a, b) => a - b);
	const percentile = (fraction: number): number =>
		Number((sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * fraction))] ?? 0).toFixed(3));
	return {
		answers,
		acknowledged,
		failed,
		seen: [...seen],
		p50Ms: percentile(0.5),
		p99Ms: percentile(0.99),
		maxMs: percentile(1),
	};
};

const [operation, path, stopFile, pauseMs] = process.argv.slice(2);
if (operation !== undefined && path !== undefined && stopFile !== undefined)
	process.stdout.write(`${JSON.stringify(probe(operation, path, stopFile, Number(pauseMs ?? 10)))}\n`);
