/** `hfs_config restore PATH --at TIME` and `restore PATH@VERSION`: brings back a state from the history. */
import {isUtf8} from 'node:buffer';
import {readFileSync} from 'node:fs';
import path from 'node:path';
import {applyRestore} from '../../store/backup/apply-restore.ts';
import {fullPath} from '../../store/backup/scan.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {VALIDATE_MAX_BYTES} from '../../cluster/api/control.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type ControlRequest} from '../../cluster/api/control-endpoints.ts';
import {displayPath} from '../../store/journal/log.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {type CommandContext} from '../context.ts';
import {formatCount} from '../format.ts';
import {fetchPastFiles, formatInexact, type Inexactness, type PastFiles} from './past-files.ts';
import {describeUndoRisk, limitLosses} from './past-losses.ts';
import {actionToJson, formatAction, type PastPlan, planPastRestore} from './past-plan.ts';
import {createProgressDisplay, limitProgress} from '../terminal.ts';
import {runValidators} from '../plugins/validate.ts';

export interface PastRestoreOptions {
	readonly report: StatusReport;
	readonly dryRun: boolean;
	/** Whether to go on although the result is not exact. */
	readonly inexact: boolean;
	/** Asks for confirmation; rejects if the user declines. */
	readonly confirm: () => Promise<void>;
}

/** Runs the validators on the files that the plan writes. */
const listRejected = async (
	context: CommandContext,
	{directory}: PastFiles,
	{changes, past}: PastPlan,
): Promise<readonly Inexactness[]> => {
	const rejected: Inexactness[] = [];
	for (const {what, kind, path: file} of changes) {
		const name = pathToBytes(file);
		if (what === 'remove' || kind !== 'file' || !isUtf8(name) || past.get(file)!.size > VALIDATE_MAX_BYTES)
			continue;
		const {validators} = await runValidators(
			context,
			name.toString(),
			readFileSync(fullPath(directory, file)),
		);
		const refusing = validators.find(({result}) => result !== 'accepted');
		if (refusing !== undefined)
			rejected.push({path: displayPath(file), why: `the validator ${refusing.name} rejects that version`});
	}
	return rejected;
};

/** @returns The paths that were skipped. */
const apply = async (
	{terminal, signal}: CommandContext,
	root: string,
	{directory}: PastFiles,
	{changes, past, current}: PastPlan,
): Promise<readonly BytePath[]> => {
	// The directories that change get the present time, as after any other change.
	const mtime = {sec: BigInt(Math.floor(Date.now() / 1000)), nsec: (Date.now() % 1000) * 1e6};
	const archive = new Map(
		[...past].map(([each, entry]) => [each, entry.kind === 'directory' ? {...entry, mtime} : entry]),
	);
	const display = createProgressDisplay(terminal);
	try {
		const progress = limitProgress(display);
		const warn = (text: string): void => terminal.err(`hfs_config: ${text}\n`);
		return await applyRestore(changes, {
			from: directory,
			root,
			archive,
			tree: current,
			signal,
			progress,
			warn,
		});
	} finally {
		display.clear();
	}
};

/**
 * Prints the changes and whatever is not exact, asks for confirmation, and applies the changes.
 * @returns EXIT.degraded if the result is not exact, or would not be. Nothing is changed then without `inexact`.
 * @throws HekafsError as `fetchPastFiles`, `planPastRestore` and `applyRestore`.
 */
export const restorePast = async (
	context: CommandContext,
	request: ControlRequest<'/v1/past-tree'>,
	{report, dryRun, inexact: allowsInexact, confirm}: PastRestoreOptions,
): Promise<ExitCode> => {
	const out = (text: string): void => (context.json() ? undefined : context.terminal.out(text));
	using files = await fetchPastFiles(context, request);
	const plan = limitLosses(await planPastRestore(files, report, context.signal), files);
	const {changes} = plan;
	const hasValidators = (report.plugins?.validators.length ?? 0) > 0;
	const inexact = [...plan.inexact, ...(hasValidators ? await listRejected(context, files, plan) : [])];
	const target = path.join(report.mountpoint, pathToBytes(files.path).toString());
	const at = new Date(files.timeMs).toISOString();
	const finish = (undoAt: string | null, left: readonly BytePath[] = []): ExitCode => {
		const result = {at, changes: changes.map(actionToJson), inexact, undoAt, left: left.map(displayPath)};
		if (context.json()) context.terminal.out(toJsonText(result));
		return inexact.length + left.length === 0 ? EXIT.ok : EXIT.degraded;
	};
	out(changes.map(formatAction).join('') + formatInexact(inexact));
	if (inexact.length > 0 && !allowsInexact) {
		out(
			`${target} cannot be restored exactly. Nothing was changed. Choose another time, or go on with --inexact.\n`,
		);
		return finish(null);
	}
	const risk = describeUndoRisk(plan, report.history?.limitBytes ?? Infinity);
	if (risk !== undefined) context.terminal.err(`hfs_config: warning: ${risk}\n`);
	if (changes.length === 0) out(`Nothing to change in ${target} to restore it to ${at}.\n`);
	else if (dryRun) out(`${formatCount(changes.length, 'change')} would restore ${target} to ${at}.\n`);
	if (changes.length === 0 || dryRun) return finish(null);
	await confirm();
	// The clock was read before its reply arrived, so this time precedes the first change.
	const undoAt = new Date(files.now()).toISOString();
	const undo = `hfs_config restore ${quoteWord(target)} --at ${undoAt}`;
	const left = await apply(context, report.mountpoint, files, plan).catch((error: unknown) => {
		const remedy = `Check hfs_config status. To finish the restore, run it with --at ${at}. To undo it, run: ${undo}`;
		if (error instanceof HekafsError)
			throw new HekafsError(error.code, error.message, {cause: error.cause, remedy});
		context.terminal.err(`hfs_config: ${remedy}\n`);
		throw error;
	});
	for (const each of left)
		out(
			`Skipped ${displayPath(each)}: it changed during the restore, or a validator rejected it (see .hekafs/rejected).\n`,
		);
	out(
		`Restored ${target} to ${at}${inexact.length + left.length === 0 ? '' : ', but not exactly'}.\nTo undo this, run: ${undo}\n`,
	);
	return finish(undoAt, left);
};
