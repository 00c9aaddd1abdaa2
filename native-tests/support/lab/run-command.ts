/** Runs a command to completion, with a timeout that kills its whole process group. */
import {execa} from 'execa';
import {DEFAULT_TIMEOUT_MS} from '../wait-for.ts';

/** This machine's proxy is not reachable from a lab. */
export const WITHOUT_PROXY = {https_proxy: '', HTTPS_PROXY: ''};

export interface CommandOptions {
	/** Time until the command is killed. Default: `DEFAULT_TIMEOUT_MS`. */
	readonly timeoutMs?: number;
	/** Standard input. Default: empty. */
	readonly input?: string | Uint8Array;
	readonly env?: Readonly<Record<string, string>>;
	readonly cwd?: string;
}

export interface CommandResult {
	/** Null if the command timed out or was killed by a signal. */
	readonly exitCode: number | null;
	readonly stdout: string;
	readonly stderr: string;
	readonly timedOut: boolean;
	readonly elapsedMs: number;
}

/** How long after its timeout a killed command may keep its pipes open before they are destroyed. */
const PIPE_GRACE_MS = 10_000;

/**
 * Runs a command and reports failure in the result instead of throwing.
 * @param prefix An `nsenter` prefix, or empty. `timeout` runs inside it, because killing `nsenter` would leave its
 *   children running.
 */
export const runCommand = async (
	prefix: readonly string[],
	argv: readonly string[],
	{timeoutMs = DEFAULT_TIMEOUT_MS, input, env, cwd}: CommandOptions = {},
): Promise<CommandResult> => {
	const startMs = performance.now();
	const [program, ...args] = [...prefix, 'timeout', '-s', 'KILL', String(timeoutMs / 1000), ...argv];
	const child = execa(program!, args, {
		reject: false,
		stripFinalNewline: false,
		...(input === undefined ? {stdin: 'ignore'} : {input}),
		env: {...(prefix.length > 0 && WITHOUT_PROXY), ...env},
		...(cwd === undefined ? {} : {cwd}),
	});
	const pipeTimer = setTimeout(() => {
		child.kill('SIGKILL');
		child.stdout.destroy();
		child.stderr.destroy();
	}, timeoutMs + PIPE_GRACE_MS);
	try {
		const {exitCode, stdout, stderr} = await child;
		const elapsedMs = performance.now() - startMs;
		const timedOut = elapsedMs >= timeoutMs && exitCode !== 0;
		return {exitCode: timedOut ? null : (exitCode ?? null), stdout, stderr, timedOut, elapsedMs};
	} finally {
		clearTimeout(pipeTimer);
	}
};

/**
 * Runs a command like `runCommand` and returns its standard output.
 * @throws Error with the command's output unless it exits with 0.
 */
export const runOrThrow = async (
	prefix: readonly string[],
	argv: readonly string[],
	options: CommandOptions = {},
): Promise<string> => {
	const {exitCode, stdout, stderr, timedOut, elapsedMs} = await runCommand(prefix, argv, options);
	if (exitCode === 0) return stdout;
	const outcome = timedOut ? `timed out after ${Math.round(elapsedMs)} ms` : `exit code ${String(exitCode)}`;
	throw new Error(`${argv.join(' ')}: ${outcome}\n${stdout}${stderr}`.trimEnd());
};
