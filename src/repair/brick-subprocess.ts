/** Calls the functions that read or write a whole brick in a subprocess, so that a stalled disk blocks no thread of hekafsd. */
import {randomUUID} from 'node:crypto';
import {rmSync} from 'node:fs';
import {Socket} from 'node:net';
import {extname, join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {orThrow} from '../system/backing/files.ts';
import {HekafsError} from '../system/errors.ts';
import {close, O, openat} from '../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../system/posix/libc.ts';
import {mknodat} from '../system/posix/names.ts';
import {S_IFIFO} from '../system/posix/statx.ts';
import {run} from '../system/subprocess/command.ts';
import {deserializeError, type serializeError} from '../system/subprocess/launch-protocol.ts';
import {nodeCommand} from '../system/subprocess/node-command.ts';

const PROGRAM = fileURLToPath(new URL(`brick-process${extname(import.meta.url)}`, import.meta.url));
/** Only a stalled disk takes this long for a call, or for the next chunk of a stream. */
const STALLED_MS = 600_000;
/** A stream that makes progress has no deadline. */
const MAX_TIMER_MS = 2 ** 30;

/** Appends to a stream. The caller must not modify the chunks afterwards. */
export type ChunkWriter = (...chunks: readonly Buffer[]) => void;

/** The input of brick-process.ts. With `fifo`, a `ChunkWriter` for that path precedes the arguments. */
export interface BrickCall {
	readonly name: string;
	readonly args: readonly unknown[];
	readonly fifo?: string;
}

export type BrickCallReply =
	| {readonly result: unknown}
	| {readonly failure: ReturnType<typeof serializeError>};

type ArgumentsOf<F> = F extends (...args: infer A) => unknown ? A : never;
type StreamArgumentsOf<F> = F extends (write: ChunkWriter, ...args: infer A) => unknown ? A : never;
type ResultOf<F> = F extends (...args: never) => infer R ? Awaited<R> : never;

const runProcess = async <T>(
	call: BrickCall,
	timeoutMs: number,
	signal: AbortSignal | undefined,
): Promise<T> => {
	const input = JSON.stringify(call);
	const [node, ...args] = nodeCommand(PROGRAM);
	const {exitCode, stdout, stderr} = await run(node, args, {input, timeoutMs, signal});
	if (exitCode !== 0) throw new HekafsError('HEKAFS_PROGRAM_FAILED', `${PROGRAM} failed: ${stderr.trim()}`);
	const reply = JSON.parse(stdout) as BrickCallReply;
	if ('failure' in reply) throw deserializeError(reply.failure);
	return reply.result as T;
};

/**
 * Calls the functions of `Module`, which brick-process.ts must import. Arguments and results travel as JSON. The methods
 * throw the function's HekafsError, HEKAFS_INTERNAL for its system error, and the errors of `run`.
 */
export class BrickSubprocess<Module> {
	readonly #runDirectory: string;

	/** @param runDirectory Holds the FIFO of each stream. */
	constructor(runDirectory: string) {
		this.#runDirectory = runDirectory;
	}

	/** Calls a function in a new process. */
	async call<Name extends keyof Module & string>(
		name: Name,
		args: ArgumentsOf<Module[Name]>,
		signal?: AbortSignal,
		timeoutMs = STALLED_MS,
	): Promise<ResultOf<Module[Name]>> {
		return runProcess({name, args}, timeoutMs, signal);
	}

	/**
	 * Calls a function whose first parameter is a `ChunkWriter`, and yields what it writes. That takes no disk space.
	 * hekafsd has no pipes to its subprocesses (src/system/subprocess/launcher.ts), so the chunks pass through a FIFO.
	 */
	async *stream<Name extends keyof Module & string>(
		name: Name,
		args: StreamArgumentsOf<Module[Name]>,
		signal: AbortSignal,
	): AsyncGenerator<Buffer, ResultOf<Module[Name]>> {
		const fifo = join(this.#runDirectory, `${randomUUID()}.fifo`);
		orThrow(mknodat(AT_FDCWD, cstring(fifo), S_IFIFO | 0o600, 0), `mkfifo ${fifo}`);
		const stopping = new AbortController();
		try {
			const open = (flags: number): number =>
				orThrow(openat(AT_FDCWD, cstring(fifo), flags | O.NONBLOCK | O.CLOEXEC), `open ${fifo}`);
			const pipe = new Socket({fd: open(O.RDONLY), writable: false});
			pipe.setTimeout(STALLED_MS, () =>
				stopping.abort(new HekafsError('HEKAFS_TIMEOUT', 'the disk or the receiver does not respond')),
			);
			// This writer postpones the end of the stream until the process has ended.
			const writer = open(O.WRONLY);
			const stop = AbortSignal.any([signal, stopping.signal]);
			const result = runProcess<ResultOf<Module[Name]>>({name, args, fifo}, MAX_TIMER_MS, stop);
			// `runProcess` and the signals reject with errors only.
			void result.catch((error: unknown) => pipe.destroy(error as Error)).finally(() => close(writer));
			yield* pipe;
			return await result;
		} finally {
			stopping.abort();
			rmSync(fifo, {force: true});
		}
	}
}
