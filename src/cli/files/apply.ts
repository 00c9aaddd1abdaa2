/** `hfs_config apply` and `undo`: change many files as one, after showing the differences. */
import {createHash} from 'node:crypto';
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import {type Command} from 'commander';
import * as z from 'zod';
import {readExclusions} from '../../deploy/plan/exclusions.ts';
import {isPublicIn} from '../../deploy/plan/exposure.ts';
import {digestFile, planFiles} from '../../deploy/plan/file-plan.ts';
import {listGuards} from '../../deploy/plan/import-guard.ts';
import {getSourceLimits, listIrreversible} from '../../deploy/plan/limits.ts';
import {requireSameIds} from '../../deploy/plan/owners.ts';
import {type Proposal, listRequestedChanges} from '../../deploy/plan/proposal.ts';
import {type StatusReport} from '../../membership/report.ts';
import {limitForHolder, receiveFile, receiveTree} from '../../grants/deployer/source.ts';
import {type ScannedFile} from '../../store/tree/scan.ts';
import {type SourceLimits} from '../../store/backup/size-limits.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {formatStamp} from '../../store/transaction/manifest.ts';
import {type ExitCode, HekafsError, EXIT} from '../../system/errors.ts';
import {parseMode} from '../access-options.ts';
import {isWithin, toBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {type RegisterCommand, type CommandContext, confirmByTyping} from '../context.ts';
import {formatCount} from '../../system/util/format.ts';
import {planApply, type CopyFlags} from '../../deploy/plan/apply-plan.ts';
import {requireNoAcls, wrongTypeError, scanTarget, scanSource} from '../../deploy/plan/apply-scan.ts';
import {extractSource, isSourceDirectory, readSourceFile} from './apply-source.ts';
import {formatGrantAuthor} from './author.ts';
import {requireWritable, conflictError} from './commit.ts';
import {
	reportDeployment,
	addDeployOptions,
	printLeft,
	printText,
	deploy,
	NO_DEPLOYMENT,
	type Deployment,
	type DeployFlags,
	printWarnings,
	formatCommandLine,
	describeTarget,
	requireGranted,
} from './deploy.ts';
import {addPlanOptions, type PlanFlags, printProposal} from './diff.ts';
import {resolvePathArgument, openTreeFile} from './history.ts';
import {createPlanHost} from './plan-host.ts';
import {mayReadPrivate} from './private-content.ts';
import {proveTree} from './snapshot.ts';
import {planUndo} from '../../deploy/plan/undo-plan.ts';
import {requireAccepted} from '../../deploy/plan/validate-proposal.ts';

interface ReviewFlags extends DeployFlags, PlanFlags {
	readonly dryRun?: boolean;
	readonly yes?: boolean;
}

interface ApplyFlags extends ReviewFlags, CopyFlags {
	readonly file?: boolean;
	readonly exitCode?: boolean;
	readonly ifMatch?: string;
	readonly exclude?: readonly string[];
}

const getAccess = ({dryRun}: ReviewFlags): 'deploy' | 'review' => (dryRun === true ? 'review' : 'deploy');

/** Shows and validates the changes, asks for confirmation, and deploys them. */
const review = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	verb: string,
	flags: ReviewFlags,
): Promise<Deployment> => {
	const [count, target] = [
		listRequestedChanges(proposal).length,
		join(report.mountpoint, displayPath(proposal.top)),
	];
	await requireGranted(context, report, proposal, getAccess(flags));
	printProposal(context, proposal, report.mountpoint, flags);
	printLeft(context, proposal);
	const host = createPlanHost(context, report);
	printWarnings(context, proposal.warnings);
	printWarnings(context, await requireSameIds(host, proposal.accounts));
	printWarnings(context, listIrreversible(proposal, report.history));
	await requireAccepted(host, proposal);
	if (count === 0) printText(context, `Nothing to change in ${target}.\n`);
	else if (flags.dryRun === true)
		printText(context, `${formatCount(count, 'change')} would be made in ${target}.\n`);
	if (flags.dryRun === true) return NO_DEPLOYMENT;
	if (count > 0 && flags.yes !== true) await confirmByTyping(context, verb, formatCommandLine(context));
	return deploy(context, report, proposal, verb, flags);
};

/** The arguments of `apply`. */
interface ApplyRequest {
	readonly source: string;
	readonly report: StatusReport;
	readonly top: BytePath;
	readonly flags: ApplyFlags;
	readonly limits: SourceLimits;
	/** Receives the changed files. */
	readonly copies: UnpackDirectory;
}

/** A proposal, and the digest of PATH on which it is based. */
type ApplyPlan = Proposal & {readonly digest: string};

const takesAccess = ({perms, owner}: CopyFlags): boolean => perms === true || owner === true;

/** `history` abbreviates a version to this many digits. */
const DIGEST_MIN_DIGITS = 12;

/** Returns a digest of the attributes of some entries, which reveals nothing about their contents. */
const digestStamps = (top: BytePath, entries: ReadonlyArray<readonly [BytePath, ScannedFile]>): string =>
	createHash('sha256')
		.update([top, ...entries.flatMap(([path, entry]) => [path, formatStamp(entry)])].join('\0'))
		.digest('hex')
		.slice(0, 32);

/** @throws HekafsError HEKAFS_CONFLICT unless `--if-match` is absent, one of the digests, or its abbreviation. */
const requireDigest = async (
	context: CommandContext,
	{top, flags: {ifMatch}}: ApplyRequest,
	digests: readonly string[],
): Promise<void> => {
	const isMatch = (digest: string): boolean =>
		ifMatch === undefined ||
		ifMatch === digest ||
		(ifMatch.length >= DIGEST_MIN_DIGITS && digest.startsWith(ifMatch));
	if (!digests.some(isMatch)) throw await conflictError(context, [top], `it had the digest ${ifMatch!}`);
};

/** Returns a copy of SOURCE, unless it is a directory of this machine. */
const copySource = async (
	{holder, signal}: CommandContext,
	{source, report: {mountpoint: root}, top, flags, limits}: ApplyRequest,
	isDirectory: boolean,
) => {
	const request = {root, top, exclude: flags.exclude ?? [], takesAccess: takesAccess(flags), limits};
	if (holder !== undefined) return receiveTree(holder.ask({kind: 'tree', ...request}, signal), limits);
	return isDirectory ? undefined : extractSource(source, signal, request.takesAccess, limits);
};

const planDirectory = async (
	context: CommandContext,
	request: ApplyRequest,
	isDirectory: boolean,
): Promise<ApplyPlan> => {
	const [{signal}, {source, report, top, flags, limits, copies}] = [context, request];
	const root = report.mountpoint;
	if (flags.mode !== undefined)
		throw new HekafsError('HEKAFS_USAGE', '--mode applies only to a single file', {
			remedy: 'Add --file, or declare the modes of a directory in its .hekafs-access.',
		});
	const exclusions = await readExclusions(flags.exclude ?? [], root, top);
	using extracted = await copySource(context, request, isDirectory);
	const tree = await proveTree(context, root);
	const name = isDirectory ? source : undefined;
	const local = await scanSource(extracted?.tree ?? source, {root, top, exclusions, name}, signal, limits);
	if (takesAccess(flags) && extracted === undefined) requireNoAcls(local);
	if (flags.delete === true && local.entries.size === 1)
		throw new HekafsError('HEKAFS_REFUSED', 'the source is empty, so --delete would remove everything', {
			remedy: 'Nothing was changed. Check the source, or use rm -r.',
		});
	const current = await scanTarget(tree, top, signal, exclusions.matches);
	if ((current.get(top)?.kind ?? 'directory') !== 'directory') throw wrongTypeError(top, 'directory');
	const digest = digestStamps(
		top,
		[...current].filter(
			([path, {kind}]) => isWithin(path, top) && !exclusions.matches(path, kind === 'directory'),
		),
	);
	await requireDigest(context, request, [digest]);
	const guards = extracted === undefined ? listGuards(source, takesAccess(flags)) : [];
	const target = {...describeTarget(context, report), current, tree};
	return {
		...(await planApply({...local, name, listed: extracted?.listed, guards}, target, flags, copies, signal)),
		digest,
	};
};

const planSingleFile = async (context: CommandContext, request: ApplyRequest): Promise<ApplyPlan> => {
	const [{signal, holder}, {source, report, top: path, flags, limits, copies}] = [context, request];
	const root = report.mountpoint;
	if (flags.delete === true || flags.exclude !== undefined)
		throw new HekafsError('HEKAFS_USAGE', '--delete and --exclude apply only if PATH is a directory');
	using spool = new UnpackDirectory();
	const options = {isExplicit: flags.file === true, takesAccess: takesAccess(flags), maxBytes: limits.bytes};
	const {file, access} = await (holder === undefined
		? readSourceFile(source, spool, options, signal)
		: receiveFile(holder.ask({kind: 'file', ...options}, signal), spool, limits.bytes));
	const current = await scanTarget(root, path, signal);
	if ((current.get(path)?.kind ?? 'file') !== 'file') throw wrongTypeError(path, 'regular file');
	const hash = digestFile(root, path, current);
	// The hash of a password would allow guessing it offline.
	const isPrivate = current.has(path) && !isPublicIn([current], path);
	const digest = isPrivate ? digestStamps(path, [[path, current.get(path)!]]) : hash;
	// An abbreviation of that hash could be extended digit by digit.
	const acceptsHash = mayReadPrivate(context, path) || flags.ifMatch === hash;
	await requireDigest(context, request, acceptsHash ? [digest, hash] : [digest]);
	const target = {...describeTarget(context, report), current};
	// A pipe has no owner or mode.
	const used = access === undefined ? {...flags, perms: false, owner: false, executability: false} : flags;
	const guards = holder === undefined && access !== undefined ? listGuards(source, takesAccess(flags)) : [];
	return {
		...(await planFiles(
			[{...access, path, content: readFileSync(file), guards}],
			target,
			used,
			copies,
			signal,
		)),
		digest,
	};
};

const apply = async (
	context: CommandContext,
	source: string,
	given: string,
	flags: ApplyFlags,
): Promise<ExitCode> => {
	if (flags.exitCode === true && flags.dryRun !== true)
		throw new HekafsError('HEKAFS_USAGE', '--exit-code needs --dry-run');
	const report = await requireWritable(context, 'apply', flags.dryRun);
	const [{holder, signal}, root] = [context, report.mountpoint];
	const path = await resolvePathArgument(context, given, getAccess(flags));
	const top = toBytePath(Buffer.from(toRootRelativePath(path, root)));
	const isDirectory = holder
		? await holder.ask({kind: 'is-directory'}, signal)(z.boolean())
		: isSourceDirectory(source);
	const isPathFile = (): boolean => {
		using file = openTreeFile(context, root, path);
		return file.stats?.isFile() === true;
	};
	const isFile = flags.file ?? (!isDirectory && isPathFile());
	const limits = holder ? limitForHolder(getSourceLimits(report)) : getSourceLimits(report);
	using copies = new UnpackDirectory();
	const request = {source, report, top, flags, limits, copies};
	const {digest, ...proposal} = await (isFile
		? planSingleFile(context, request)
		: planDirectory(context, request, isDirectory));
	const deployment = await review(context, report, proposal, 'apply', flags);
	if (flags.dryRun === true) printText(context, `Digest for --if-match: ${digest}\n`);
	const code = reportDeployment(context, proposal, deployment, {digest});
	return flags.exitCode === true && proposal.changes.length > 0 ? EXIT.degraded : code;
};

const addReviewOptions = (command: Command): Command =>
	addDeployOptions(
		addPlanOptions(command)
			.option('--dry-run', 'show and validate the changes without making them')
			.option('--yes', 'skip the confirmation'),
	);

const parseMaxDelete = (text: string): number => {
	if (/^\d{1,9}$/.test(text)) return Number(text);
	throw new HekafsError('HEKAFS_USAGE', `invalid --max-delete '${text}': expected a number`);
};

/** Registers `hfs_config apply`. */
export const registerApply: RegisterCommand = (program, context) => {
	addReviewOptions(program.command('apply'))
		.description('Make a directory match a local directory or a tar archive, as one change')
		.argument(
			'<source>',
			'a directory, a tar archive (also with gzip, zstd, xz or bzip2), a single file, or - for standard input',
		)
		.argument('<path>', 'the directory or file in the config filesystem; created if it is missing')
		.option('--file', 'SOURCE is the content of the file PATH; the default if PATH is a file')
		.option('--mode <octal>', 'the mode of that file, such as 0600', parseMode)
		.option('--delete', 'also remove what is not in SOURCE')
		.option(
			'--max-delete <count>',
			'change nothing if more files and directories would be removed',
			parseMaxDelete,
		)
		.option('--no-preserve-root', 'allow --delete if PATH is the root of the filesystem')
		.option(
			'--exclude <pattern>',
			'leave paths alone that match this gitignore(5) pattern; may be repeated',
			(pattern, earlier?: readonly string[]) => [...(earlier ?? []), pattern],
		)
		.option('--perms', 'take the modes from SOURCE, also for existing files')
		.option('--widen', 'let --perms, --mode and .hekafs-access give more users access to existing content')
		.option('--no-executability', 'keep the executable bits of existing files')
		.option('--owner', 'take the owners and groups from SOURCE')
		.option(
			'--if-match <digest>',
			'fail unless PATH still has this digest from --dry-run; for a file, its SHA-256 or "absent"',
		)
		.option('--exit-code', 'with --dry-run: exit with 3 if there are changes')
		.addHelpText(
			'after',
			`
All nodes see all changes or none. Nothing is changed if a validator rejects the
result, or PATH changes after the comparison; the exit code is then 6. It is 1
unless the hooks succeed on all nodes, even if there is nothing to change. A
failed hook, a timeout, SIGINT or SIGTERM rolls the change back.

Existing files keep their owner, mode and extended attributes, except that the
executable bit follows SOURCE. New files belong to root, and have their mode in
SOURCE without write access for group and others. A private file that moves stays
private. A file that gains a private key becomes private, and any other new
credential needs a declared mode. --perms and --owner refuse a SOURCE with ACLs.
.git is skipped, and symbolic links are not followed.

A file .hekafs-access in SOURCE, in PATH or above it declares owners and modes,
and overrides all of the above. Its lines are PATTERN MODE [USER [GROUP]], such
as: *.key 0600

Examples: preview a checkout; deploy it unattended; store a password
  hfs_config apply ./proxy /etc/hekafs/proxy --delete --dry-run
  hfs_config apply ./proxy /etc/hekafs/proxy --delete --yes
  hfs_config apply --file --mode 0600 - /etc/hekafs/db/password`,
		)
		.action(
			context.wrapAction(async (source: string, path: string, flags: ApplyFlags) =>
				apply(context, source, path, flags),
			),
		);
};

/** Registers `hfs_config undo`. */
export const registerUndo: RegisterCommand = (program, context) => {
	addReviewOptions(program.command('undo'))
		.description('Revert the files of one apply, edit or restore, except those that have changed since')
		.argument('<id>', 'as printed by apply, edit and log')
		.option('--force', 'also revert the files that have changed since')
		.addHelpText(
			'after',
			`
Paths that conflict with later changes are named and skipped. The exit code is
then 3, or 6 if nothing else can be reverted. --force discards those changes,
including new files in a directory that is removed, unless apply excluded them.
Like any change, an undo is rolled back unless the hooks succeed.

Example: revert a deployment
  hfs_config undo 5b1c07e2d94a`,
		)
		.action(
			context.wrapAction(async (id: string, flags: ReviewFlags & {readonly force?: boolean}) => {
				const report = await requireWritable(context, 'undo', flags.dryRun);
				using planned = await planUndo(createPlanHost(context, report), id, flags.force === true);
				const grant = context.holder?.grant;
				const isOwnReversal = grant !== undefined && planned.author.startsWith(formatGrantAuthor(grant));
				const proposal = {...planned, isOwnReversal};
				return reportDeployment(
					context,
					proposal,
					await review(context, report, proposal, 'undo', {message: `reverts ${id}`, ...flags}),
				);
			}),
		);
};
