/**
 * Starts sandboxed processes, such as plugins: each has its own process group and a memory limit, and dies with its
 * parent.
 */
import {spawn, type StdioOptions} from 'node:child_process';
import {ignoreSystemError} from '../posix/errno.ts';

/** RLIMIT_DATA of each process. Node.js itself needs about 150 MiB, and reserves 512 MiB for code. */
const DATA_MAX_KIB = 1024 * 1024;
/** How much output is retained for error messages. */
export const OUTPUT_MAX_BYTES = 64 * 1024;
/** How long output is still read after the process has exited. */
const OUTPUT_DRAIN_MS = 100;

const LIMITS = `ulimit -c 0; ulimit -d ${DATA_MAX_KIB} && exec "$@"`;

export interface SandboxOptions {
	readonly env: Readonly<Record<string, string>>;
	/** Written to standard input, which is /dev/null otherwise. */
	readonly input?: Uint8Array;
	/** Receives the IPC messages of a Node.js subprocess (`process.send`). */
	readonly onMessage?: (message: unknown) => void;
	/**
	 * Whether the process ends its own descendants on SIGTERM. It then gets that signal, and no memory limit, and must
	 * itself notice the death of its parent.
	 */
	readonly isSupervisor?: boolean;
}

export interface SandboxExit {
	/** Null if the process was killed by a signal or could not be started. */
	readonly code: number | null;
	/** The outcome as a phrase for messages, such as `exited with code 1`. */
	readonly how: string;
	/** The output since the last message sent to the process, up to OUTPUT_MAX_BYTES. */
	readonly output: string;
}

export interface SandboxedProcess {
	/** Sends an IPC message to the process. */
	readonly send: (message: unknown) => void;
	/** Resolves when the process and its descendants have exited. */
	readonly ended: Promise<SandboxExit>;
	/** Kills the process and its descendants. */
	readonly kill: () => void;
}

/**
 * Starts a sandboxed process.
 * @param argv The program and its arguments.
 */
export type SandboxSpawner = (argv: readonly string[], options: SandboxOptions) => SandboxedProcess;

/** Formats `SandboxExit.how`. */
export const describeExit = (code: number | null, signal: NodeJS.Signals | null): string =>
	signal === null ? `exited with code ${code ?? '?'}` : `killed by ${signal}`;

/** Starts a sandboxed process as a child of this one. */
export const spawnSandboxedChild: SandboxSpawner = (argv, {env, input, onMessage, isSupervisor = false}) => {
	const stdin = input === undefined ? 'ignore' : 'pipe';
	const stdio: StdioOptions = [stdin, 'pipe', 'pipe', ...(onMessage === undefined ? [] : ['ipc' as const])];
	// setpriv ensures that the process dies even if its parent is killed.
	const wrapper = isSupervisor ? [] : ['setpriv', '--pdeathsig', 'KILL', '--', '/bin/sh', '-c', LIMITS, 'sh'];
	const [program, ...args] = [...wrapper, ...argv];
	const child = spawn(program!, args, {
		stdio,
		detached: true,
		cwd: '/',
		env: {PATH: process.env['PATH'] ?? '/usr/sbin:/usr/bin:/sbin:/bin', LC_ALL: 'C.UTF-8', ...env},
		serialization: 'advanced',
	});
	let output: Buffer = Buffer.alloc(0);
	for (const stream of [child.stdout, child.stderr])
		stream?.on('data', (chunk: Buffer) => {
			output = Buffer.concat([output, chunk.subarray(0, OUTPUT_MAX_BYTES - output.length)]);
			// Close the pipe of a process that floods it.
			if (output.length >= OUTPUT_MAX_BYTES) stream.destroy();
		});
	const kill = (): void => {
		const {pid} = child;
		if (pid === undefined) return;
		ignoreSystemError(() => (isSupervisor ? child.kill('SIGTERM') : process.kill(-pid, 'SIGKILL')));
		for (const stream of [child.stdin, child.stdout, child.stderr]) stream?.destroy();
	};
	const ended = new Promise<SandboxExit>(resolve => {
		const end = (code: number | null, how: string): void => resolve({code, how, output: output.toString()});
		child.once('error', error => end(null, `cannot be started: ${error.message}`));
		child.once('close', (code, signal) => end(code, describeExit(code, signal)));
	});
	// Descendants may still hold the output pipes open.
	child.once('exit', () => setTimeout(kill, OUTPUT_DRAIN_MS));
	child.stdin?.on('error', () => undefined);
	child.stdin?.end(input);
	if (onMessage !== undefined) child.on('message', onMessage);
	const send = (message: unknown): void => {
		output = Buffer.alloc(0);
		child.send(message as object, () => undefined);
	};
	return {send, ended, kill};
};

let spawner = spawnSandboxedChild;

/** Routes all further `spawnSandboxed` calls through another spawner (launcher.ts). */
export const setSandboxSpawner = (replacement: SandboxSpawner): void => {
	spawner = replacement;
};

/** Starts a sandboxed process with the configured spawner. */
export const spawnSandboxed: SandboxSpawner = (argv, options) => spawner(argv, options);
