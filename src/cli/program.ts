/** The program hfs_config: its global options and its commands. Help, manual page and completion are all made from it. */
import {dirname} from 'node:path';
import {Command} from 'commander';
import {EXIT, type ExitCode} from '../errors.ts';
import {configuredRun} from '../settings/config-sources.ts';
import {parsePath} from '../settings/config-values.ts';
import {controlSocketIn} from '../settings/config.ts';
import {VERSION} from '../version.ts';
import {addBackup} from './backup.ts';
import {addCompletion, addNodeNames} from './completion.ts';
import {type AddCommand, type CommandContext} from './context.ts';
import {addDoctor} from './doctor.ts';
import {addHeal, addReload, addRemount, addRetire, addServe, addVerify} from './operations.ts';
import {addDiff, addHistory, addShow} from './history.ts';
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

/** A code and its meaning, in the order of the codes. `hekafsd` and `hfs_config` share them. */
export const EXIT_TEXTS: ReadonlyArray<readonly [code: number, meaning: string]> = Object.entries({
	ok: 'done; healthy',
	failure: 'failed, no code of its own',
	usage: 'wrong arguments',
	degraded:
		'degraded: writes are admitted, redundancy is not complete; doctor: warnings; restore: a directory came back for root alone; locks: the list is incomplete',
	refusing: 'writes are refused; doctor: problems',
	down: 'hekafsd is not running on this node',
	refused: 'understood and refused in order to protect data',
	environment: 'the machine lacks something: root, a program, /dev/fuse, a free port, space',
	alreadyRunning: 'another hekafsd runs with this --run directory',
	timeout: 'a deadline passed',
	badState: "a file of ours can't be read or holds something that it must not",
} satisfies Record<keyof typeof EXIT, string>).map(([name, meaning]) => [
	EXIT[name as keyof typeof EXIT],
	meaning,
]);

/** In the order of the help. */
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
	addDiff,
	addBackup,
	addRestore,
	addQuarantine,
	addSupportBundle,
	addCompletion,
	addNodeNames,
];

const AFTER_HELP = `
Exit codes:
${EXIT_TEXTS.map(([code, meaning]) => `  ${String(code).padEnd(3)} ${meaning}`).join('\n')}

Examples:
  hfs_config serve          make this node a config server
  hfs_config status         see whether all is well, and if not, what to do
  hfs_config --run /tmp/run status`;

/** All commands that can be run; groups of commands are left out. */
const leaves = (command: Command): Command[] =>
	command.commands.length === 0 ? [command] : command.commands.flatMap(leaves);

/** Every command takes `--json`; those that print more than one result declare it themselves. */
const addJson = (program: Command): void => {
	for (const command of leaves(program))
		if (!command.options.some(option => option.long === '--json'))
			command.option('--json', 'print the result as JSON');
};

/**
 * @param end gets the exit code of the command
 * @returns the program, ready to parse; it throws CommanderError instead of ending the process
 */
export const buildProgram = (
	terminal: Terminal,
	signal: AbortSignal,
	end: (code: ExitCode) => void,
): Command => {
	const program = new Command('hfs_config')
		.description('Shows and controls the config filesystem of this cluster.')
		.version(VERSION, '--version')
		.option('--run <dir>', "hekafsd's --run directory (default: as hekafsd finds it)", parsePath)
		.option('--socket <path>', "hekafsd's control socket (default: control.sock in --run)", parsePath)
		.addHelpText('after', AFTER_HELP)
		.helpCommand(false)
		.exitOverride()
		.configureOutput({outputError: () => undefined});
	let json = false;
	const context: CommandContext = {
		terminal,
		signal,
		json: () => json,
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
				// Commander gives the command as the last argument.
				const command = args.at(-1);
				json = command instanceof Command && command.opts<{json?: boolean}>().json === true;
				end(await action(...args));
			},
	};
	for (const add of COMMANDS) add(program, context);
	addJson(program);
	return program;
};
