/** Connects streams and the subprocesses that archive, compress and encrypt: tar, xz, bzip2 and age. */
import {type ChildProcessWithoutNullStreams, spawn} from 'node:child_process';
import {type Readable, Transform, type Writable} from 'node:stream';
import {pipeline} from 'node:stream/promises';
import {HekafsError} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {describeInstallation} from '../../system/packages.ts';

type SubprocessName = 'age' | 'bzip2' | 'tar' | 'xz';

/** A stream transformation, or the command line of a subprocess that reads stdin and writes stdout. */
export type Filter = Transform | readonly [name: SubprocessName, ...args: string[]];

/** How a subprocess has ended. */
export interface SubprocessExit {
	readonly name: SubprocessName;
	/** Null if a signal ended it. */
	readonly code: number | null;
	/** The start of its stderr, as `latin1`. */
	readonly stderr: string;
}

/** How much of a subprocess's stderr is retained, in characters. */
const MAX_STDERR_LENGTH = 4000;

/** Joins the first three lines of a subprocess's stderr, for an error message. */
export const firstLines = (stderr: string): string => stderr.trim().split('\n').slice(0, 3).join('; ');

/** A running subprocess. Disposal kills it. */
export class Subprocess implements AsyncDisposable {
	readonly child: ChildProcessWithoutNullStreams;
	/** Rejects with HekafsError HEKAFS_PROGRAM_MISSING if the subprocess cannot be started. */
	readonly ended: Promise<SubprocessExit>;

	constructor(name: SubprocessName, args: readonly string[]) {
		const child = (this.child = spawn(name, args, {
			env: {PATH: process.env['PATH'], LC_ALL: 'C', TZ: 'UTC'},
		}));
		let stderr = '';
		child.stderr.on('data', (chunk: Buffer) => {
			if (stderr.length < MAX_STDERR_LENGTH) stderr += chunk.toString('latin1');
		});
		// A subprocess that exits early reports its own failure.
		child.stdin.on('error', () => undefined);
		this.ended = new Promise((resolve, reject) => {
			child.once('error', error => {
				const missing = hasErrorCode(error, 'ENOENT');
				reject(
					new HekafsError(
						'HEKAFS_PROGRAM_MISSING',
						`the program ${name} ${missing ? 'is not installed' : 'cannot be started'}`,
						{...(missing ? {} : {cause: error}), remedy: describeInstallation(name)},
					),
				);
			});
			child.once('close', code => resolve({name, code, stderr}));
		});
		// Prevents an unhandled rejection; callers that await the promise still get the error.
		this.ended.catch(() => undefined);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		if (this.child.exitCode === null && this.child.signalCode === null) this.child.kill('SIGKILL');
		this.child.stdout.destroy();
		await this.ended.catch(() => undefined);
	}
}

/** The failures of `runFilters`, each list in the order of the data flow. One failure usually causes others. */
export interface FilterFailures {
	readonly streams: readonly Error[];
	readonly subprocesses: readonly SubprocessExit[];
}

/**
 * Pipes a source through filters into a sink, and waits until all of them have ended.
 * @throws HekafsError HEKAFS_PROGRAM_MISSING; the signal's reason.
 */
export const runFilters = async (
	source: Readable,
	filters: readonly Filter[],
	sink: Writable,
	signal: AbortSignal,
): Promise<FilterFailures> => {
	const subprocesses: Subprocess[] = [];
	const flows: Array<Promise<void>> = [];
	let pending: [Readable, ...Transform[]] = [source];
	try {
		for (const filter of filters) {
			if (filter instanceof Transform) {
				pending.push(filter);
				continue;
			}
			const subprocess = new Subprocess(filter[0], filter.slice(1));
			subprocesses.push(subprocess);
			flows.push(pipeline([...pending, subprocess.child.stdin], {signal}));
			pending = [subprocess.child.stdout];
		}
		const settled = await Promise.allSettled([...flows, pipeline([...pending, sink], {signal})]);
		signal.throwIfAborted();
		const exits = await Promise.all(subprocesses.map(async ({ended}) => ended));
		return {
			streams: settled.flatMap(result => (result.status === 'rejected' ? [result.reason as Error] : [])),
			subprocesses: exits.filter(({code}) => code !== 0),
		};
	} finally {
		for (const subprocess of subprocesses) await subprocess[Symbol.asyncDispose]();
	}
};
