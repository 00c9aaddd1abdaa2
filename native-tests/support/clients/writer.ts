/**
 * Writes files in a loop as scripts do, and prints a WriterReport: `node writer.js ROOT NAME STOPFILE`.
 * Stops when STOPFILE exists, or after five minutes. While /run/rest-writing exists it runs at a 25 % duty cycle (see
 * `withWritersUnthrottled` in cluster.ts).
 */
import fs from 'node:fs';
import path from 'node:path';

export interface WriterReport {
	readonly rounds: number;
	/** Operation, errno, system call and time of each failure, for correlation with the logs. */
	readonly failures: readonly string[];
	/** Duration of the slowest single operation, such as one append. */
	readonly longestOperationMs: number;
	/** Median duration of a round, which reflects the machine's load. */
	readonly medianMs: number;
	/** Duration of the slowest round. `longestAt` is the time at which it ended. */
	readonly longestMs: number;
	readonly longestAt: string;
	/** Acknowledged appends that are not in the file. */
	readonly lost: readonly number[];
	/** Number of duplicate lines in the file. */
	readonly duplicates: number;
}

const PAUSE_MS = 10;
const THROTTLE_FILE = '/run/rest-writing';
/** A throttled writer pauses for this many times the duration of a round. */
const THROTTLE_FACTOR = 3;
const THROTTLE_MAX_MS = 2500;
const LIMIT_MS = 300_000;

const append = (file: string, line: string): void => fs.appendFileSync(file, `${line}\n`);
const replace = (file: string, text: string): void => {
	fs.writeFileSync(`${file}.new`, text);
	fs.renameSync(`${file}.new`, file);
};
const overwrite = (file: string, text: string): void => {
	const fd = fs.openSync(file, fs.constants.O_RDWR | fs.constants.O_CREAT);
	try {
		fs.writeSync(fd, text, 0);
	} finally {
		fs.closeSync(fd);
	}
};
const createAndRemove = (directory: string): void => {
	// A directory left by an earlier failed attempt must not fail this one.
	if (fs.existsSync(directory)) fs.rmdirSync(directory);
	fs.mkdirSync(directory);
	fs.rmdirSync(directory);
};

const run = (root: string, name: string, stopFile: string): WriterReport => {
	const buildPath = (file: string): string => path.join(root, `${file}-${name}`);
	const start = performance.now();
	const failures: string[] = [];
	const acknowledged: number[] = [];
	let longestOperationMs = 0;
	const attempt = (operation: string, action: () => void): boolean => {
		const before = performance.now();
		try {
			action();
			return true;
		} catch (error) {
			const {code = 'failed', syscall = ''} = error as NodeJS.ErrnoException;
			failures.push(`${operation} ${code} ${syscall} at ${new Date().toISOString()}`);
			return false;
		} finally {
			longestOperationMs = Math.max(longestOperationMs, performance.now() - before);
		}
	};
	let rounds = 0;
	const roundsMs: number[] = [];
	let longestMs = 0;
	let longestAt = '';
	const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
	while (!fs.existsSync(stopFile) && performance.now() - start < LIMIT_MS) {
		const before = performance.now();
		const round = ++rounds;
		if (attempt('append', () => append(buildPath('log'), String(round)))) acknowledged.push(round);
		attempt('replace', () => replace(buildPath('now'), String(round)));
		attempt('overwrite', () => overwrite(buildPath('in-place'), String(round)));
		attempt('mkdir', () => createAndRemove(buildPath('directory')));
		const tookMs = performance.now() - before;
		roundsMs.push(tookMs);
		if (tookMs > longestMs) {
			longestMs = tookMs;
			longestAt = new Date().toISOString();
		}
		const pauseEndMs = performance.now() + Math.min(THROTTLE_MAX_MS, THROTTLE_FACTOR * tookMs);
		do Atomics.wait(sleepSlot, 0, 0, PAUSE_MS);
		while (fs.existsSync(THROTTLE_FILE) && performance.now() < pauseEndMs);
	}
	const lines = fs.readFileSync(buildPath('log'), 'utf8').trim().split('\n').map(Number);
	const uniqueLines = new Set(lines);
	return {
		rounds,
		failures,
		longestOperationMs: Math.round(longestOperationMs),
		medianMs: Math.round(roundsMs.toSorted((a, b) => a - b)[rounds >> 1] ?? 0),
		longestMs: Math.round(longestMs),
		longestAt,
		lost: acknowledged.filter(round => !uniqueLines.has(round)),
		duplicates: lines.length - uniqueLines.size,
	};
};

const [root, name, stopFile] = process.argv.slice(2);
if (root !== undefined && name !== undefined && stopFile !== undefined) {
	process.stdout.write(`${JSON.stringify(run(root, name, stopFile))}\n`);
}
