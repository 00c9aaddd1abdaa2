/** Lists hfs_config's commands. The help, the manual page and shell completion are generated from them. */
import {type Command} from 'commander';
import {EXIT, type ExitCode} from '../system/errors.ts';
import {VERSION} from '../system/version.ts';
import {registerApply, registerUndo} from './files/apply.ts';
import {registerBackup} from './files/backup.ts';
import {registerCompletion, registerNodeNames} from './completion.ts';
import {type RegisterCommand, printResult} from './context.ts';
import {createProgram} from './create-program.ts';
import {registerDiff} from './files/diff.ts';
import {registerEdit} from './files/edit.ts';
import {addGrantOption} from './files/grant-holder.ts';
import {addDoctor} from './inspect/doctor.ts';
import {registerHeal, registerReload, registerRemount, registerRescan} from './maintain/operations.ts';
import {registerHistory, registerShow} from './files/history.ts';
import {registerInit} from './servers/init.ts';
import {registerLock} from './lock/lock.ts';
import {registerLocks} from './inspect/locks.ts';
import {registerLog} from './files/log.ts';
import {registerFollow} from './members/follow.ts';
import {registerGrant} from './members/grant.ts';
import {registerRepairGlusterd, registerResetIdentity, registerSetAddress} from './members/machine.ts';
import {
	registerJoin,
	registerMembers,
	registerRemove,
	registerRotateKey,
	registerToken,
} from './members/members.ts';
import {registerPlugins} from './plugins/plugins.ts';
import {registerRender} from './plugins/render.ts';
import {registerRunHook} from './plugins/run-hook.ts';
import {registerPurge} from './files/purge.ts';
import {registerQuarantine} from './maintain/quarantine.ts';
import {registerRecover} from './servers/recover.ts';
import {registerRestore} from './files/restore.ts';
import {registerScrub} from './maintain/scrub.ts';
import {registerRetire, registerServe} from './servers/serve.ts';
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
				printResult(context, {version: VERSION}, `${VERSION}\n`);
				return Promise.resolve(EXIT.ok);
			}),
		);
};

/** The commands that the holder of a grant can have a member run. */
export const GRANT_COMMANDS: readonly RegisterCommand[] = [
	registerStatus,
	addValidate,
	registerApply,
	registerEdit,
	registerUndo,
	registerLog,
	registerHistory,
	registerShow,
	registerDiff,
].map(addGrantOption);

/** All commands. `help.ts` sets their order and groups in the help. */
export const COMMANDS: readonly RegisterCommand[] = [
	addDoctor,
	registerServe,
	registerRetire,
	registerRecover,
	registerToken,
	registerJoin,
	registerMembers,
	registerRemove,
	registerRotateKey,
	registerGrant,
	registerFollow,
	registerSetAddress,
	registerResetIdentity,
	registerRepairGlusterd,
	registerInit,
	registerHeal,
	registerScrub,
	registerRescan,
	registerRemount,
	registerReload,
	registerVolfile,
	registerPlugins,
	registerRunHook,
	registerRender,
	registerLock,
	registerLocks,
	...GRANT_COMMANDS,
	registerBackup,
	registerRestore,
	registerPurge,
	registerQuarantine,
	addSupportBundle,
	registerCompletion,
	registerVersion,
	registerNodeNames,
];

/** Builds the program with all commands. See `createProgram`. */
export const buildProgram = (
	terminal: Terminal,
	signal: AbortSignal,
	setExitCode: (code: ExitCode) => void,
): Command => createProgram(COMMANDS, terminal, signal, setExitCode);
