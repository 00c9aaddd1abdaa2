/** `hfs_config restore PATH --at TIME` and `restore PATH@VERSION`: brings back a state from the history. */
import path from 'node:path';
import {listWiderModes, requireNoExposure} from '../../deploy/plan/exposure.ts';
import {type Proposal} from '../../deploy/plan/proposal.ts';
import {type TransactionNote} from '../../store/journal/format.ts';
import {type ExitCode} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type ControlRequest} from '../../cluster/api/control-endpoints.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {type CommandContext} from '../context.ts';
import {formatCount} from '../../system/util/format.ts';
import {
	printText,
	checkPresentContent,
	concludeDeployment,
	deploy,
	type DeployFlags,
	type Deployment,
	NO_DEPLOYMENT,
	printWarnings,
} from './deploy.ts';
import {formatInexact} from '../../deploy/plan/past-files.ts';
import {describeUndoRisk, limitLosses} from '../../deploy/plan/past-losses.ts';
import {actionToJson, formatAction, planPastRestore} from '../../deploy/plan/past-plan.ts';
import {omitRejected} from '../../deploy/plan/validate-proposal.ts';
import {createPlanHost} from './plan-host.ts';

export interface PastRestoreOptions extends DeployFlags {
	readonly report: StatusReport;
	readonly dryRun: boolean;
	/** Whether group and others may get more access. */
	readonly widen?: boolean;
	/** Whether to go on although the result is not exact. */
	readonly inexact: boolean;
	/** Asks for confirmation; rejects if the user declines. */
	readonly confirm: () => Promise<void>;
}

/** A restore's deployment, and the paths that it has left to another writer. */
export interface RestoreOutcome {
	readonly deployment: Deployment;
	readonly left: readonly BytePath[];
}

/**
 * Commits a restore, names the paths that it skips, and waits for the hooks. Throws as `deploy`.
 * @param onCommitted Called before the wait, unless all paths were skipped.
 */
export const commitRestore = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	flags: DeployFlags,
	onCommitted: (note: TransactionNote, left: readonly BytePath[]) => void,
): Promise<RestoreOutcome> => {
	let left: readonly BytePath[] = [];
	const deployment = await deploy(context, report, proposal, 'restore', flags, ({note, conflicts}) => {
		left = conflicts;
		for (const path of left)
			printText(context, `Skipped ${displayPath(path)}: it changed during the restore.\n`);
		if (note !== undefined) onCommitted(note, left);
	});
	return {deployment, left};
};

/**
 * Prints the changes and whatever is not exact, asks for confirmation, and applies the changes.
 * @returns EXIT.degraded if the result is not exact, or would not be. Nothing is changed then without `inexact`.
 * @throws HekafsError as `planPastRestore`, `requireNoExposure` and `deploy`.
 */
export const restorePast = async (
	context: CommandContext,
	request: ControlRequest<'/v1/past-tree'>,
	{report, dryRun, inexact: allowsInexact, widen = false, confirm, ...flags}: PastRestoreOptions,
): Promise<ExitCode> => {
	const out = (text: string): void => printText(context, text);
	const host = createPlanHost(context, report);
	using original = await planPastRestore(host, request);
	const {files} = original;
	const plan = limitLosses(original, files);
	const {proposal, rejected} = await omitRejected(host, {
		top: files.path,
		changes: plan.changes,
		source: files.directory,
		proposed: plan.past,
		current: original.scan,
		// A service may have loaded a later version, even of a file that is missing now.
		times: 'none',
		conflicts: 'skip',
	});
	const {changes} = proposal;
	const inexact = [...plan.inexact, ...rejected];
	const target = path.join(report.mountpoint, pathToBytes(files.path).toString());
	const [shown, at] = [escapePath(Buffer.from(target)), new Date(files.timeMs).toISOString()];
	let undoAt: string | null = null;
	const finish = ({deployment, left}: RestoreOutcome = {deployment: NO_DEPLOYMENT, left: []}): ExitCode => {
		const result = {at, changes: changes.map(actionToJson), inexact, undoAt, left: left.map(displayPath)};
		if (context.json()) context.terminal.out(toJsonText({...result, ...deployment}));
		return concludeDeployment(context, deployment, inexact.length + left.length === 0);
	};
	out(changes.map(formatAction).join('') + formatInexact(inexact));
	if (inexact.length > 0 && !allowsInexact) {
		out(
			`${shown} cannot be restored exactly. Nothing was changed. Choose another time, or go on with --inexact.\n`,
		);
		return finish();
	}
	// The history has no attributes for a directory that is inexact.
	const doubtful = new Set(files.inexact.map(each => each.path));
	if (!widen)
		requireNoExposure(proposal, new Map([...original.pastScan].filter(([each]) => !doubtful.has(each))));
	const risk = describeUndoRisk(plan, report.history?.limitBytes ?? Infinity);
	if (risk !== undefined) printWarnings(context, [risk]);
	if (changes.length === 0) out(`Nothing to change in ${shown} to restore it to ${at}.\n`);
	else if (dryRun) out(`${formatCount(changes.length, 'change')} would restore ${shown} to ${at}.\n`);
	if (dryRun) return finish();
	if (changes.length === 0)
		return finish({deployment: await checkPresentContent(context, report, files.path, flags), left: []});
	await confirm();
	const narrows =
		listWiderModes({changes, proposed: proposal.current, current: proposal.proposed}).length > 0;
	return finish(
		await commitRestore(context, report, proposal, {message: `to ${at}`, ...flags}, (note, left) => {
			undoAt = new Date(note.beforeMs).toISOString();
			const undo = `hfs_config restore ${quoteWord(target)} --at ${undoAt}${narrows ? ' --widen' : ''}`;
			out(
				`Restored ${shown} to ${at}${inexact.length + left.length === 0 ? '' : ', but not exactly'}.\nTo undo this, run: ${undo}\n`,
			);
		}),
	);
};
