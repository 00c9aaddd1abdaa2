/** Makes one look of the doctor: it ends in time, and reports what could not be seen. */
import {type Seen} from './observations.ts';
import {describeError} from '../errors.ts';
import {run, type CommandResult} from '../subprocess/command.ts';

/** Longest text of a problem. */
const MAX_PROBLEM = 300;

/** The message of an error, on one line. */
export const problemOf = (error: unknown): string =>
	describeError(error).split('\n', 1)[0]!.slice(0, MAX_PROBLEM);

/** @param what named in the problem when it can't be seen, such as `the disks` */
export const attempt = async <T>(
	what: string,
	timeoutMs: number,
	look: () => Promise<T>,
): Promise<Seen<T>> => {
	let timer: NodeJS.Timeout | undefined;
	const late = new Promise<Seen<T>>(resolve => {
		timer = setTimeout(
			() => resolve({kind: 'unseen', problem: `${what}: no answer within ${timeoutMs / 1000} s`}),
			timeoutMs,
		);
	});
	const seen = async (): Promise<Seen<T>> => {
		try {
			return {kind: 'seen', value: await look()};
		} catch (error) {
			return {kind: 'unseen', problem: `${what}: ${problemOf(error)}`};
		}
	};
	try {
		return await Promise.race([seen(), late]);
	} finally {
		clearTimeout(timer);
	}
};

/** For programs that answer from memory or from a local file, which takes milliseconds except on a very busy machine. */
const QUICK_MS = 8000;

/** Runs a program that may be missing. Files are read through programs, too, so that a disk that hangs does not hold the doctor up. */
export const ask = async (
	program: string,
	args: readonly string[],
	timeoutMs = QUICK_MS,
): Promise<CommandResult> => run(program, args, {timeoutMs});

/**
 * @returns undefined when the file does not exist
 * @throws HekafsError when it can't be read, or not in time
 */
export const readSmall = async (file: string, maxBytes: number): Promise<Buffer | undefined> => {
	const {exitCode, stdout, stderr} = await ask('head', ['-c', String(maxBytes), '--', file]);
	if (exitCode === 0) return Buffer.from(stdout);
	if (/No such file or directory/.test(stderr)) return undefined;
	throw new Error(stderr.trim() || `${file} can't be read`);
};
