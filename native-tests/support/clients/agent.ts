/** Drives agent.py. A call costs a fraction of a millisecond, whereas starting a process takes longer than a lease. */
import {type ChildProcessByStdio, spawn} from 'node:child_process';
import {createInterface} from 'node:readline';
import {type Readable, type Writable} from 'node:stream';
import {agentPath} from '../programs.ts';
import {DEFAULT_TIMEOUT_MS} from '../wait-for.ts';

/** An operation of agent.py and its arguments. */
export type Call = readonly [operation: string, ...args: Array<string | number>];

/** The result of a call: its value, or the name of its errno. */
export type Answer = {readonly value: unknown} | {readonly errno: string};

/** A long-lived client process that performs one call at a time. Disposal closes its descriptors. */
export class Agent implements AsyncDisposable {
	readonly #child: ChildProcessByStdio<Writable, Readable, null>;
	readonly #lines: AsyncIterator<string, undefined>;

	/**
	 * @param prefix An `nsenter` prefix, or empty.
	 * @param directory The directory to which paths are relative.
	 */
	constructor(prefix: readonly string[], directory: string) {
		const [program, ...args] = [...prefix, 'python3', agentPath, directory];
		this.#child = spawn(program, args, {stdio: ['pipe', 'pipe', 'inherit']});
		// After a power-off the pipe is broken. `call` reports that as a missing answer.
		this.#child.stdin.on('error', () => undefined);
		this.#lines = createInterface({input: this.#child.stdout})[Symbol.asyncIterator]();
	}

	/** Returns the next line of output; undefined if the process has exited or hangs. */
	async #readLine(): Promise<string | undefined> {
		let timer: NodeJS.Timeout | undefined;
		const timeout = new Promise<undefined>(resolve => {
			timer = setTimeout(resolve, DEFAULT_TIMEOUT_MS, undefined);
		});
		const line = await Promise.race([this.#lines.next(), timeout]);
		clearTimeout(timer);
		return line?.value;
	}

	/**
	 * Performs a call and reports failure in the result.
	 * @throws Error if the process has exited or hangs.
	 */
	async call(...call: Call): Promise<Answer> {
		this.#child.stdin.write(`${JSON.stringify(call)}\n`);
		const line = await this.#readLine();
		if (line === undefined) throw new Error(`no answer to ${JSON.stringify(call)}`);
		// Cast: agent.py prints only answers.
		return JSON.parse(line) as Answer;
	}

	/**
	 * Performs a call and returns its value.
	 * @throws Error if it fails.
	 */
	async run(...call: Call): Promise<unknown> {
		const answer = await this.call(...call);
		if ('errno' in answer) throw new Error(`${JSON.stringify(call)}: ${answer.errno}`);
		return answer.value;
	}

	async [Symbol.asyncDispose](): Promise<void> {
		this.#child.stdin.end();
		await this.#readLine();
		// A process that hangs on a mount ends with its host.
		this.#child.stdout.destroy();
	}
}

/** Returns an answer as JSON, without the link count of anything but a directory (GLUSTER.md G39). */
export const omitLinkCount = (answer: Answer): string =>
	JSON.stringify(answer).replace(/("size":\d+),"nlink":\d+/, '$1');
