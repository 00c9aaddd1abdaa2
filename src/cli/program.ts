/** Defines hfs_config's global options and commands. The help, the manual page and shell completion are generated from them. */
import {dirname} from 'node:path';
import {Command} from 'commander';
import {EXIT, type ExitCode} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {configuredRun} from '../settings/config-sources.ts';
import {parsePath} from '../settings/config-values.ts';
import {controlSocketIn} from '../settings/config.ts';
import {VERSION} from '../version.ts';
import {addBackup} from './backup.ts';
import {addCompletion, addNodeNames} from './completion.ts';
import {type AddCommand, type CommandContext} from './context.ts';
import {registerDiff} from './diff.ts';
import {addDoctor} from './doctor.ts';
import {addHeal, addReload, addRemount, addRetire, addServe, addVerify} from './operations.ts';
import {configureHelp, groupCommands} from './help.ts';
import {addHistory, addShow} from './history.ts';
import {addInit} from './init.ts';
import {addLocks} from './locks.ts';
import {addLog} from './log.ts';
import {addJoin, addMembers, addRemove, addRotateKey, addToken} from './members.ts';
import {addPlugins} from './plugins.ts';
import {addQuarantine} from './quarantine.ts';
import {addRestore} from './restore.ts';
import {addPlan, addVolfile} from './show.ts';
import {addStatus} from './status.ts';
import {addSupportBundle} from './support-bundle.ts';
import {type Terminal} from './terminal.ts';
import {addValidate} from './validate.ts';

const registerVersion: AddCommand = (program, context) => {
	program
		.command('version')
		.description('Print the version of hfs_config')
		.addHelpText('after', '\nExample: show the installed version\n  hfs_config version')
		.action(
			context.ends(async () => {
				context.terminal.out(context.json() ? toJsonText({version: VERSION}) : `${VERSION}\n`);
				return Promise.resolve(EXIT.ok);
			}),
		);
};

/** All commands. `help.ts` sets their order and groups in the help. */
const COMMANDS: readonly AddCommand[] = [
	addStatus,
	addDoctor,
	addServe,
	addRetire,
	addToken,
	addJoin,
	addMembers,
	addRemove,
	addRotateKey,
	addInit,
	addPlan,
	addHeal,
	addVerify,
	addRemount,
	addReload,
	addVolfile,
	addPlugins,
	addValidate,
	addLocks,
	addLog,
	addHistory,
	addShow,
	registerDiff,
	addBackup,
	addRestore,
	addQuarantine,
	addSupportBundle,
	addCompletion,
	registerVersion,
	addNodeNames,
];

/** Lists the runnable commands, without command groups. */
const leaves = (command: Command): Command[] =>
	command.commands.length === 0 ? [command] : command.commands.flatMap(leaves);

/** Lists `--json` in the help of every command. The program's global option does the parsing. */
const addJson = (program: Command): void => {
	for (const command of leaves(program))
		if (!command.options.some(option => option.long === '--json'))
			command.option('--json', 'print the result as JSON');
};

/**
 * Builds the commander program. Parsing throws CommanderError instead of exiting the process.
 * @param setExitCode Receives the exit code of the command that ran.
 */
export const buildProgram = (
	terminal: Terminal,
	signal: AbortSignal,
	end: (code: ExitCode) => void,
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
		terminal,
		signal,
		json: () => program.opts<{json?: boolean}>().json === true,
		verbose: () => verbose,
		run() {
			const {run, socket} = program.opts<{run?: string; socket?: string}>();
			const configured = configuredRun(process.env);
			const directory = run ?? (socket === undefined ? configured : dirname(socket));
			return {directory, isDefault: directory === configured};
		},
		socketPath() {
			const {run, socket} = program.opts<{run?: string; socket?: string}>();
			return socket ?? controlSocketIn(run ?? configuredRun(process.env));
		},
		ends:
			action =>
			async (...args) => {
				// Commander passes the command as the last argument.
				const command = args.at(-1);
				verbose = command instanceof Command && command.opts<{verbose?: boolean}>().verbose === true;
				end(await action(...args));
			},
	};
	for (const add of COMMANDS) add(program, context);
	addJson(program);
	groupCommands(program);
	return program;
};
