/** The context shared by all hfs_config commands, and the helpers that call the daemon and print results. */
import {type Command} from 'commander';
import type * as z from 'zod';
import {EXIT, type ExitCode, HekafsError} from '../system/errors.ts';
import {toJsonText} from '../cluster/api/responses.ts';
import {runControl, invalidResponseError, queryControl} from '../cluster/api/control-client.ts';
import {type ControlResult} from '../cluster/api/control.ts';
import {type ControlBody, type OperationPath, type QueryPath} from '../cluster/api/control-endpoints.ts';
import {
	type CommandRequest,
	type CommandSetup,
	type MemberMessage,
	type MemberRequest,
} from '../grants/deployer/protocol.ts';
import {type ReadReply} from '../grants/deployer/source.ts';
import {type StatusReport} from '../membership/report.ts';
import {summarizeSteps} from './phases.ts';
import {createProgressDisplay, type Terminal} from './terminal.ts';
import {decodeJson} from '../membership/decode.ts';

/** The user of a command that a member runs for a grant. No file that the user names is on this machine. */
export interface Holder extends CommandSetup {
	readonly request: CommandRequest;
	readonly send: (message: MemberMessage) => void;
	/** Sends a request, and returns the reader of its reply. */
	readonly ask: (request: MemberRequest, signal: AbortSignal) => ReadReply;
	/** See `confineRequest`. */
	readonly confineRequest: <P extends OperationPath>(path: P, body: ControlBody<P>) => ControlBody<P>;
	/** See `confineLine`. */
	readonly confineLine: (context: CommandContext, path: OperationPath, line: string) => Promise<string>;
}

export interface CommandContext {
	/** Undefined for a command of this machine's user. */
	readonly holder?: Holder | undefined;
	readonly terminal: Terminal;
	/** From --socket, else from --run. */
	readonly socketPath: () => string;
	/** hekafsd's run directory, and whether it is the configured default. */
	readonly run: () => {readonly directory: string; readonly isDefault: boolean};
	readonly signal: AbortSignal;
	/** Whether `--json` was given, before or after the command. */
	readonly json: () => boolean;
	/** Whether the command was given `--verbose`. */
	readonly verbose: () => boolean;
	/** Wraps a command's action, so that its exit code becomes the program's. */
	readonly wrapAction: <A extends unknown[]>(
		action: (...args: A) => Promise<ExitCode>,
	) => (...args: A) => Promise<void>;
}

/** Registers one command with the program. */
export type RegisterCommand = (program: Command, context: CommandContext) => void;

/** Maps the health to the exit code of `hfs_config status`. An operation that reports none has succeeded. */
export const healthExitCode = (health: StatusReport['health'] = 'healthy'): ExitCode =>
	({healthy: EXIT.ok, degraded: EXIT.degraded, refusing: EXIT.refusing})[health];

/** Prints a command's result: the value with `--json`, and otherwise the text. */
export const printResult = ({terminal, json}: CommandContext, value: unknown, text: string | Buffer): void =>
	terminal.out(json() ? toJsonText(value) : text);

/** Prints a result that is only a message, given without its final newline. */
export const printMessage = (context: CommandContext, text: string): void =>
	printResult(context, {text}, `${text}\n`);

/** Returns a context that discards the standard output, for an operation whose result is not the command's. */
export const withoutOutput = (context: CommandContext): CommandContext => ({
	...context,
	terminal: {...context.terminal, out: () => undefined},
});

/** Returns the response to a query of the daemon. Throws as `runOperation`. */
export const runQuery = async (
	{socketPath, signal}: CommandContext,
	path: QueryPath | '/v1/status',
): Promise<string> => queryControl(path, {socketPath: socketPath(), signal});

/**
 * Parses a response, or one of its lines. The control client has already limited the size.
 * @throws HekafsError HEKAFS_PEER_INVALID
 */
export const parseResponse = <T>(json: string, schema: z.ZodType<T>): T => {
	const decoded = decodeJson(Buffer.from(json), schema, Infinity);
	if (decoded.ok) return decoded.value;
	throw invalidResponseError(`invalid response from hekafsd: ${decoded.problem}`);
};

/**
 * Runs a daemon operation. Prints its progress to standard error and its result to standard output.
 * @param path Route on the control socket, such as `/v1/serve`.
 * @param onLine Receives each line of a streamed response.
 * @throws HekafsError from the daemon, or HEKAFS_NOT_RUNNING, HEKAFS_NOT_ROOT or HEKAFS_TIMEOUT if it cannot be reached.
 */
export const runOperation = async <P extends OperationPath>(
	context: CommandContext,
	path: P,
	body: ControlBody<P>,
	onLine?: (text: string) => void,
): Promise<ControlResult> => {
	const [{holder}, progress] = [context, createProgressDisplay(context.terminal)];
	const request = holder?.confineRequest(path, body) ?? body;
	const failure = new AbortController();
	let delivered = Promise.resolve();
	// Confining a line can take a request of its own, and the lines stay in order.
	const deliverConfined = (line: string): void => {
		delivered = delivered
			.then(async () =>
				failure.signal.aborted ? undefined : onLine!(await holder!.confineLine(context, path, line)),
			)
			.catch((error: unknown) => failure.abort(error));
	};
	try {
		const result = await runControl(path, request, summarizeSteps(progress, context.verbose()), {
			socketPath: context.socketPath(),
			signal: AbortSignal.any([context.signal, failure.signal]),
			...(onLine !== undefined && {onLine: holder === undefined ? onLine : deliverConfined}),
		}).finally(async () => delivered);
		failure.signal.throwIfAborted();
		progress.clear();
		if (result.text !== '') printResult(context, result, result.text.replace(/\n?$/, '\n'));
		return result;
	} finally {
		progress.clear();
	}
};

/** Runs an operation, and returns its lines as JSON values. Throws as `runOperation`. */
export const fetchLines = async <P extends OperationPath>(
	context: CommandContext,
	path: P,
	body: ControlBody<P>,
): Promise<readonly unknown[]> => {
	const lines: unknown[] = [];
	await runOperation(context, path, body, line => lines.push(JSON.parse(line)));
	return lines;
};

/**
 * Asks the user to confirm by typing a word.
 * @param command The command line to suggest if there is no terminal.
 * @param advice What to do before running that command.
 * @throws HekafsError HEKAFS_USAGE without a terminal; HEKAFS_REFUSED if the user declines.
 */
export const confirmByTyping = async (
	{terminal, signal}: Pick<CommandContext, 'terminal' | 'signal'>,
	word: string,
	command: string,
	advice = 'Preview the changes with --dry-run',
): Promise<void> => {
	const typed = await terminal.ask(`Type ${word} to continue: `, signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', 'confirmation required, but stdin is not a terminal', {
			remedy: `${advice}, then run: ${command} --yes`,
		});
	const answer = typed?.trim() ?? '';
	if (answer !== word)
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: expected '${word}', got '${answer}'`, {
			remedy: 'Nothing was changed.',
		});
};
