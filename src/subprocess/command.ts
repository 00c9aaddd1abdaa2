/** Runs programs; the only user of execa. Arguments are lists, never a shell. */
import createDebug from 'debug';
import {type Result} from 'execa';
import {HekafsError} from '../errors.ts';

export interface CommandResult {
	readonly exitCode: number;
	readonly stdout: string;
	readonly stderr: string;
}

export interface RunOptions {
	readonly timeoutMs: number;
	readonly signal?: AbortSignal | undefined;
	/** Written to the program's standard input; without it that is /dev/null. */
	readonly input?: string | undefined;
	/** Of the output; `latin1` keeps bytes as they are. */
	readonly encoding?: 'utf8' | 'latin1';
}

const debug = createDebug('hekafs:gluster');

/** A program that prints more is broken, and its output is not kept. */
const MAX_OUTPUT_BYTES = 16 * 1024 * 1024;
/** The time from SIGTERM to SIGKILL for a program that is late. */
const KILL_AFTER_MS = 500;
/** A program in an uninterruptible wait survives SIGKILL; it is left behind this long after its deadline. */
export const ABANDON_AFTER_MS = 1500;
/** A root login by `su` has no sbin directories in PATH, and glusterfs is in one. */
export const SBIN = ['/usr/local/sbin', '/usr/sbin', '/sbin'];
/** mount(8) starts its helpers, and so a hekafsd, without a PATH. */
export const DEFAULT_PATH = '/usr/local/bin:/usr/bin:/bin';

/** Which Debian package has a program. */
const PACKAGES: Readonly<Partial<Record<string, string>>> = {
	glusterfs: 'glusterfs-client',
	glusterfsd: 'glusterfs-server',
	glfsheal: 'glusterfs-server',
	gluster: 'glusterfs-server',
	glusterd: 'glusterfs-server',
	openssl: 'openssl',
};

/** The error for a program that this machine does not have; `program` is a name or a path. */
export const programMissing = (program: string, cause?: unknown): HekafsError => {
	const name = program.slice(program.lastIndexOf('/') + 1);
	const debianPackage = PACKAGES[name];
	return new HekafsError('HEKAFS_PROGRAM_MISSING', `The program ${name} is not installed`, {
		cause,
		remedy:
			debianPackage === undefined
				? `Install ${name}, or put its directory into PATH.`
				: `Install it: apt-get install ${debianPackage}`,
	});
};

/** The command as a user would type it, shortened. */
const shown = (program: string, args: readonly string[]): string => {
	const line = [program, ...args].join(' ');
	return line.length > 200 ? `${line.slice(0, 200)}…` : line;
};

export const timedOut = (program: string, args: readonly string[], timeoutMs: number): HekafsError =>
	new HekafsError('HEKAFS_TIMEOUT', `${shown(program, args)} did not end within ${timeoutMs} ms`, {
		remedy: 'The machine may be overloaded, or a server does not answer; try again.',
	});

const errnoOf = (result: Pick<Result, 'code' | 'cause'>): string | undefined => {
	if (result.code !== undefined) return result.code;
	const {cause} = result;
	if (typeof cause !== 'object' || cause === null || !('code' in cause)) return undefined;
	return typeof cause.code === 'string' ? cause.code : undefined;
};

/**
 * Runs a program to its end, in the C locale.
 * @returns its exit code, whatever that is, and its output
 * @throws HEKAFS_PROGRAM_MISSING · HEKAFS_TIMEOUT when late (the program is killed) · HEKAFS_PROGRAM_FAILED when it could not be started or
 * was ended by a signal · the signal's reason when `signal` aborts
 */
export type Run = (program: string, args: readonly string[], options: RunOptions) => Promise<CommandResult>;

/** Runs it as a child of this process. */
export const runHere: Run = async (program, args, {timeoutMs, signal, input, encoding = 'utf8'}) => {
	signal?.throwIfAborted();
	// Only here: it is a hundred files, and most calls of hfs_config run no program.
	const {execa} = await import('execa');
	const startMs = performance.now();
	const subprocess = execa(program, args, {
		timeout: timeoutMs,
		forceKillAfterDelay: KILL_AFTER_MS,
		...(signal === undefined ? {} : {cancelSignal: signal}),
		...(input === undefined ? {stdin: 'ignore' as const} : {input}),
		reject: false,
		encoding,
		maxBuffer: MAX_OUTPUT_BYTES,
		stripFinalNewline: false,
		env: {LC_ALL: 'C', PATH: [process.env['PATH'] || DEFAULT_PATH, ...SBIN].join(':')},
	});
	let timer: NodeJS.Timeout | undefined;
	const abandoned = new Promise<undefined>(resolve => {
		timer = setTimeout(resolve, timeoutMs + ABANDON_AFTER_MS, undefined);
	});
	const result = await Promise.race([subprocess, abandoned]).finally(() => clearTimeout(timer));
	debug(
		'%s: %s, %d ms',
		shown(program, args),
		result?.exitCode ?? 'no exit',
		Math.round(performance.now() - startMs),
	);
	if (result === undefined) {
		subprocess.unref();
		throw timedOut(program, args, timeoutMs);
	}
	if (result.timedOut) throw timedOut(program, args, timeoutMs);
	if (result.isCanceled) signal?.throwIfAborted();
	if (result.exitCode !== undefined)
		return {exitCode: result.exitCode, stdout: result.stdout, stderr: result.stderr};
	const errno = errnoOf(result);
	if (errno === 'ENOENT' || errno === 'ENOTDIR') throw programMissing(program, result.cause);
	const how = result.signal === undefined ? 'could not be run' : `was ended by ${result.signal}`;
	throw new HekafsError('HEKAFS_PROGRAM_FAILED', `${shown(program, args)} ${how}`, {cause: result.cause});
};

let runner: Run = runHere;

/** Has another process start all programs from now on (launcher.ts). */
export const runThrough = (other: Run): void => {
	runner = other;
};

export const run: Run = async (...command) => runner(...command);
