/** The steps that `hfs_config apply`, `edit` and `undo` share after planning: the commit, the hooks and the rollback. */
import {type Command} from 'commander';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type HookReport} from '../../cluster/hook-reports.ts';
import {type StatusReport} from '../../membership/report.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../store/journal/log.ts';
import {EXIT, type ExitCode, HekafsError, describeCauses} from '../../system/errors.ts';
import {type CommandContext, runOperation} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {formatCount} from '../format.ts';
import {ignoreEvent} from '../terminal.ts';
import {type Proposal, commitProposal} from './commit.ts';
import {actionToJson} from './past-plan.ts';
import {parseDuration} from './past-time.ts';
import {prepareRollback} from './undo-plan.ts';

export interface DeployFlags {
	readonly message?: string;
	readonly wait?: boolean;
	/** In ms. */
	readonly timeout?: number;
	readonly rollbackOnFailure?: boolean;
}

/** The fields of `--json` (docs/reference/HISTORY.md). */
export interface Deployment {
	/** Null if nothing was changed. */
	readonly id: string | null;
	readonly hooks: readonly HookReport[];
	readonly rollback: Deployment | null;
	/** Why the wait or the rollback could not be completed. */
	readonly problem?: string;
}

export const NO_DEPLOYMENT: Deployment = {id: null, hooks: [], rollback: null};
/** Longer than the default limit of a hook. */
const DEFAULT_TIMEOUT_MS = 90_000;

const parseTimeout = (text: string): number => {
	const ms = parseDuration(/^\d+$/.test(text) ? `${text}s` : text);
	if (ms === undefined)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`invalid --timeout '${text}': expected a duration such as 90s or 5m`,
		);
	return ms;
};

/** Adds the options of `DeployFlags`. */
export const addDeployOptions = (command: Command): Command =>
	command
		.option('-m, --message <text>', 'describe the change in the log')
		.option('--wait', 'wait for the hooks on all nodes, and fail if one fails')
		.option('--timeout <duration>', 'how long --wait waits (default: 90s)', parseTimeout)
		.option('--rollback-on-failure', 'like --wait, and undo the change after a failure');

/** Prints to standard output, unless that is reserved for `--json`. */
export const printText = ({json, terminal}: CommandContext, text: string | Buffer): void =>
	json() ? undefined : terminal.out(text);

const RESULT_TEXTS: Readonly<Record<HookReport['result'], string>> = {
	ok: 'ok',
	failed: 'failed',
	none: 'no hook matches',
	down: 'down; its hooks run when it returns',
	unknown: 'unknown',
	timeout: 'no result in time',
};

const hasFailed = ({hooks, problem}: Pick<Deployment, 'hooks' | 'problem'>): boolean =>
	problem !== undefined || hooks.some(({result}) => result === 'failed' || result === 'timeout');

/**
 * Commits a proposal, and handles `--wait` and `--rollback-on-failure`.
 * @throws HekafsError as `commitProposal` and `prepareRollback`.
 */
export const deploy = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	verb: string,
	flags: DeployFlags,
): Promise<Deployment> => {
	if (proposal.changes.length === 0) return NO_DEPLOYMENT;
	const {message, rollbackOnFailure = false, wait = rollbackOnFailure, timeout = DEFAULT_TIMEOUT_MS} = flags;
	const unsaved = proposal.changes.find(
		({path}) =>
			proposal.current.get(path)?.kind === 'file' &&
			proposal.current.get(path)!.size > (report.history?.fileLimitBytes ?? Infinity),
	);
	const obstacle =
		unsaved &&
		`the change cannot be undone, because ${displayPath(unsaved.path)} is larger than --history-file-limit`;
	using saved = new UnpackDirectory();
	const planRollback = rollbackOnFailure
		? prepareRollback(context, report.mountpoint, proposal, saved)
		: undefined;
	// A closed pipe or a lost SSH connection must not cancel the rollback.
	using _hangups = ignoreEvent(process, 'SIGHUP');
	using _output = ignoreEvent(process.stdout, 'error');
	using _errors = ignoreEvent(process.stderr, 'error');
	const {id, changes} = (await commitProposal(context, proposal, verb, message)).note!;
	printText(
		context,
		`Committed ${formatCount(changes, 'change')}${obstacle === undefined ? `. To undo this, run: hfs_config undo ${id}` : `, but ${obstacle}.`}\n`,
	);
	const hooks: HookReport[] = [];
	const nameNode = createNodeNamer(report);
	try {
		if (wait)
			await runOperation(
				context,
				'/v1/hook-results',
				{id, timeoutMs: timeout, failsFast: rollbackOnFailure},
				line => {
					// Cast: only root can serve this socket.
					const each = JSON.parse(line) as HookReport;
					hooks.push({...each, node: nameNode(each.node)});
					printText(
						context,
						`${[nameNode(each.node), each.hook, RESULT_TEXTS[each.result], each.problem].filter(Boolean).join(': ')}\n`,
					);
				},
			);
		if (planRollback === undefined || !hasFailed({hooks})) return {id, hooks, rollback: null};
		printText(context, 'Rolling back.\n');
		// The previous state was in use, so a validator must not prevent the return to it.
		const undo = await planRollback(id);
		return {
			id,
			hooks,
			rollback: await deploy(context, report, undo, 'undo', {message: `rollback of ${id}`, wait, timeout}),
		};
	} catch (error) {
		return {id, hooks, rollback: null, problem: describeCauses(error)};
	}
};

/** Prints the JSON result, or the failure of a hook. Returns the exit code. */
export const reportDeployment = (
	context: CommandContext,
	{changes}: Pick<Proposal, 'changes'>,
	deployment: Deployment,
	more: object = {},
): ExitCode => {
	if (context.json())
		context.terminal.out(toJsonText({changes: changes.map(actionToJson), ...more, ...deployment}));
	if (!hasFailed(deployment)) return EXIT.ok;
	const {rollback, problem = 'not all hooks have succeeded'} = deployment;
	const outcome =
		rollback === null
			? 'stays in place'
			: `was rolled back${hasFailed(rollback) ? ', but its hooks have not all succeeded either' : ''}`;
	context.terminal.err(`hfs_config: ${problem}; the change ${outcome}\n`);
	return EXIT.failure;
};
