/** The steps that `hfs_config apply`, `edit`, `undo` and `restore` share after planning: the commit, the hooks and the rollback. */
import {type Command} from 'commander';
import {type ControlBody} from '../../cluster/api/control-endpoints.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type HookReport} from '../../delivery/rollout/hook-reports.ts';
import {type ApplyTarget} from '../../deploy/plan/apply-plan.ts';
import {chooseOwnerFor, requirePermitted} from '../../grants/deployer/permissions.ts';
import {hidePrivateKey} from '../../deploy/plan/private-keys.ts';
import {type Proposal} from '../../deploy/plan/proposal.ts';
import {type StatusReport} from '../../membership/report.ts';
import {METADATA_DIRECTORY, scanTree} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type TransactionOutcome} from '../../store/transaction/transactions.ts';
import {EXIT, type ExitCode, HekafsError, describeCauses} from '../../system/errors.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';
import {type CommandContext, runOperation, fetchLines} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {formatCount} from '../../system/util/format.ts';
import {ignoreEvent} from '../terminal.ts';
import {commitProposal} from './commit.ts';
import {actionToJson} from '../../deploy/plan/past-plan.ts';
import {parseDuration} from './past-time.ts';
import {findUnretained} from '../../deploy/plan/limits.ts';
import {prepareRollback} from '../../deploy/plan/undo-plan.ts';
import {requireAccepted} from '../../deploy/plan/validate-proposal.ts';
import {createPlanHost} from './plan-host.ts';
import {recordQuotes} from './private-content.ts';

export interface DeployFlags {
	readonly message?: string;
	/** Undefined waits only if some node has a hook. */
	readonly wait?: boolean;
	/** In ms. */
	readonly timeout?: number;
	/** False with `--no-rollback`. */
	readonly rollback?: boolean;
	/** The default, with the output of `--wait`. */
	readonly rollbackOnFailure?: boolean;
}

/** The fields of `--json` (docs/reference/DEPLOYMENTS.md). */
export interface Deployment {
	/** Null if nothing was changed. */
	readonly id: string | null;
	readonly hooks: readonly HookReport[];
	readonly rollback: Deployment | null;
	/** Of a rollback: the paths that it has skipped, escaped for display. */
	readonly left?: readonly string[];
	/** Why the wait or the rollback could not be completed. */
	readonly problem?: string;
}

export const NO_DEPLOYMENT: Deployment = {id: null, hooks: [], rollback: null};
/** Longer than the default limit of a hook. */
export const DEFAULT_TIMEOUT_MS = 90_000;

/** Parses `--timeout` into ms. @throws HekafsError HEKAFS_USAGE. */
export const parseTimeout = (text: string): number => {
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
		.option('--wait', 'also list the nodes on which no hook runs')
		.option('--no-wait', 'do not wait for the hooks, and so neither fail nor roll back')
		.option('--timeout <duration>', 'how long to wait for the hooks (default: 90s)', parseTimeout)
		.option('--no-rollback', 'keep the change if a hook fails, or the wait times out or is interrupted')
		.option('--rollback-on-failure', 'roll back in those cases, which is the default; implies --wait')
		.hook('preAction', () => {
			const flags = command.opts<DeployFlags>();
			if (flags.rollbackOnFailure === true && !mayRollBack(flags))
				throw new HekafsError(
					'HEKAFS_USAGE',
					`give either --no-${flags.wait === false ? 'wait' : 'rollback'} or --rollback-on-failure`,
				);
		});

/** Whether a command undoes its change unless the hooks succeed. False for the flags of a command that changes nothing. */
export const mayRollBack = ({rollback, wait}: DeployFlags): boolean => rollback === true && wait !== false;

/** Prints to standard output, unless that is reserved for `--json`. The text may quote names and the output of hooks. */
export const printText = ({json, terminal}: CommandContext, text: string): void =>
	json() ? undefined : terminal.out(escapeControls(text, '\n\t'));

/** Returns this command, for a remedy that repeats it. */
export const formatCommandLine = ({holder}: CommandContext): string =>
	['hfs_config', ...(holder?.request.args ?? process.argv.slice(2)).map(quoteWord)].join(' ');

/** Call it before a proposal is shown or validated. Throws as `requirePermitted`. */
export const requireGranted = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	access?: 'deploy' | 'review',
): Promise<void> => {
	if (context.holder !== undefined)
		await requirePermitted(createPlanHost(context, report), context.holder.grant, proposal, access);
};

/** Returns the part of an `ApplyTarget` that depends on the node and the user. */
export const describeTarget = (
	context: CommandContext,
	report: StatusReport,
): Omit<ApplyTarget, 'current'> => {
	const [{holder, signal}, {proveTree, readable}] = [context, createPlanHost(context, report)];
	const includes = (path: BytePath): boolean =>
		readable?.some(directory => isWithin(path, directory) || isWithin(directory, path)) ??
		path !== METADATA_DIRECTORY;
	return {
		root: report.mountpoint,
		quota: report.quota,
		chooseOwner: holder && chooseOwnerFor(holder.grant),
		isConfined: holder !== undefined,
		scanVisible: async () => scanTree(await proveTree(), {signal, includes, skipsDamage: true}),
	};
};

/** Prints each warning on one line of standard error. */
export const printWarnings = ({terminal}: CommandContext, warnings: readonly string[] = []): void => {
	for (const warning of warnings) terminal.err(`hfs_config: warning: ${warning}\n`);
};

const RESULT_TEXTS: Readonly<Record<HookReport['result'], string>> = {
	ok: 'ok',
	failed: 'failed',
	stopped: 'not run, because it has failed on another node',
	none: 'no hook matches',
	down: 'down; its hooks run when it returns',
	unknown: 'unknown',
	timeout: 'no result in time',
};

type HookOutcome = Pick<Deployment, 'hooks' | 'problem'>;

const isFailure = ({result}: HookReport): boolean => !['ok', 'none', 'down'].includes(result);
/** Whether a wait for hooks has ended without success. */
export const hasFailed = ({hooks, problem}: HookOutcome): boolean =>
	problem !== undefined || hooks.some(isFailure);

/** Prints and collects the selected reports as they arrive. An error or an interruption becomes the `problem`. */
export const waitForHooks = async (
	context: CommandContext,
	report: StatusReport,
	request: ControlBody<'/v1/hook-results'>,
	isSelected: (each: HookReport) => boolean = () => true,
): Promise<HookOutcome> => {
	const hooks: HookReport[] = [];
	const nameNode = createNodeNamer(report);
	try {
		await runOperation(context, '/v1/hook-results', request, line => {
			// Cast: only root can serve this socket.
			const {patterns: _patterns, ...sent} = JSON.parse(line) as HookReport;
			const each = {...sent, problem: sent.problem && hidePrivateKey(sent.problem)};
			if (!isSelected(each)) return;
			hooks.push({...each, node: nameNode(each.node)});
			// A node that is down does not receive a request to run a hook.
			const text = each.result === 'down' && request.run !== undefined ? 'down' : RESULT_TEXTS[each.result];
			printText(
				context,
				`${[nameNode(each.node), each.hook, text, each.problem].filter(Boolean).join(': ')}\n`,
			);
		});
		await recordQuotes(
			context,
			hooks.map(({problem}) => problem),
		);
		return {hooks};
	} catch (error) {
		return {hooks, problem: describeCauses(error)};
	}
};

/**
 * Returns whether to wait for hooks. Never rejects: if hekafsd cannot tell, the wait reports why.
 */
const decideWait = async (context: CommandContext, flags: DeployFlags): Promise<boolean> =>
	flags.wait ??
	flags.rollbackOnFailure ??
	fetchLines(context, '/v1/has-hooks', {}).then(
		([answer]) => answer !== false,
		() => true,
	);

/** On a large cluster, a line for each node without a hook would hide the results. */
const selectReports =
	({wait, rollbackOnFailure}: DeployFlags) =>
	({result}: HookReport): boolean =>
		result !== 'none' || (wait ?? rollbackOnFailure ?? false);

/** Waits for the hooks that a transaction has triggered. Returns as `waitForHooks`. */
const waitForCommit = async (
	context: CommandContext,
	report: StatusReport,
	{id, path}: {readonly id: string; readonly path: BytePath},
	flags: DeployFlags,
): Promise<HookOutcome> => {
	// The first report can take many seconds, as when a node has just failed.
	if (context.terminal.errIsTerminal) context.terminal.err('Waiting for the hooks.\n');
	const [timeoutMs, failsFast] = [flags.timeout ?? DEFAULT_TIMEOUT_MS, mayRollBack(flags)];
	return waitForHooks(context, report, {id, path, timeoutMs, failsFast}, selectReports(flags));
};

/** Replaces the wait if there is nothing to change: the hooks must have succeeded on the present content of a path. */
export const checkPresentContent = async (
	context: CommandContext,
	report: StatusReport,
	path: BytePath,
	flags: DeployFlags,
): Promise<Deployment> => {
	if (!(await decideWait(context, flags))) return NO_DEPLOYMENT;
	const request = {path, timeoutMs: flags.timeout ?? DEFAULT_TIMEOUT_MS};
	return {...NO_DEPLOYMENT, ...(await waitForHooks(context, report, request, selectReports(flags)))};
};

/** Names the paths that a reversal skips, on standard error. */
export const printLeft = (
	{terminal}: CommandContext,
	{left = [], lost = [], exposing = [], unreadable = []}: Proposal,
): void => {
	for (const path of lost)
		terminal.err(`hfs_config: skipping ${displayPath(path)}: it was a FIFO, a socket or a device\n`);
	for (const path of left) {
		let cause = 'it conflicts with a later change';
		if (unreadable.includes(path)) cause = 'its former version could not be read';
		if (exposing.includes(path))
			cause = 'more users could read its files; set its former owner and mode by hand';
		terminal.err(`hfs_config: skipping ${displayPath(path)}: ${cause}\n`);
	}
};

/** Prints how to undo a commit. */
const printCommit = (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	{note}: TransactionOutcome,
): void => {
	if (note === undefined) return;
	const isUndoable = findUnretained(proposal, report.history).length === 0;
	printText(
		context,
		`Committed ${formatCount(note.changes, 'change')}${isUndoable ? `. To undo this, run: hfs_config undo ${note.id}` : ', which cannot be undone.'}\n`,
	);
};

/**
 * Commits a proposal, waits for the hooks, and rolls back unless they succeed.
 *
 * If a rollback is possible, SIGINT and SIGTERM end only a wait for hooks. An interrupted commit would have an unknown
 * outcome, and timeout(1) and CI runners send several signals, so no signal stops a commit or the rollback.
 * @param onCommitted Prints the outcome of the commit, before the wait.
 * @throws HekafsError as `commitProposal` and `prepareRollback`.
 */
export const deploy = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	verb: string,
	flags: DeployFlags,
	onCommitted = (outcome: TransactionOutcome): void => printCommit(context, report, proposal, outcome),
): Promise<Deployment> => {
	const path = proposal.top;
	if (proposal.changes.length === 0) return checkPresentContent(context, report, path, flags);
	const {message, timeout: timeoutMs = DEFAULT_TIMEOUT_MS} = flags;
	const waits = await decideWait(context, flags);
	using saved = waits && mayRollBack(flags) ? new UnpackDirectory() : undefined;
	const planRollback = saved && (await prepareRollback(report.mountpoint, proposal, saved, context.signal));
	// A closed pipe or a lost SSH connection must not cancel the rollback.
	using _hangups = ignoreEvent(process, 'SIGHUP');
	using _output = ignoreEvent(process.stdout, 'error');
	using _errors = ignoreEvent(process.stderr, 'error');
	let interruption = new AbortController();
	const interrupt = (name: string): void => interruption.abort(new Error(`interrupted by ${name}`));
	using _interrupts = planRollback && ignoreEvent(process, 'SIGINT', interrupt);
	using _terminations = planRollback && ignoreEvent(process, 'SIGTERM', interrupt);
	const interruptible = (): CommandContext => ({
		...context,
		signal: AbortSignal.any([context.signal, interruption.signal]),
	});

	const committed = await commitProposal(context, proposal, verb, message);
	onCommitted(committed);
	if (committed.note === undefined) return NO_DEPLOYMENT;
	const {id} = committed.note;
	if (!waits) return {...NO_DEPLOYMENT, id};
	const own = await waitForCommit(interruptible(), report, {id, path}, flags);
	// `apply` also stands for the files that it has not changed. A rollback cannot help a hook that has failed on those.
	const rest: HookOutcome =
		proposal.conflicts === 'tree' && !hasFailed(own)
			? await waitForHooks(interruptible(), report, {path, timeoutMs}, isFailure)
			: {hooks: []};
	const deployment = {id, ...own, ...rest, hooks: [...own.hooks, ...rest.hooks], rollback: null};
	if (planRollback === undefined || (!hasFailed(own) && rest.problem === undefined)) return deployment;
	printText(context, 'Rolling back.\n');
	try {
		const undo = await planRollback(committed.conflicts);
		// The previous state was in use, so a validator must not prevent the return to it. A mixture never was.
		if (undo.left!.length > 0) await requireAccepted(createPlanHost(context, report), undo);
		const reverted: TransactionOutcome =
			undo.changes.length === 0
				? {conflicts: []}
				: await commitProposal(context, undo, 'undo', `rollback of ${id}`);
		printCommit(context, report, undo, reverted);
		const {note, conflicts} = reverted;
		const left = [...undo.left!, ...conflicts];
		printLeft(context, {...undo, left});
		interruption = new AbortController();
		const outcome =
			note &&
			(await waitForHooks(interruptible(), report, {id: note.id, path, timeoutMs}, selectReports(flags)));
		return {
			...deployment,
			rollback: {...NO_DEPLOYMENT, id: note?.id ?? null, ...outcome, left: left.map(displayPath)},
		};
	} catch (error) {
		return {...deployment, problem: `cannot roll back: ${describeCauses(error)}`};
	}
};

/** Says what has become of the change of a failed deployment. */
const describeOutcome = ({id, rollback}: Deployment): string => {
	if (id === null) return 'nothing was changed';
	if (rollback === null) return 'the change stays in place';
	const hooks = hasFailed(rollback) ? ', but its hooks have not all succeeded either' : '';
	if (rollback.left?.length === 0) return `the change was rolled back${hooks}`;
	const extent = rollback.id === null ? 'stays in place' : `was rolled back in part${hooks}`;
	return `the change ${extent}. To revert the skipped paths too, run: hfs_config undo ${id} --force`;
};

/** Prints the failure of a hook, if any, and returns the exit code. @param isComplete Whether no path was skipped. */
export const concludeDeployment = (
	context: CommandContext,
	deployment: Deployment,
	isComplete: boolean,
): ExitCode => {
	if (!hasFailed(deployment)) return isComplete ? EXIT.ok : EXIT.degraded;
	const {problem = 'not all hooks have succeeded'} = deployment;
	context.terminal.err(`hfs_config: ${problem}; ${describeOutcome(deployment)}\n`);
	return EXIT.failure;
};

/** Prints the JSON result, or the failure of a hook. Returns the exit code. */
export const reportDeployment = (
	context: CommandContext,
	{changes, ...omitted}: Pick<Proposal, 'changes' | 'left' | 'lost'>,
	deployment: Deployment,
	more: object = {},
): ExitCode => {
	const left = omitted.left?.concat(omitted.lost ?? []);
	if (context.json())
		context.terminal.out(
			toJsonText({changes: changes.map(actionToJson), left: left?.map(displayPath), ...more, ...deployment}),
		);
	return concludeDeployment(context, deployment, left === undefined || left.length === 0);
};
