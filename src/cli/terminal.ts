/** The output of a command: results to standard output, progress and errors to standard error; colours and bars only on a terminal. */
import {once} from 'node:events';
import {createInterface} from 'node:readline/promises';
import {SingleBar} from 'cli-progress';

/** A command's output streams, and its way to ask the user. */
export interface Terminal {
	/** Writes to standard output as it is. */
	readonly out: (text: string | Uint8Array) => void;
	/** Writes to standard error as it is. */
	readonly err: (text: string) => void;
	readonly outColours: boolean;
	/** Whether earlier output may be cleared. */
	readonly outIsTerminal: boolean;
	/** Whether progress may overwrite its own line. */
	readonly errIsTerminal: boolean;
	/** Standard error itself, for what moves the cursor; used on a terminal only. */
	readonly errStream: NodeJS.WritableStream;
	/** Asks a question on standard error and reads a line; undefined when there is no terminal. */
	readonly ask: (question: string, signal: AbortSignal) => Promise<string | undefined>;
	/** Columns of standard output; 100 when it is no terminal. */
	readonly width: number;
}

const ask = async (question: string, signal: AbortSignal): Promise<string | undefined> => {
	if (!process.stdin.isTTY || !process.stderr.isTTY) return undefined;
	const lines = createInterface({input: process.stdin, output: process.stderr});
	try {
		// Node rejects the question after Ctrl-D, and never answers it when the input ends otherwise.
		const ended = once(lines, 'close').then(() => '');
		return await Promise.race([ended, lines.question(question, {signal})]);
	} catch (error) {
		if (signal.aborted) throw error;
		return '';
	} finally {
		lines.close();
	}
};

export const processTerminal = (): Terminal => ({
	out: text => void process.stdout.write(text),
	err: text => void process.stderr.write(text),
	outColours: process.stdout.isTTY && process.env['NO_COLOR'] === undefined && process.env['TERM'] !== 'dumb',
	outIsTerminal: process.stdout.isTTY,
	errIsTerminal: process.stderr.isTTY,
	errStream: process.stderr,
	ask,
	width: Math.max(60, process.stdout.isTTY ? process.stdout.columns : 100),
});

const CODES = {bold: 1, dim: 2, red: 31, green: 32, yellow: 33} as const;
export type Colour = keyof typeof CODES;
export type Paint = (colour: Colour, text: string) => string;

export const painter =
	(colours: boolean): Paint =>
	(colour, text) =>
		colours ? `\u001B[${CODES[colour]}m${text}\u001B[0m` : text;

interface ProgressBar {
	step(text: string, done: number | undefined, total: number | undefined): void;
	/** Removes an unfinished line, so that what follows begins at its own. */
	clear(): void;
}

/** Measures the rate of work that is reported repeatedly under the same text. */
export class RateMeter {
	#text: string | undefined;
	#startMs = 0;
	#startDone = 0;
	readonly #now: () => number;

	/** @param now milliseconds, monotonic */
	constructor(now: () => number = () => performance.now()) {
		this.#now = now;
	}

	/** @returns entries per second since the text was first reported; undefined the first time */
	take(text: string, done: number): number | undefined {
		if (text !== this.#text) {
			this.#text = text;
			this.#startMs = this.#now();
			this.#startDone = done;
			return undefined;
		}
		const seconds = (this.#now() - this.#startMs) / 1000;
		return seconds <= 0 ? undefined : (done - this.#startDone) / seconds;
	}
}

/** `120 done, 340 pending, 45/s` for work that goes on, `3 of 18` for steps, `` for neither. Pure. */
export const countText = (
	done: number | undefined,
	total: number | undefined,
	rate: number | undefined,
): string => {
	if (done === undefined) return '';
	if (total === undefined) return String(done);
	if (rate === undefined) return `${done} of ${total}`;
	return `${done} done, ${Math.max(0, total - done)} pending, ${Math.round(rate)}/s`;
};

const BAR_WIDTH = 24;

/** The bar is drawn by cli-progress; its line is removed before anything else is written. */
const barOn = (terminal: Terminal): ProgressBar => {
	const meter = new RateMeter();
	let bar: SingleBar | undefined;
	const clear = (): void => {
		bar?.stop();
		bar = undefined;
	};
	return {
		clear,
		step(text, done, total) {
			const line = text.replaceAll('\n', ' ');
			const rate = done === undefined ? undefined : meter.take(text, done);
			if (done === undefined || total === undefined) {
				clear();
				terminal.err(`${line}\n`);
				return;
			}
			const count = countText(done, total, rate);
			const room = Math.max(20, terminal.width - BAR_WIDTH - count.length - 6);
			const payload = {line: line.slice(0, room), count};
			if (bar === undefined) {
				bar = new SingleBar({
					stream: terminal.errStream,
					format: '[{bar}] {count} {line}',
					barsize: BAR_WIDTH,
					barCompleteChar: '#',
					barIncompleteChar: '-',
					hideCursor: false,
					clearOnComplete: true,
					linewrap: false,
				});
				bar.start(Math.max(1, total), done, payload);
			} else {
				bar.setTotal(Math.max(1, total));
				bar.update(done, payload);
			}
		},
	};
};

/** One line for each step, and for each change of its figures. */
const linesOn = (terminal: Terminal): ProgressBar => {
	const meter = new RateMeter();
	let last = '';
	return {
		clear: () => undefined,
		step(text, done, total) {
			const rate = done === undefined ? undefined : meter.take(text, done);
			const figures = `${text}/${done}/${total}`;
			if (figures === last) return;
			last = figures;
			const count = countText(done, total, rate);
			terminal.err(`${text.replaceAll('\n', ' ')}${count === '' ? '' : ` (${count})`}\n`);
		},
	};
};

/** How far an operation is, on standard error: a bar on a terminal, else one line per step. */
export const progressOn = (terminal: Terminal): ProgressBar =>
	terminal.errIsTerminal ? barOn(terminal) : linesOn(terminal);
