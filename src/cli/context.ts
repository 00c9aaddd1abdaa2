/** The context shared by all hfs_config commands, and the helper that runs a daemon operation. */
import {type Command} from 'commander';
import {EXIT, type ExitCode, HekafsError} from '../system/errors.ts';
import {toJsonText} from '../cluster/api/responses.ts';
import {runControl} from '../cluster/api/control-client.ts';
import {type ControlResult} from '../cluster/api/control.ts';
import {type ControlBody, type OperationPath} from '../cluster/api/control-endpoints.ts';
import {type StatusReport} from '../membership/report.ts';
import {summarizeSteps} from './phases.ts';
import {createProgressDisplay, type Terminal} from './terminal.ts';

export interface CommandContext {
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

/** Maps the health to the exit code of `hfs_config status`. */
export const healthExitCode = (health: StatusReport['health']): ExitCode => {
	switch (health) {
		case 'healthy':
			return EXIT.ok;
		case 'degraded':
			return EXIT.degraded;
		case 'refusing':
			return EXIT.refusing;
		default:
			return health satisfies never;
	}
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
	const progress = createProgressDisplay(context.terminal);
	try {
		const result = await runControl(path, body, summarizeSteps(progress, context.verbose()), {
			socketPath: context.socketPath(),
			signal: context.signal,
			...(onLine !== undefined && {onLine}),
		});
		progress.clear();
		if (result.text !== '') {
			if (context.json()) context.terminal.out(toJsonText(result));
			else context.terminal.out(result.text.endsWith('\n') ? result.text : `${result.text}\n`);
		}
		return result;
	} finally {
		progress.clear();
	}
};

/**
 * Asks the user to confirm by typing a word.
 * @param command The command line to suggest if there is no terminal.
 * @throws HekafsError HEKAFS_USAGE without a terminal; HEKAFS_REFUSED if the user declines.
 */
export const confirmByTyping = async (
	{terminal, signal}: CommandContext,
	word: string,
	command: string,
): Promise<void> => {
	const typed = await terminal.ask(`Type ${word} to continue: `, signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', 'confirmation required, but stdin is not a terminal', {
			remedy: `Preview the changes with --dry-run, then run: ${command} --yes`,
		});
	if (typed.trim() !== word)
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: expected '${word}', got '${typed.trim()}'`, {
			remedy: 'Nothing was changed.',
		});
};
