/**
 * Runs child processes with a timeout. Tests access mounts through them, because a process must never access a mount
 * that it serves.
 */
import {spawn, type ChildProcess} from 'node:child_process';
import {DEFAULT_TIMEOUT_MS} from './wait-for.ts';

/** Outcome of a child process. Its output is decoded as Latin-1; `code` is null if a signal ended it. */
export interface ChildResult {
	readonly code: number | null;
	readonly stdout: string;
	readonly stderr: string;
	readonly ms: number;
	readonly timedOut: boolean;
}

export interface RunningChild {
	readonly child: ChildProcess;
	readonly result: Promise<ChildResult>;
}

/** Starts a child process, which is killed with SIGKILL after `timeoutMs`. */
export const start = (
	program: string,
	args: readonly string[],
	timeoutMs = DEFAULT_TIMEOUT_MS,
): RunningChild => {
	const startMs = performance.now();
	const child = spawn(program, args, {stdio: ['ignore', 'pipe', 'pipe']});
	let stdout = '';
	let stderr = '';
	let timedOut = false;
	child.stdout.on('data', (chunk: Buffer) => (stdout += chunk.toString('latin1')));
	child.stderr.on('data', (chunk: Buffer) => (stderr += chunk.toString('latin1')));
	const timer = setTimeout(() => {
		timedOut = true;
		child.kill('SIGKILL');
	}, timeoutMs);
	const result = new Promise<ChildResult>((resolve, reject) => {
		child.on('error', reject);
		child.on('exit', code => {
			clearTimeout(timer);
			const ms = performance.now() - startMs;
			// Waits for `exit` because a grandchild could delay `close`. The output is already in the pipes, but may only be
			// read in the next event loop iteration: this exit may have been reaped together with another child's, after the
			// pipes were polled.
			setImmediate(() => setImmediate(() => resolve({code, stdout, stderr, ms, timedOut})));
		});
	});
	return {child, result};
};

/** Runs a child process to completion. A nonzero exit code is reported in the result, not thrown. */
export const run = (program: string, args: readonly string[], timeoutMs?: number): Promise<ChildResult> =>
	start(program, args, timeoutMs).result;

/**
 * Polls until the condition holds. Unlike `waitFor`, it propagates an exception from the condition at once.
 * @param what Description of the condition, for the error message.
 * @throws Error after `DEFAULT_TIMEOUT_MS`.
 */
export const eventually = async (
	what: string,
	condition: () => boolean | Promise<boolean>,
): Promise<void> => {
	for (const end = performance.now() + DEFAULT_TIMEOUT_MS; performance.now() < end;) {
		if (await condition()) return;
		await new Promise(resolve => setTimeout(resolve, 10));
	}
	throw new Error(`timed out after ${DEFAULT_TIMEOUT_MS} ms waiting until: ${what}`);
};
