/** Defines hfs_config's global options, and the context in which its commands run. */
import {dirname} from 'node:path';
import {Command} from 'commander';
import {type ExitCode} from '../system/errors.ts';
import {resolveRunDirectory} from '../daemon/settings/config-sources.ts';
import {parsePath} from '../daemon/settings/config-values.ts';
import {controlSocketPath} from '../daemon/settings/config.ts';
import {VERSION} from '../system/version.ts';
import {type RegisterCommand, type CommandContext, type Holder} from './context.ts';
import {requireGrantSupport} from './grant-support.ts';
import {configureHelp, groupCommands} from './help.ts';
import {type Terminal} from './terminal.ts';

/** Lists the runnable commands, without command groups. */
const listLeaves = (command: Command): Command[] =>
	command.commands.length === 0 ? [command] : command.commands.flatMap(listLeaves);

/** Lists `--json` in the help of every command. The program's global option does the parsing. */
const addJsonOptions = (program: Command): void => {
	for (const command of listLeaves(program))
		if (!command.options.some(option => option.long === '--json'))
			command.option('--json', 'print the result as JSON');
};

/** Whether a command gives the terminal to another program, or runs until it is interrupted. */
const isInteractive = (command: Command): boolean =>
	['edit', 'lock'].includes(command.name()) ||
	['follow', 'watch'].some(option => command.getOptionValue(option));

/**
 * Builds the commander program. Parsing throws CommanderError instead of exiting the process.
 * @param setExitCode Receives the exit code of the command that ran.
 */
export const createProgram = (
	commands: readonly RegisterCommand[],
	terminal: Terminal,
	signal: AbortSignal,
	setExitCode: (code: ExitCode) => void,
	holder?: Holder,
): Command => {
	const program = new Command('hfs_config')
		.description("Manage the cluster's replicated configuration filesystem.")
		.version(VERSION, '--version', 'print the version')
		.option('--json', 'print the result as JSON')
		.option('--run <dir>', "hekafsd's run directory (default: from its settings)", parsePath)
		.option('--socket <path>', "hekafsd's control socket (default: control.sock in --run)", parsePath)
		.helpCommand(false)
		.exitOverride()
		.configureOutput({outputError: () => undefined});
	configureHelp(program);
	let verbose = false;
	const context: CommandContext = {
		holder,
		terminal,
		signal,
		json: () => program.opts<{json?: boolean}>().json === true,
		verbose: () => verbose,
		run() {
			const {run, socket} = program.opts<{run?: string; socket?: string}>();
			const configured = resolveRunDirectory(process.env);
			const directory = run ?? (socket === undefined ? configured : dirname(socket));
			return {directory, isDefault: directory === configured};
		},
		socketPath() {
			const {run, socket} = program.opts<{run?: string; socket?: string}>();
			return holder?.socketPath ?? socket ?? controlSocketPath(run ?? resolveRunDirectory(process.env));
		},
		wrapAction:
			action =>
			async (...args) => {
				// Commander passes the command as the last argument.
				const command = args.at(-1);
				if (command instanceof Command) requireGrantSupport(command, context.socketPath);
				verbose = command instanceof Command && command.opts<{verbose?: boolean}>().verbose === true;
				using _status =
					command instanceof Command && !isInteractive(command)
						? terminal.status?.start(program.name())
						: undefined;
				setExitCode(await action(...args));
			},
	};
	for (const register of commands) register(program, context);
	addJsonOptions(program);
	groupCommands(program);
	return program;
};
