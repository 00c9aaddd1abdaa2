/** Compiles and runs `bench/client.c`. Only child processes access the measured filesystems. */
import {execFileSync} from 'node:child_process';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {run} from '../native-tests/support/child.ts';
import {type Operation} from './operations.ts';
import {type Row} from './row.ts';

const SOURCE = fileURLToPath(new URL('../../bench/client.c', import.meta.url));
const PREPARE_TIMEOUT_MS = 120_000;
/** Extra time for a run beyond its measured duration, for creating and removing files. */
const RUN_GRACE_MS = 120_000;

/** The results of one run, as printed by the client. */
export interface RunResult {
	readonly operations: number;
	/** Summed over all clients. */
	readonly perSecond: number;
	readonly p50Us: number;
	readonly p99Us: number;
	/** CPU time of the serving processes, per operation. */
	readonly cpuUs: number;
}

/** The size of one run. */
export interface RunSize {
	readonly milliseconds: number;
	/** For sequential operations: MiB summed over all clients. */
	readonly mib: number;
}

export class Client {
	readonly #program: string;

	/**
	 * Compiles the client.
	 * @param directory Receives the binary.
	 * @throws Error if there is no C compiler.
	 */
	constructor(directory: string) {
		this.#program = join(directory, 'client');
		try {
			execFileSync('cc', ['-O2', '-o', this.#program, SOURCE], {stdio: ['ignore', 'ignore', 'pipe']});
		} catch (cause) {
			throw new Error(
				'cannot compile the benchmark client; it needs a C compiler (Debian: gcc and libc6-dev)',
				{
					cause,
				},
			);
		}
	}

	/** Creates the files that the operations use. */
	async prepare(directory: string): Promise<void> {
		await this.#run([directory, 'prepare'], PREPARE_TIMEOUT_MS);
	}

	/**
	 * Measures one operation on one row.
	 * @throws Error if an operation fails or returns a wrong result.
	 */
	async measure(row: Row, {name}: Operation, clients: number, size: RunSize): Promise<RunResult> {
		const {milliseconds, mib} = size;
		const numbers = [clients, milliseconds, mib, ...row.pids].map(String);
		return JSON.parse(
			await this.#run([row.directory, name, ...numbers], milliseconds + RUN_GRACE_MS),
		) as RunResult;
	}

	async #run(args: readonly string[], timeoutMs: number): Promise<string> {
		const {code, stdout, stderr, timedOut} = await run(this.#program, args, timeoutMs);
		if (code === 0) return stdout;
		throw new Error(`client ${args.join(' ')}: ${timedOut ? 'timed out' : stderr.trim()}`);
	}
}
