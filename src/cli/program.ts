/** Defines hfs_config's global options and commands. The help, the manual page and shell completion are generated from them. */
import {dirname} from 'node:path';
import {Command} from 'commander';
import {EXIT, type ExitCode} from '../system/errors.ts';
import {toJsonText} from '../cluster/api/responses.ts';
import {resolveRunDirectory} from '../daemon/settings/config-sources.ts';
import {parsePath} from '../daemon/settings/config-values.ts';
import {controlSocketPath} from '../daemon/settings/config.ts';
import {VERSION} from '../system/version.ts';
import {registerApply, registerUndo} from './files/apply.ts';
import {registerBackup} from './files/backup.ts';
import {registerCompletion, registerNodeNames} from './completion.ts';
import {type RegisterCommand, type CommandContext} from './context.ts';
import {registerDiff} from './files/diff.ts';
import {registerEdit} from './files/edit.ts';
import {addDoctor} from './inspect/doctor.ts';
import {
	registerHeal,
	registerReload,
	registerRemount,
	registerRescan,
	registerVerify,
} from './maintain/operations.ts';
import {configureHelp, groupCommands} from './help.ts';
import {registerHistory, registerShow} from './files/history.ts';
import {registerInit} from './servers/init.ts';
import {registerLocks} from './inspect/locks.ts';
import {registerLog} from './files/log.ts';
import {registerRepairGlusterd, registerResetIdentity, registerSetAddress} from './members/machine.ts';
import {
	registerJoin,
	registerMembers,
	registerRemove,
	registerRotateKey,
	registerToken,
} from './members/members.ts';
import {registerPlugins} from './plugins/plugins.ts';
import {registerPurge} from './files/purge.ts';
import {registerQuarantine} from './maintain/quarantine.ts';
import {registerRecover} from './servers/recover.ts';
import {registerRestore} from './files/restore.ts';
import {registerScrub} from './maintain/scrub.ts';
import {registerRetire, registerServe} from './servers/serve.ts';
import {registerPlan} from './inspect/plan.ts';
import {registerStatus} from './inspect/status.ts';
import {addSupportBundle} from './inspect/support-bundle.ts';
import {type Terminal} from './terminal.ts';
import {addValidate} from './plugins/validate.ts';
import {registerVolfile} from './maintain/volfile.ts';

const registerVersion: RegisterCommand = (program, context) => {
	program
		.command('version')
		.description('Print the version of hfs_config')
		.addHelpText('after', '\nExample: show the installed version\n  hfs_config version')
		.action(
			context.wrapAction(async () => {
				context.terminal.out(context.json() ? toJsonText({version: VERSION}) : `${VERSION}\n`);
				return Promise.resolve(EXIT.ok);
			}),
		);
};

/** All commands. `help.ts` sets their order and groups in the help. */
const COMMANDS: readonly RegisterCommand[] = [
	registerStatus,
	addDoctor,
	registerServe,
	registerRetire,
	registerRecover,
	registerToken,
	registerJoin,
	registerMembers,
	registerRemove,
	registerRotateKey,
	registerSetAddress,
	registerResetIdentity,
	registerRepairGlusterd,
	registerInit,
	registerPlan,
	registerHeal,
	registerScrub,
	registerVerify,
	registerRescan,
	registerRemount,
	registerReload,
	registerVolfile,
	registerPlugins,
	addValidate,
	registerLocks,
	registerApply,
	registerEdit,
	registerUndo,
	registerLog,
	registerHistory,
	registerShow,
	registerDiff,
	registerBackup,
	registerRestore,
	registerPurge,
	registerQuarantine,
	addSupportBundle,
	registerCompletion,
	registerVersion,
	registerNodeNames,
];

/** Lists the runnable commands, without command groups. */
const listLeaves = (command: Command): Command[] =>
	command.commands.length === 0 ? [command] : command.commands.flatMap(listLeaves);

/** Lists `--json` in the help of every command. The program's global option does the parsing. */
const addJsonOptions = (program: Command): void => {
	for (const command of listLeaves(program))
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
	setExitCode: (code: ExitCode) => void,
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
			const configured = resolveRunDirectory(process.env);
			const directory = run ?? (socket === undefined ? configured : dirname(socket));
			return {directory, isDefault: directory === configured};
		},
		socketPath() {
			const {run, socket} = program.opts<{run?: string; socket?: string}>();
			return socket ?? controlSocketPath(run ?? resolveRunDirectory(process.env));
		},
		wrapAction:
			action =>
			async (...args) => {
				// Commander passes the command as the last argument.
				const command = args.at(-1);
				verbose = command instanceof Command && command.opts<{verbose?: boolean}>().verbose === true;
				setExitCode(await action(...args));
			},
	};
	for (const register of COMMANDS) register(program, context);
	addJsonOptions(program);
	groupCommands(program);
	return program;
};
