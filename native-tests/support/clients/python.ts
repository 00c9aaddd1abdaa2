/** Starts the Python clients that use a mount while hekafsd is replaced. */
import {type ChildProcess, spawn} from 'node:child_process';
import {release} from 'node:os';
import type {ExecutionContext} from 'ava';
import {waitFor} from '../wait-for.ts';

const [major = 0, minor = 0] = release()
	.split('.')
	.map(part => Number.parseInt(part));

/**
 * Environment for user.py and locks.py when hekafsd gets killed. Before Linux 6.9, requests in flight fail with EIO
 * (docs/reference/CLUSTER.md).
 */
export const KILL_TOLERANT_ENV: Readonly<Record<string, string>> =
	major > 6 || (major === 6 && minor >= 9) ? {} : {EIO_IS_ALLOWED: '1'};

export interface PythonClient {
	readonly child: ChildProcess;
	readonly output: () => string;
	readonly ended: Promise<unknown>;
}

interface PythonOptions {
	readonly env?: Readonly<Record<string, string>>;
	/** Command prefix that precedes `python3`. */
	readonly prefix?: readonly string[];
}

/** Starts a Python client and waits until it prints its ready line. The client is killed when the test ends. */
export const startPython = async (
	t: ExecutionContext,
	argv: readonly string[],
	{env = {}, prefix = []}: PythonOptions = {},
): Promise<PythonClient> => {
	const [program, ...args] = [...prefix, 'python3', ...argv];
	const child = spawn(program!, args, {stdio: ['ignore', 'pipe', 'pipe'], env: {...process.env, ...env}});
	let text = '';
	for (const stream of [child.stdout, child.stderr])
		stream.setEncoding('utf8').on('data', (part: string) => (text += part));
	const ended = new Promise(resolve => child.once('close', resolve));
	t.teardown(async () => {
		child.kill('SIGKILL');
		await ended;
	});
	await waitFor(() => /^(uses|held|tries|waiting)$/m.test(text) || child.exitCode !== null, {
		what: `${argv.join(' ')} is ready`,
	});
	return {child, output: () => text, ended};
};
