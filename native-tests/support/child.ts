/** Touches a mount from child processes with a time-out: a process must never touch a mount that it serves itself. */
import {spawn, type ChildProcess} from 'node:child_process';
import {PATIENCE_MS} from './wait-for.ts';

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

/** Starts a program; it is killed after `timeoutMs`. */
export const start = (program: string, args: readonly string[], timeoutMs = PATIENCE_MS): RunningChild => {
	const began = performance.now();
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
			const ms = performance.now() - began;
			// Not `close`, which a grandchild could hold back. All output is in the pipes by now, and is read in the next turn of the event
			// loop at the latest: in this one the exit may have been noticed together with that of another child, after the pipes.
			setImmediate(() => setImmediate(() => resolve({code, stdout, stderr, ms, timedOut})));
		});
	});
	return {child, result};
};

export const run = (program: string, args: readonly string[], timeoutMs?: number): Promise<ChildResult> =>
	start(program, args, timeoutMs).result;

/** Polls until the condition holds. Unlike in `waitFor`, an exception of the condition ends the wait. @throws when it does not in time */
export const eventually = async (
	what: string,
	condition: () => boolean | Promise<boolean>,
): Promise<void> => {
	for (const end = performance.now() + PATIENCE_MS; performance.now() < end;) {
		if (await condition()) return;
		await new Promise(resolve => setTimeout(resolve, 10));
	}
	throw new Error(`not within ${PATIENCE_MS} ms: ${what}`);
};
