/** Runs hfs_config as a process: its signals, error output and exit code. */
import {CommanderError} from 'commander';
import {describeError, EXIT, HekafsError, type ExitCode} from '../system/errors.ts';
import {toErrorBody} from '../cluster/api/responses.ts';
import {setProcessName} from '../daemon/process-name.ts';
import {installExitTimeout} from '../system/posix/exit.ts';
import {toUsageError} from '../daemon/settings/config-values.ts';
import {type Holder, type RegisterCommand} from './context.ts';
import {createProgram} from './create-program.ts';
import {needsMemberError} from './grant-support.ts';
import {processTerminal, type Terminal} from './terminal.ts';

/** Prints the error and its remedy, and returns its exit code. */
const reportError = (terminal: Terminal, error: unknown, json: boolean): ExitCode => {
	terminal.err(`hfs_config: ${describeError(error)}\n`);
	// A single line, because some commands print one JSON object per line.
	if (json) terminal.out(`${JSON.stringify({error: toErrorBody(error)})}\n`);
	return error instanceof HekafsError ? error.exitCode : EXIT.failure;
};

const run = async (
	commands: readonly RegisterCommand[],
	args: readonly string[],
	terminal: Terminal,
	signal: AbortSignal,
	holder: Holder | undefined,
): Promise<ExitCode> => {
	let code: ExitCode = EXIT.ok;
	const json = args.find(each => each === '--json' || each === '--') === '--json';
	const program = createProgram(commands, terminal, signal, result => (code = result), holder);
	try {
		const commandLine = args[0] === 'help' ? [...args.slice(1), '--help'] : args;
		await program.parseAsync(commandLine, {from: 'user'});
		return code;
	} catch (error) {
		if (!(error instanceof CommanderError)) return reportError(terminal, error, json);
		if (error.code === 'commander.unknownOption' && /'--grant[=']/.test(error.message))
			return reportError(
				terminal,
				needsMemberError(
					program.args.slice(0, program.args[0] === 'grant' ? 2 : 1).join(' ') || 'hfs_config',
				),
				json,
			);
		// Commander has already printed the help of the program or command group that lacks a command.
		if (error.code === 'commander.help' && error.exitCode !== 0) {
			if (!json) return EXIT.usage;
			return reportError(terminal, new HekafsError('HEKAFS_USAGE', 'missing command'), json);
		}
		return error.exitCode === 0
			? EXIT.ok
			: reportError(terminal, toUsageError(error, 'hfs_config --help'), json);
	}
};

/** The user of a command that is not this process's. */
interface RemoteUser {
	readonly holder: Holder;
	readonly terminal: Terminal;
	readonly onEnd: (code: ExitCode) => void;
}

/** Runs the one of `commands` that the command line names, and sets the exit code. */
export const runProgram = (commands: readonly RegisterCommand[], remote?: RemoteUser): void => {
	setProcessName('hfs_config');
	installExitTimeout();
	const interrupted = new AbortController();
	// Not `once`: see until-signal.ts. A second signal ends the program at once.
	for (const signal of ['SIGINT', 'SIGTERM'] as const)
		process.on(signal, () => {
			if (interrupted.signal.aborted) process.exit(EXIT.failure);
			interrupted.abort(
				new HekafsError('HEKAFS_INTERNAL', `interrupted by ${signal}`, {
					remedy:
						'hekafsd completes or rolls back any operation it has started. See `hfs_config status`, and `hfs_config log` for changes of files.',
				}),
			);
		});
	// `hfs_config status | head` must not end with a stack trace.
	process.stdout.on('error', () => process.exit(EXIT.failure));
	const args = remote?.holder.request.args ?? process.argv.slice(2);
	void run(commands, args, remote?.terminal ?? processTerminal(), interrupted.signal, remote?.holder).then(
		code => {
			process.exitCode = code;
			remote?.onEnd(code);
		},
	);
};
