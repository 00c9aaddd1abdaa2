/** `hfs_config restore`: restores a past state from the history, or the whole tree from a backup archive. */
import path from 'node:path';
import {requireNoExposure} from '../../deploy/plan/exposure.ts';
import {type Proposal, requireNothingInTheWay} from '../../deploy/plan/proposal.ts';
import {type StatusReport} from '../../membership/report.ts';
import {scanTree} from '../../store/tree/scan.ts';
import {detectCompression, ENCRYPTED_EXTENSION} from '../../store/backup/archive.ts';
import {type RestoreAction, planRestore, type RestorePlan} from '../../store/backup/restore-plan.ts';
import {addDigests, mayBeSame, extractSafely} from '../../store/backup/restore.ts';
import {type ExitCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {runBackup, formatBytePath} from './backup.ts';
import {type RegisterCommand, type CommandContext, confirmByTyping} from '../context.ts';
import {requireWritable} from './commit.ts';
import {
	printText,
	printWarnings,
	addDeployOptions,
	checkPresentContent,
	concludeDeployment,
	type DeployFlags,
	NO_DEPLOYMENT,
	formatCommandLine,
} from './deploy.ts';
import {resolvePathArgument, resolveVersionSpec, namesVersion} from './history.ts';
import {getSourceLimits, listIrreversible} from '../../deploy/plan/limits.ts';
import {formatInexact, type Inexactness} from '../../deploy/plan/past-files.ts';
import {actionToJson, formatAction} from '../../deploy/plan/past-plan.ts';
import {AT_HELP, resolveAt} from './past-time.ts';
import {createPlanHost} from './plan-host.ts';
import {restorePast, commitRestore, type RestoreOutcome} from './restore-past.ts';
import {formatCount} from '../../system/util/format.ts';
import {omitRejected, requireAccepted} from '../../deploy/plan/validate-proposal.ts';

interface RestoreFlags extends DeployFlags {
	readonly widen?: boolean;
	readonly at?: string;
	readonly inexact?: boolean;
	readonly dryRun?: boolean;
	readonly yes?: boolean;
	readonly delete?: boolean;
	readonly keep?: string;
	readonly identity?: string;
}

const countChanges = (changes: readonly RestoreAction[]): Readonly<Record<RestoreAction['what'], number>> => {
	const count = (what: RestoreAction['what']): number =>
		changes.filter(change => change.what === what).length;
	return {make: count('make'), replace: count('replace'), adjust: count('adjust'), remove: count('remove')};
};

const formatCounts = (plan: RestorePlan): string => {
	const {make, replace: replaced, adjust, remove} = countChanges(plan.changes);
	const extra = plan.extra.length;
	return [
		`${make} to create, ${replaced} to replace, ${formatCount(adjust, 'directory', 'directories')} to adjust, ${remove} to remove, ${plan.same} unchanged`,
		...(extra === 0 ? [] : [`${extra} not in the archive (use --delete to remove)`]),
	].join('; ');
};

/** Long enough for the mirror to catch up with the change that is about to be undone. */
const SAFETY_BACKUP_WAIT_MS = 3000;

/** Returns the path for the safety backup of the current tree. */
const safetyBackupPath = (file: string, directory: string): string => {
	const time = new Date().toISOString().replaceAll(/[:.]/g, '-');
	const extension = /(\.tar(\.zst|\.gz)?|\.tgz)(\.age)?$/.exec(file)![0];
	return path.join(directory, `before-restore-${time}${extension}`);
};

const printChangesJson = (
	context: CommandContext,
	plan: RestorePlan,
	{kept, left, deployment}: ArchiveRestoreResult,
	inexact: readonly Inexactness[],
): void => {
	if (!context.json()) return;
	context.terminal.out(
		toJsonText({
			changes: plan.changes.map(actionToJson),
			same: plan.same,
			extra: plan.extra.map(formatBytePath),
			kept,
			inexact,
			left: left.map(formatBytePath),
			...deployment,
		}),
	);
};

interface ArchiveRestoreResult extends RestoreOutcome {
	/** Path of the safety backup; null if none was needed. */
	readonly kept: string | null;
}

/** Asks for confirmation, backs up the current tree, and applies the changes. */
const applyArchive = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	file: string,
	options: RestoreFlags,
): Promise<ArchiveRestoreResult> => {
	const {changes} = proposal;
	const out = (text: string): void => printText(context, text);
	if (options.dryRun === true) return {kept: null, left: [], deployment: NO_DEPLOYMENT};
	if (changes.length === 0)
		return {kept: null, left: [], deployment: await checkPresentContent(context, report, '', options)};
	if (options.yes !== true) await confirmByTyping(context, 'restore', formatCommandLine(context));
	let kept: string | null = null;
	if (changes.some(({what}) => what !== 'make')) {
		const saved = (kept = safetyBackupPath(file, options.keep ?? path.dirname(file)));
		await runBackup(context, {
			file: saved,
			// The directory of an encrypted archive must not receive the secrets in plain text.
			recipients: options.identity === undefined ? undefined : {identity: [options.identity]},
			waitMs: SAFETY_BACKUP_WAIT_MS,
			// The restore skips files that change concurrently.
			allowsInexact: true,
			// Damaged files must not prevent the restore that replaces them.
			verify: false,
			warn: text => context.terminal.err(`hfs_config: ${saved}: ${text}\n`),
		});
		out(`Saved the current tree to ${kept}\n`);
	}
	const flags = {message: `from ${path.basename(file)}`, ...options};
	return {
		kept,
		...(await commitRestore(context, report, proposal, flags, () => out(`Restored from ${file}\n`))),
	};
};

const restoreArchive = async (
	context: CommandContext,
	given: string,
	options: RestoreFlags,
): Promise<ExitCode> => {
	const file = parsePath(given);
	if (file.endsWith(ENCRYPTED_EXTENSION) !== (options.identity !== undefined))
		throw new HekafsError(
			'HEKAFS_USAGE',
			options.identity === undefined
				? `${file} is encrypted, but --identity is missing`
				: `--identity applies only to archives that end in ${ENCRYPTED_EXTENSION}`,
			{
				remedy: 'For example: hfs_config restore FILE.tar.zst.age --identity KEY_FILE',
			},
		);
	const {signal} = context;
	const report = await requireWritable(context, 'restore', options.dryRun);
	const host = createPlanHost(context, report);
	using extracted = await extractSafely({
		file,
		compression: detectCompression(file)!,
		identity: options.identity,
		limits: getSourceLimits(report, true),
		signal,
	});
	const [source, tree] = [extracted.tree, await host.proveTree()];
	const proposed = await addDigests(source, await scanTree(source, {signal}), () => true, signal);
	const current = await scanTree(tree, {signal});
	const digested = await addDigests(
		tree,
		current,
		each => mayBeSame(proposed.get(each), current.get(each)),
		signal,
	);
	const all = planRestore(proposed, digested, options.delete ?? false);
	requireNothingInTheWay(all, 'the archive');
	const whole: Proposal = {
		top: '',
		changes: all.changes,
		source,
		proposed,
		current,
		times: 'all',
		conflicts: 'skip',
	};
	if (options.inexact !== true)
		await requireAccepted(host, whole, 'To restore the other files, add --inexact.');
	const {proposal, rejected} =
		options.inexact === true ? await omitRejected(host, whole) : {proposal: whole, rejected: []};
	const plan = {...all, changes: proposal.changes};
	printText(
		context,
		`${plan.changes.map(formatAction).join('')}${formatInexact(rejected)}${formatCounts(plan)}\n`,
	);
	if (options.widen !== true) requireNoExposure(proposal, proposed);
	printWarnings(context, listIrreversible(proposal, undefined));
	const done = await applyArchive(context, report, proposal, file, options);
	printChangesJson(context, plan, done, rejected);
	return concludeDeployment(context, done.deployment, done.left.length + rejected.length === 0);
};

const restoreFromHistory = async (
	context: CommandContext,
	given: string,
	options: RestoreFlags,
): Promise<ExitCode> => {
	const {at, dryRun = false, inexact = false, yes = false} = options;
	if (at === undefined && !(await namesVersion(context, given)))
		throw new HekafsError('HEKAFS_USAGE', `--at is missing: to which time should ${given} be restored?`, {
			remedy: `Find the change with \`hfs_config log ${quoteWord(given)}\`. Then give its line, a time or an age, as in: hfs_config restore ${quoteWord(given)} --at '10 minutes ago'`,
		});
	const time = at === undefined ? undefined : await resolveAt(context, at);
	const report = await requireWritable(context, 'restore', dryRun);
	const what = await resolvePathArgument(context, given);
	const spec = time === undefined ? await resolveVersionSpec(context, what) : undefined;
	const request = {path: spec?.path ?? what, at: time ?? {version: spec!.version}};
	return restorePast(context, request, {
		...options,
		report,
		dryRun,
		inexact,
		confirm: async () =>
			yes || at === undefined ? undefined : confirmByTyping(context, 'restore', formatCommandLine(context)),
	});
};

/** Registers `hfs_config restore`. */
export const registerRestore: RegisterCommand = (program, context) => {
	addDeployOptions(program.command('restore'))
		.description('Restore a file, a directory or the whole tree from the history or from a backup')
		.argument(
			'<path|path@version|file>',
			'a path with --at, a version from `history`, or a backup archive (.tar.zst, .tar.gz or .tar)',
		)
		.option('--at <time>', `the state to restore: ${AT_HELP}`)
		.option('--inexact', 'go on although something cannot be restored exactly')
		.option('--widen', 'go on although group or others get more access')
		.option('--dry-run', 'show the changes without applying them')
		.option('--yes', 'skip the confirmation')
		.option('--delete', 'with an archive: also remove files that are not in it')
		.option(
			'--keep <dir>',
			'with an archive: where to save the current tree first (default: next to the archive)',
			parsePath,
		)
		.option('--identity <file>', 'with an encrypted archive (.age): the age or SSH private key', parsePath)
		.addHelpText(
			'after',
			`
--at puts PATH back exactly as it was: contents, names, owners, modes, links and
extended attributes. What was created since is removed. A line of \`log\` stands
for the moment just before that change. The restore prints how to undo it.

Whatever cannot be restored exactly is listed first, nothing is changed, and the
exit code is 3. With --inexact, the rest is restored; the exit code is still 3.
A file whose current content is not in the history is always left in place.

PATH@VERSION restores one version of a file. PATH@-1 is the previous one.

An archive is verified completely, and the current tree is saved to another
archive, before anything changes. Files get their owner, mode, extended
attributes and hard links.

Restored files get a new mtime, so that services notice the change. Only a
missing file from an archive gets its former one.

A restore is one change, and skips files that change meanwhile. Like \`apply\`, it
waits for the hooks, and is rolled back unless they succeed.

Examples: undo all recent changes; revert a file; preview and restore a backup
  hfs_config restore /etc/hekafs --at '10 minutes ago'
  hfs_config restore tenants/XYZZY/uid_range@3f2a91c0
  hfs_config restore /root/before.tar.zst --dry-run
  hfs_config restore /root/before.tar.zst --delete`,
		)
		.action(
			context.wrapAction(async (given: string, options: RestoreFlags) => {
				if (options.at === undefined && detectCompression(given) !== undefined)
					return restoreArchive(context, given, options);
				const flag = (['delete', 'keep', 'identity'] as const).find(name => options[name] !== undefined);
				if (flag !== undefined)
					throw new HekafsError('HEKAFS_USAGE', `--${flag} applies only to archives`, {
						remedy: 'Archives are FILE.tar.zst, FILE.tar.gz or FILE.tar. See: hfs_config restore --help',
					});
				return restoreFromHistory(context, given, options);
			}),
		);
};
