/**
 * Terminal I/O for commands: results on standard output, progress and errors on standard error, colour and bars only
 * on a terminal.
 */
import {addAbortListener, once} from 'node:events';
import {fstatSync, openSync} from 'node:fs';
import {createInterface} from 'node:readline/promises';
import {ReadStream} from 'node:tty';
import {SingleBar} from 'cli-progress';
import {escapeControls} from '../system/util/terminal-text.ts';
import {realClock, withTimeout} from '../system/util/wait.ts';
import {ActivityLine} from './activity-line.ts';

/** A command's output streams and prompt. */
export interface Terminal {
	/** Writes to standard output without adding a newline. */
	readonly out: (text: string | Uint8Array) => void;
	/** Writes to standard error without adding a newline. Escapes control characters, since a message may quote any name. */
	readonly err: (text: string) => void;
	readonly outColours: boolean;
	/** Whether earlier output may be cleared. */
	readonly outIsTerminal: boolean;
	/** Whether standard output goes to a person instead of a log. Some CI systems run their jobs on a terminal, and set `CI`. */
	readonly outIsAttended?: boolean;
	/** Whether progress may overwrite its own line. */
	readonly errIsTerminal: boolean;
	/** The standard error stream, for cursor movement. Used only on a terminal. */
	readonly errStream: NodeJS.WritableStream;
	/**
	 * Prompts on standard error and reads a line.
	 * @param isComplete Until it accepts the text, further lines are read, up to an empty one.
	 * @returns Undefined without a terminal; null after Ctrl-C, Ctrl-D or the end of the input.
	 */
	readonly ask: (
		question: string,
		signal: AbortSignal,
		isComplete?: (text: string) => boolean,
	) => Promise<string | null | undefined>;
	/** Width of standard output in columns; 100 if it is not a terminal. */
	readonly width: number;
	/** Only if standard error is a terminal, and standard output is no pipe. */
	readonly status?: ActivityLine | undefined;
}

/** The lines of pasted text follow each other within this time, and need no prompt. */
const PASTE_MS = 200;

const ask: Terminal['ask'] = async (question, signal, isComplete = () => true) => {
	if (!process.stderr.isTTY || !(process.stdin.isTTY || process.stdin.readableEnded)) return undefined;
	// A command that has read an archive from standard input asks on the terminal of standard error.
	const input = process.stdin.isTTY ? process.stdin : new ReadStream(openSync('/dev/stderr', 'r'));
	const lines = createInterface({input, output: process.stderr});
	try {
		// Node rejects `question` after Ctrl-D, but never settles it if the input ends in another way.
		const ended = once(lines, 'close').then(() => null);
		// Pasted lines arrive together with the first, so they are collected from now on.
		const further = lines[Symbol.asyncIterator]();
		let text = await Promise.race([ended, lines.question(escapeControls(question, '\n\t'), {signal})]);
		if (text === null || text === '') return text;
		using _listener = addAbortListener(signal, () => lines.close());
		lines.setPrompt('The rest, or Enter: ');
		while (!isComplete(text)) {
			const next = further.next();
			await withTimeout(next, PASTE_MS, () => lines.prompt(true));
			const line = (await next).value ?? '';
			if (line === '') break;
			text += `\n${line}`;
		}
		signal.throwIfAborted();
		return text;
	} catch (error) {
		if (signal.aborted) throw error;
		return null;
	} finally {
		lines.close();
		if (input !== process.stdin) input.destroy();
	}
};

/** Creates the terminal for this process's standard streams. Honours NO_COLOR (https://no-color.org). */
export const processTerminal = (): Terminal => {
	const {stdout, stderr, env} = process;
	// The reader of a pipe, such as a pager, may be using the terminal.
	const hasTerminal = stderr.isTTY && env['TERM'] !== 'dumb' && !fstatSync(stdout.fd).isFIFO();
	const status = hasTerminal ? new ActivityLine(text => stderr.write(text), realClock) : undefined;
	return {
		out(text) {
			if (stdout.isTTY) status?.yieldTo(text);
			stdout.write(text);
		},
		err(text) {
			status?.yieldTo(text);
			stderr.write(escapeControls(text, '\n\t'));
		},
		outColours: stdout.isTTY && env['NO_COLOR'] === undefined && env['TERM'] !== 'dumb',
		outIsTerminal: stdout.isTTY,
		outIsAttended: stdout.isTTY && /^(false|0|)$/i.test(env['CI'] ?? ''),
		errIsTerminal: stderr.isTTY,
		errStream: stderr,
		async ask(...args) {
			using _paused = status?.pause();
			return await ask(...args);
		},
		width: Math.max(60, stdout.isTTY ? stdout.columns : 100),
		status,
	};
};

const ANSI_CODES = {bold: 1, dim: 2, red: 31, green: 32, yellow: 33, cyan: 36} as const;
export type Colour = keyof typeof ANSI_CODES;
export type Paint = (colour: Colour, text: string) => string;

/** Returns a function that wraps text in ANSI colour codes, or leaves it unchanged if `colours` is false. */
export const createPainter =
	(colours: boolean): Paint =>
	(colour, text) =>
		colours ? `\u001B[${ANSI_CODES[colour]}m${text}\u001B[0m` : text;

/** Shows the progress of an operation on standard error. */
export interface ProgressDisplay {
	/** Reports a message or, with counts, the progress of some work. */
	step(text: string, done: number | undefined, total: number | undefined): void;
	/** Moves the bar to step `done` of `total`. Prints nothing if standard error is not a terminal. */
	advance(text: string, done: number, total: number): void;
	/** Removes the bar, so that further output starts on a clean line. */
	clear(): void;
}

/** Measures the rate of work that is reported repeatedly under the same text. */
export class RateMeter {
	#text: string | undefined;
	#startMs = 0;
	#startDone = 0;
	readonly #now: () => number;

	/** @param now Monotonic clock in milliseconds. */
	constructor(now = realClock.now) {
		this.#now = now;
	}

	/**
	 * Records a sample.
	 * @returns Entries per second since the text was first reported; undefined for the first sample.
	 */
	sample(text: string, done: number): number | undefined {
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

/**
 * Formats progress counts: `120 done, 340 pending, 45/s` with a rate, `3 of 18` without, and nothing if there is no
 * work to count.
 */
export const formatProgressCount = (
	done: number | undefined,
	total: number | undefined,
	rate: number | undefined,
): string => {
	if (done === undefined || total === 0) return '';
	if (total === undefined) return String(done);
	if (rate === undefined) return `${done} of ${total}`;
	return `${done} done, ${Math.max(0, total - done)} pending, ${Math.round(rate)}/s`;
};

const BAR_WIDTH = 24;

const formatEstimate = (seconds: number): string =>
	seconds < 100 ? `${Math.ceil(seconds)} s` : `${Math.round(seconds / 60)} min`;

/** Draws a bar with cli-progress, and removes it before printing a message. */
const createBarDisplay = (terminal: Terminal): ProgressDisplay => {
	const meter = new RateMeter();
	let bar: SingleBar | undefined;
	let statusPause: Disposable | undefined;
	let lastMessage: string | undefined;
	const clear = (): void => {
		bar?.stop();
		statusPause?.[Symbol.dispose]();
		bar = statusPause = undefined;
	};
	const draw = (line: string, done: number, total: number, rate?: number): void => {
		const estimate =
			rate === undefined || rate <= 0 ? '' : `, ${formatEstimate(Math.max(0, total - done) / rate)} left`;
		const count = formatProgressCount(done, total, rate) + estimate;
		const room = Math.max(20, terminal.width - BAR_WIDTH - count.length - 6);
		const payload = {line: line.slice(0, room), count};
		lastMessage = undefined;
		if (bar === undefined) {
			statusPause = terminal.status?.pause();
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
			bar.start(total, done, payload);
		} else {
			bar.setTotal(total);
			bar.update(done, payload);
		}
	};
	return {
		clear,
		advance: draw,
		step(text, done, total) {
			const line = text.replaceAll('\n', ' ');
			const rate = done === undefined ? undefined : meter.sample(text, done);
			if (done !== undefined && total !== undefined && total > 0) draw(line, done, total, rate);
			else if (line !== lastMessage) {
				clear();
				terminal.err(`${line}\n`);
				lastMessage = line;
			}
		},
	};
};

/** Prints a line whenever the text or its counts change. */
const createLineDisplay = (terminal: Terminal): ProgressDisplay => {
	const meter = new RateMeter();
	let lastKey = '';
	return {
		clear: () => undefined,
		advance: () => undefined,
		step(text, done, total) {
			const rate = done === undefined ? undefined : meter.sample(text, done);
			const key = `${text}/${done}/${total}`;
			if (key === lastKey) return;
			lastKey = key;
			const count = formatProgressCount(done, total, rate);
			terminal.err(`${text.replaceAll('\n', ' ')}${count === '' ? '' : ` (${count})`}\n`);
		},
	};
};

/** Creates a progress display on standard error: a bar on a terminal, plain lines otherwise. */
export const createProgressDisplay = (terminal: Terminal): ProgressDisplay =>
	terminal.errIsTerminal ? createBarDisplay(terminal) : createLineDisplay(terminal);

const PROGRESS_INTERVAL_MS = 500;

/** Wraps `display.step` for work with many small steps: counts are shown at most twice per second. */
export const limitProgress = (
	display: ProgressDisplay,
): ((text: string, done?: number, total?: number) => void) => {
	let nextMs = 0;
	return (text, done, total) => {
		if (done !== undefined) {
			if (realClock.now() < nextMs) return;
			nextMs = realClock.now() + PROGRESS_INTERVAL_MS;
		}
		display.step(text, done, total);
	};
};

/** Suspends the handlers of a signal or an error until disposal. `onIgnored` is called instead. */
export const ignoreEvent = (
	emitter: NodeJS.EventEmitter,
	event: string,
	onIgnored?: (event: string) => void,
): Disposable => {
	const [handlers, ignore] = [emitter.listeners(event) as Array<() => void>, (): void => onIgnored?.(event)];
	emitter.on(event, ignore);
	for (const handler of handlers) emitter.off(event, handler);
	return {
		[Symbol.dispose]() {
			for (const handler of handlers) emitter.on(event, handler);
			emitter.off(event, ignore);
		},
	};
};
