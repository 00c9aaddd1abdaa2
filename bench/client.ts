/** Compiles and runs `bench/client.c`. Only child processes access the measured filesystems. */
import {execFileSync} from 'node:child_process';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {run} from '../native-tests/support/child.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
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

	/**
	 * Creates `files/` with this many files of 4 KiB, and the working directories, on a lab host.
	 * @param count At least 100, the number of files that the read operations use.
	 */
	async prepareOnHost(host: Host, directory: string, count: number): Promise<void> {
		await host.run([this.#program, directory, 'prepare', String(count)], {
			timeoutMs: PREPARE_TIMEOUT_MS + count * 100,
		});
	}

	/**
	 * Repeats an operation in one process on a lab host.
	 * @param milliseconds With 0, the operation runs once.
	 * @param restMs Pause after each operation.
	 * @returns The mean time per operation in milliseconds, including the pause.
	 * @throws Error if an operation fails or returns a wrong result.
	 */
	async timeOnHost(
		host: Host,
		directory: string,
		operation: string,
		milliseconds: number,
		restMs = 0,
	): Promise<number> {
		const argv = [this.#program, directory, operation, '1', String(milliseconds), '0'];
		const output = await host.run(argv, {env: {BENCH_REST_US: String(restMs * 1000)}});
		// The format is fixed by the printf at the end of client.c.
		return 1000 / (JSON.parse(output) as RunResult).perSecond;
	}

	async #run(args: readonly string[], timeoutMs: number): Promise<string> {
		const {code, stdout, stderr, timedOut} = await run(this.#program, args, timeoutMs);
		if (code === 0) return stdout;
		throw new Error(`client ${args.join(' ')}: ${timedOut ? 'timed out' : stderr.trim()}`);
	}
}
