/** `hfs_config recover`: shows what has survived the loss of quorum, asks for confirmation, and rebuilds the filesystem. */
import {statSync} from 'node:fs';
import {Option} from 'commander';
import {type ArchiveSource, detectCompression, ENCRYPTED_EXTENSION} from '../../store/backup/archive.ts';
import {extractSafely} from '../../store/backup/restore.ts';
import {scanTree} from '../../store/tree/scan.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {
	type KeepPlan,
	type RecoveryPlan,
	type RecoverySource,
	requireCompleteSurvey,
} from '../../repair/quorum-loss/plan.ts';
import {type FilesystemUsage, type RecoverCommand} from '../../repair/quorum-loss/protocol.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {
	type CommandContext,
	type RegisterCommand,
	runOperation,
	confirmByTyping,
	fetchLines,
	printResult,
} from '../context.ts';
import {findNode} from '../find-node.ts';
import {formatCount, formatSize} from '../../system/util/format.ts';
import {fetchStatus} from '../inspect/status.ts';

interface RecoverFlags {
	readonly from?: string | undefined;
	readonly identity?: string;
	readonly use?: string;
	readonly keep?: true;
	readonly dryRun?: true;
	readonly yes?: true;
}

/** What an archive contains. */
interface ArchiveSummary {
	readonly file: string;
	readonly entries: number;
	readonly bytes: number;
	/** The latest mtime that is not in the future, in ms of Unix time. */
	readonly changedMs: number;
}

const formatMoment = (timeMs: number, nowMs: number): string =>
	`${new Date(timeMs).toISOString().replace(/\.\d+/, '')} (${formatAge(nowMs - timeMs)})`;

const nameSource = ({kind, name}: RecoverySource): string => `${kind} of ${name}`;

const describeDefects = ({lineageId, missed, omitted}: RecoverySource, best: RecoverySource): string =>
	[
		...(lineageId === best.lineageId ? [] : ['predates a recovery']),
		...(missed > 0 ? [`lacks ${formatCount(missed, 'change')}`] : []),
		...(omitted > 0 ? [`${omitted} damaged or special`] : []),
	].join(', ');

/** Formats the sources that were found, and the consequences of a recovery from the chosen one. */
export const formatRecoveryPlan = (
	plan: RecoveryPlan,
	archive: ArchiveSummary | undefined,
	nowMs: number,
): string => {
	const {sources, chosen, retired, history, survivors, lost, problems} = plan;
	const isChosen = ({node, kind}: RecoverySource): boolean => node === chosen?.node && kind === chosen.kind;
	const describe = (entries: number, bytes: number, changedMs = 0): readonly string[] => [
		formatMoment(changedMs, nowMs),
		String(entries),
		formatSize(bytes),
	];
	const rows = [
		['', 'SOURCE', 'LAST CHANGE', 'ENTRIES', 'SIZE'],
		...(archive === undefined
			? []
			: [['*', archive.file, ...describe(archive.entries, archive.bytes, archive.changedMs)]]),
		...sources.map(each => [
			isChosen(each) ? '*' : '',
			nameSource(each),
			...describe(each.entries, each.bytes, each.changedMs),
			describeDefects(each, sources[0]!),
		]),
	];
	const changedMs = archive?.changedMs ?? chosen?.changedMs ?? 0;
	const {omitted = 0, defects = []} = chosen ?? retired ?? {};
	const {missed = 0, absent = {count: 0, examples: []}} = chosen ?? {};
	const examples = `${absent.examples.join(', ')}${absent.count > absent.examples.length ? ', …' : ''}`;
	return [
		...renderRows(rows),
		...problems.map(problem => `Warning: ${problem}`),
		'',
		`This node becomes the only config server, with the files of ${chosen === null ? 'the archive' : `the ${nameSource(chosen)}`}.`,
		...(history === null ? [] : [`The history and the audit log come from the ${nameSource(history)}.`]),
		...(survivors.length === 0 ? [] : [`These nodes follow as clients: ${survivors.join(', ')}.`]),
		...(lost.length === 0
			? []
			: [`Unreachable, and no longer config servers if they return: ${lost.join(', ')}.`]),
		'You give up:',
		`- any changes after ${formatMoment(changedMs, nowMs)}`,
		...(missed === 0 ? [] : [`- ${formatCount(missed, 'change')} that other sources have`]),
		...(absent.count === 0
			? []
			: [
					`- ${formatCount(absent.count, 'name')} found only in other sources, perhaps removed on purpose: ${examples}`,
				]),
		...(lost.length === 0 ? [] : ['- later writes on unreachable nodes, if they are still running']),
		...(history === null && retired?.kind !== 'brick'
			? ['- the history and the audit log, because none of the sources is a brick']
			: []),
		...(omitted === 0 ? [] : [`- ${formatCount(omitted, 'damaged or special file')}`]),
		...defects.map(defect => `  ${defect}`),
		'No brick or mirror is deleted: each node moves those in use to `retired` in its state directory.',
		...(survivors.length === 0 && lost.length > 0
			? [
					'',
					'WARNING: No other node responds, so this node may only be disconnected. Rule out the network first.',
					'Servers that are still running would lose every newer change when this node reconnects.',
				]
			: []),
		'',
	].join('\n');
};

/**
 * Prints the plan, and asks for confirmation unless a flag says otherwise.
 * @param command The command line to suggest if there is no terminal.
 * @returns Whether to proceed.
 * @throws HekafsError HEKAFS_USAGE without a terminal; HEKAFS_REFUSED if the user declines.
 */
const confirmPlan = async (
	context: CommandContext,
	{dryRun, yes}: RecoverFlags,
	{text, data, command}: {readonly text: string; readonly data: object; readonly command: string},
): Promise<boolean> => {
	const {terminal, json} = context;
	if (dryRun) printResult(context, data, text);
	else (json() ? terminal.err : terminal.out)(text);
	if (!dryRun && !yes)
		await confirmByTyping(context, 'recover', command, 'Make sure that you accept this plan');
	return !dryRun;
};

const fetchPlan = async (context: CommandContext, command: Partial<RecoverCommand>): Promise<unknown> =>
	(await fetchLines(context, '/v1/recover', {...command, dryRun: true})).at(-1);

const formatUsage = ({entries, isInitial}: FilesystemUsage): string =>
	`${entries === null ? 'size unknown' : formatCount(entries, 'name')}${isInitial ? ', unused' : ''}`;

const keepFilesystem = async (context: CommandContext, flags: RecoverFlags): Promise<ExitCode> => {
	const plan = (await fetchPlan(context, {keep: true})) as KeepPlan;
	const nodes = plan.others.map(each => `${each.name} (${formatUsage(each)})`);
	const text = `This node keeps its filesystem (${formatUsage(plan.own)}).\nThese nodes give up theirs: ${nodes.join(', ')}.\nThe files are not merged. Each node moves its brick and mirror to \`retired\` in its state directory.\n`;
	if (await confirmPlan(context, flags, {text, data: plan, command: 'hfs_config recover --keep'}))
		await runOperation(context, '/v1/recover', {keep: true, dryRun: false});
	return EXIT.ok;
};

/** @throws HekafsError HEKAFS_USAGE if the name does not fit the flags. */
const toArchiveSource = ({from, identity}: RecoverFlags, signal: AbortSignal): ArchiveSource | undefined => {
	if ((from?.endsWith(ENCRYPTED_EXTENSION) ?? false) !== (identity !== undefined))
		throw new HekafsError(
			'HEKAFS_USAGE',
			`--identity is required for, and only for, an archive that ends in ${ENCRYPTED_EXTENSION}`,
			{
				remedy: 'For example: hfs_config recover --from FILE.tar.zst.age --identity KEY_FILE',
			},
		);
	if (from === undefined) return undefined;
	const compression = detectCompression(from);
	if (compression !== undefined) return {file: from, compression, identity, signal};
	throw new HekafsError('HEKAFS_USAGE', `'${from}' does not have an archive extension`, {
		remedy:
			'Use an archive that was created by `hfs_config backup FILE`, or the directory of an archived brick or mirror.',
	});
};

const summarizeArchive = async (
	{file, signal}: ArchiveSource,
	directory: string,
): Promise<ArchiveSummary> => {
	const files = await scanTree(directory, {signal});
	let [bytes, changedMs] = [0, 0];
	for (const {kind, size, mtime} of files.values()) {
		const mtimeMs = Number(mtime.sec) * 1000;
		if (kind === 'file') bytes += size;
		if (mtimeMs <= Date.now()) changedMs = Math.max(changedMs, mtimeMs);
	}
	return {file, entries: files.size, bytes, changedMs};
};

/** Resolves `NODE:brick` or `NODE:mirror`. @throws HekafsError HEKAFS_USAGE; as `findNode`. */
const resolveSource = async (context: CommandContext, text: string): Promise<RecoverCommand['use']> => {
	const [, name, kind] = /^(.+):(brick|mirror)$/.exec(text) ?? [];
	if (name === undefined)
		throw new HekafsError('HEKAFS_USAGE', `'${text}' is not NODE:brick or NODE:mirror`, {
			remedy: 'List the sources with: hfs_config recover --dry-run',
		});
	return {
		node: await findNode(name, (await fetchStatus(context)).report),
		kind: kind === 'brick' ? kind : 'mirror',
	};
};

const formatNextSteps = ({lost}: RecoveryPlan): string =>
	[
		'To restore redundancy, run `hfs_config serve` on two other nodes.',
		...lost.map(
			name =>
				`If ${name} will not return, run: hfs_config remove ${name} && gluster --mode=script peer detach ${name} force`,
		),
		'',
	].join('\n');

const recoverFilesystem = async (context: CommandContext, flags: RecoverFlags): Promise<ExitCode> => {
	const {from} = flags;
	const stats = from === undefined ? undefined : statSync(from, {throwIfNoEntry: false});
	if (from !== undefined && stats === undefined)
		throw new HekafsError('HEKAFS_REFUSED', `${from} does not exist`, {
			remedy: 'Name a backup file, or the directory of a brick or mirror on this node.',
		});
	const isDirectory = stats?.isDirectory() === true;
	const retired = isDirectory ? from : undefined;
	const source = toArchiveSource(isDirectory ? {...flags, from: undefined} : flags, context.signal);
	const use = flags.use === undefined ? undefined : await resolveSource(context, flags.use);
	using extracted = source && (await extractSafely(source));
	const directory = extracted?.tree;
	const backup = source && (await summarizeArchive(source, directory!));
	const plan = (await fetchPlan(context, {use, directory, retired})) as RecoveryPlan;
	const archive = plan.retired === null ? backup : {...plan.retired, file: retired!};
	if (!flags.dryRun) requireCompleteSurvey(plan, use);
	const options = (['from', 'identity', 'use'] as const).map(name =>
		flags[name] === undefined ? '' : ` --${name} ${quoteWord(flags[name])}`,
	);
	const shown = {
		text: formatRecoveryPlan(plan, archive, Date.now()),
		data: {...plan, archive: archive ?? null},
		command: `hfs_config recover${options.join('')}`,
	};
	if (!(await confirmPlan(context, flags, shown))) return EXIT.ok;
	// The confirmation applies to this source, even if another one appears meanwhile.
	const confirmed = plan.chosen === null ? undefined : {node: plan.chosen.node, kind: plan.chosen.kind};
	await runOperation(context, '/v1/recover', {use: confirmed, directory, retired, dryRun: false});
	if (!context.json()) context.terminal.out(formatNextSteps(plan));
	return EXIT.ok;
};

/** Registers `hfs_config recover`. */
export const registerRecover: RegisterCommand = (program, context) => {
	program
		.command('recover')
		.description(
			'Rebuild the filesystem on this node from the newest surviving data, after a permanent loss of quorum',
		)
		.option('--from <archive>', 'take the files from a backup, or an archived brick or mirror', parsePath)
		.option('--identity <file>', 'the private key for an encrypted backup', parsePath)
		.addOption(
			new Option('--use <source>', 'take the files from NODE:brick or NODE:mirror').conflicts('from'),
		)
		.addOption(
			new Option('--keep', "if the members use two filesystems, switch them all to this node's").conflicts([
				'from',
				'identity',
				'use',
			]),
		)
		.option('--dry-run', 'show the sources and the plan, and change nothing')
		.option('--yes', 'do not ask for confirmation')
		.addHelpText('after', '\nExample: continue after two of three servers were lost\n  hfs_config recover')
		.action(
			context.wrapAction(async (flags: RecoverFlags) =>
				(flags.keep ? keepFilesystem : recoverFilesystem)(context, flags),
			),
		);
};
