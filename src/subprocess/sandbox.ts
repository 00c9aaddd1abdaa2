/** Starts programs of admins: in a process group of their own, with limited memory, and ending with the process that has started them. */
import {spawn, type StdioOptions} from 'node:child_process';

/** Writable memory of one process (RLIMIT_DATA). Node itself needs some 150 MiB of it; Node 24 keeps 512 MiB for code, used or not. */
const DATA_MAX_KIB = 1024 * 1024;
/** How much output is kept for messages. */
const OUTPUT_MAX_BYTES = 64 * 1024;
/** How long the last output of a program is still read after its end. */
const REST_OF_OUTPUT_MS = 100;

const LIMITS = `ulimit -c 0; ulimit -d ${DATA_MAX_KIB} && exec "$@"`;

export interface ConfinedOptions {
	readonly env: Readonly<Record<string, string>>;
	/** Written to its standard input; without it that is /dev/null. */
	readonly input?: Uint8Array;
	/** Called with messages of a program in JavaScript (`process.send`). */
	readonly onMessage?: (message: unknown) => void;
}

export interface ConfinedEnd {
	/** Null when it was ended by a signal, or could not be started. */
	readonly code: number | null;
	/** How it ended, in words. */
	readonly how: string;
	/** Its output since the last message to it, as far as it is kept. */
	readonly output: string;
}

export interface Confined {
	/** Sends a message to the program. */
	readonly send: (message: unknown) => void;
	/** Settles when it has ended, with all processes that it has started. */
	readonly ended: Promise<ConfinedEnd>;
	/** Ends it, and all processes that it has started. */
	readonly kill: () => void;
}

/** @param argv the program and its arguments */
export type Confine = (argv: readonly string[], options: ConfinedOptions) => Confined;

const wordsFor = (code: number | null, signal: NodeJS.Signals | null): string =>
	signal === null ? `it ended with exit code ${code ?? '?'}` : `it was ended by ${signal}`;

/** Starts it as a child of this process. */
export const confineHere: Confine = (argv, {env, input, onMessage}) => {
	const stdin = input === undefined ? 'ignore' : 'pipe';
	const stdio: StdioOptions = [stdin, 'pipe', 'pipe', ...(onMessage === undefined ? [] : ['ipc' as const])];
	// With setpriv, the program ends even when its parent is killed.
	const wrapper = ['--pdeathsig', 'KILL', '--', '/bin/sh', '-c', LIMITS, 'sh'];
	const child = spawn('setpriv', [...wrapper, ...argv], {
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
			// A program that prints without end finds its output closed.
			if (output.length >= OUTPUT_MAX_BYTES) stream.destroy();
		});
	const kill = (): void => {
		if (child.pid === undefined) return;
		try {
			process.kill(-child.pid, 'SIGKILL');
		} catch {
			// It has ended.
		}
		for (const stream of [child.stdin, child.stdout, child.stderr]) stream?.destroy();
	};
	const ended = new Promise<ConfinedEnd>(resolve => {
		const end = (code: number | null, how: string): void => resolve({code, how, output: output.toString()});
		child.once('error', error => end(null, `it can't be started: ${error.message}`));
		child.once('close', (code, signal) => end(code, wordsFor(code, signal)));
	});
	// Processes that it has started may still have its outputs open.
	child.once('exit', () => setTimeout(kill, REST_OF_OUTPUT_MS));
	child.stdin?.on('error', () => undefined);
	child.stdin?.end(input);
	if (onMessage !== undefined) child.on('message', onMessage);
	const send = (message: unknown): void => {
		output = Buffer.alloc(0);
		child.send(message as object, () => undefined);
	};
	return {send, ended, kill};
};

let starter = confineHere;

/** Has another process start these programs from now on (launcher.ts). */
export const confineThrough = (other: Confine): void => {
	starter = other;
};

export const confine: Confine = (argv, options) => starter(argv, options);
