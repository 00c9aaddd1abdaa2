/** `hfs_config edit`: opens private copies of files in an editor, and commits them as one change. */
import {spawnSync} from 'node:child_process';
import {writeFileSync} from 'node:fs';
import {type Draft} from '../../grants/deployer/protocol.ts';
import {isGranted} from '../../grants/grant.ts';
import {type StatusReport} from '../../membership/report.ts';
import {planFiles} from '../../deploy/plan/file-plan.ts';
import {readPresentFile} from '../../deploy/plan/present-file.ts';
import {type Proposal} from '../../deploy/plan/proposal.ts';
import {type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {formatStamp} from '../../store/transaction/manifest.ts';
import {type ExitCode, describeCauses, getErrorCode, HekafsError} from '../../system/errors.ts';
import {parseMode} from '../access-options.ts';
import {findCommonAncestor, type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {type RegisterCommand, type CommandContext} from '../context.ts';
import {wrongTypeError, scanTarget} from '../../deploy/plan/apply-scan.ts';
import {conflictError, requireWritable} from './commit.ts';
import {
	type DeployFlags,
	addDeployOptions,
	reportDeployment,
	checkPresentContent,
	printText,
	deploy,
	printWarnings,
	describeTarget,
	requireGranted,
} from './deploy.ts';
import {listIrreversible} from '../../deploy/plan/limits.ts';
import {createHolderEditor, hashContent, LocalEditor} from './editor.ts';
import {addPlanOptions, type PlanFlags, printProposal} from './diff.ts';
import {resolvePathArgument} from './history.ts';
import {requireAccepted} from '../../deploy/plan/validate-proposal.ts';
import {createPlanHost} from './plan-host.ts';
import {releasePrivateContent} from './private-content.ts';

interface EditFlags extends DeployFlags, PlanFlags {
	readonly mode?: number;
	readonly widen?: boolean;
}

/** The files as they are in the filesystem. A missing file has an empty content. */
interface EditBase {
	readonly current: TreeScan;
	readonly contents: ReadonlyMap<BytePath, Buffer>;
	readonly privatePaths: readonly BytePath[];
}

const readBase = async (root: string, paths: readonly BytePath[], signal: AbortSignal): Promise<EditBase> => {
	const [current, contents] = [new Map<BytePath, ScannedFile>(), new Map<BytePath, Buffer>()];
	const privatePaths: BytePath[] = [];
	for (const path of paths) {
		for (const entry of await scanTarget(root, path, signal)) current.set(...entry);
		if ((current.get(path)?.kind ?? 'file') !== 'file') throw wrongTypeError(path, 'regular file');
		const file = current.has(path) ? readPresentFile(root, path) : undefined;
		contents.set(path, file?.content ?? Buffer.alloc(0));
		if (file?.isPrivate === true) privatePaths.push(path);
	}
	return {current, contents, privatePaths};
};

/** Merges another writer's changes into a content with diff3(1), which marks the lines that both have changed. */
const merge = (yours: Buffer, base: Buffer, current: Buffer): Buffer => {
	if (base.equals(current)) return yours;
	using temporary = new UnpackDirectory();
	const files = {yours, base, current};
	for (const [name, content] of Object.entries(files)) writeFileSync(`${temporary.tree}/${name}`, content);
	const {status, stdout, stderr} = spawnSync('diff3', ['-m', '-E', ...Object.keys(files)], {
		cwd: temporary.tree,
		maxBuffer: Infinity,
	});
	if (status !== 0 && status !== 1)
		throw new HekafsError(
			'HEKAFS_PROGRAM_FAILED',
			`cannot merge the changes with diff3: ${String(stderr).trim()}`,
		);
	return stdout;
};

/** Shows a rejection or a conflict, and asks whether to edit again. Rethrows the error otherwise. */
const offerRetry = async ({terminal, signal}: CommandContext, error: unknown): Promise<void> => {
	const code = getErrorCode(error);
	if (code !== 'HEKAFS_REJECTED' && code !== 'HEKAFS_CONFLICT') throw error;
	const answer = await terminal.ask(
		`${describeCauses(error)}\n${code === 'HEKAFS_CONFLICT' ? 'Merge these changes into yours, and edit' : 'Edit'} again? [y/N] `,
		signal,
	);
	if (!/^y(es)?$/i.test(answer?.trim() ?? '')) throw error;
};

/**
 * Plans to save the edited files.
 * @throws HekafsError HEKAFS_REJECTED for conflict markers; HEKAFS_CONFLICT; as `planApply`.
 */
const planEdit = async (
	context: CommandContext,
	report: StatusReport,
	base: EditBase,
	drafts: readonly Draft[],
	flags: EditFlags,
	copies: UnpackDirectory,
): Promise<Proposal> => {
	const unmerged = drafts.find(({content}) => /^<{7} yours$/m.test(content.toString('latin1')));
	if (unmerged !== undefined)
		throw new HekafsError('HEKAFS_REJECTED', `${displayPath(unmerged.path)} still has conflict markers`, {
			remedy: 'Nothing was changed.',
		});
	const [{signal}, edited] = [context, drafts.map(({path}) => path)];
	const {current} = await readBase(report.mountpoint, edited, signal);
	const [before, now] = [base.current, current].map(tree =>
		edited.map(path => tree.has(path) && formatStamp(tree.get(path)!)),
	);
	const changed = edited.filter((_, i) => before![i] !== now![i]);
	if (changed.length > 0) throw await conflictError(context, changed, 'the editor was started');
	return planFiles(drafts, {...describeTarget(context, report), current}, flags, copies, signal);
};

const edit = async (
	context: CommandContext,
	given: readonly string[],
	flags: EditFlags,
): Promise<ExitCode> => {
	const {signal, holder} = context;
	const initial = await requireWritable(context, 'edit');
	const root = initial.mountpoint;
	const resolved = await Promise.all(
		given.map(async each => toRootRelativePath(await resolvePathArgument(context, each, 'deploy'), root)),
	);
	const paths = [...new Set(resolved)].map(each => toBytePath(Buffer.from(each)));
	if (holder !== undefined && !isGranted(holder.grant, 'deploy', findCommonAncestor(paths)))
		throw new HekafsError('HEKAFS_REFUSED', 'the files are in different directories of the grant', {
			remedy: 'Edit the files of one directory at a time.',
		});
	const readForEditor = async (): Promise<EditBase> => {
		const present = await readBase(root, paths, signal);
		await releasePrivateContent(context, 'edit', present.privatePaths);
		return present;
	};
	let base = await readForEditor();
	let drafts = [...base.contents].map(([path, content]): Draft => {
		const mode = ((base.current.get(path)?.mode ?? 0o666) & 0o777) | 0o600;
		return {path, content, mode};
	});
	const editor = holder === undefined ? new LocalEditor(context) : createHolderEditor(holder, signal);
	let isSaved = false as boolean;
	const commit = async (edited: readonly Draft[]): Promise<ExitCode> => {
		const report = await requireWritable(context, 'edit');
		using copies = new UnpackDirectory();
		const proposal = await planEdit(context, report, base, edited, flags, copies);
		await requireGranted(context, report, proposal);
		await requireAccepted(createPlanHost(context, report), proposal);
		printProposal(context, proposal, root, flags);
		printWarnings(context, proposal.warnings);
		printWarnings(context, listIrreversible(proposal, report.history));
		const deployment = await deploy(context, report, proposal, 'edit', flags);
		isSaved = deployment.rollback === null;
		return reportDeployment(context, proposal, deployment);
	};
	try {
		for (;;) {
			const {contents} = base;
			const bases = drafts.map(({path}) => hashContent(contents.get(path)!));
			const saved = await editor.edit(drafts, bases);
			const edited = saved.filter(({path, content}) => !content.equals(contents.get(path)!));
			if (edited.length === 0) break;
			const code = await commit(edited).catch(async (error: unknown) => offerRetry(context, error));
			if (code !== undefined) return code;
			base = await readForEditor();
			drafts = saved.map(({path, content, mode}) => ({
				path,
				mode,
				content: merge(content, contents.get(path)!, base.contents.get(path)!),
			}));
		}
		printText(context, 'Nothing was changed.\n');
		return reportDeployment(
			context,
			{changes: []},
			await checkPresentContent(context, initial, findCommonAncestor(paths), flags),
		);
	} finally {
		editor.close(isSaved);
	}
};

/** Registers `hfs_config edit`. */
export const registerEdit: RegisterCommand = (program, context) => {
	addDeployOptions(addPlanOptions(program.command('edit')))
		.description('Edit files in $VISUAL or $EDITOR, and save them as one change')
		.argument('<path...>', 'the files; a missing one is created unless it stays empty')
		.option('--mode <octal>', 'the mode of the changed files, such as 0600', parseMode)
		.option('--widen', 'let --mode and .hekafs-access give more users access to them')
		.addHelpText(
			'after',
			`
After a rejection by a validator or a conflict with another writer, you can edit
again. Copies that were not saved stay in a private directory, which is printed.
So do the copies of a change that was rolled back because a hook had failed.

Example: change a proxy's backends together with its routes
  hfs_config edit proxy/backends.cfg proxy/routes.cfg -m 'add the shop'`,
		)
		.action(
			context.wrapAction(async (paths: readonly string[], flags: EditFlags) => edit(context, paths, flags)),
		);
};
