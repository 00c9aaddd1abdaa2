/** `hfs_config init [--from DIR]`: populates an empty config filesystem. */
import {chmodSync, mkdirSync, readdirSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {listGuards} from '../../deploy/plan/import-guard.ts';
import {requireSameIds} from '../../deploy/plan/owners.ts';
import {type InitialFile} from '../../heal/initial-tree.ts';
import {METADATA_DIRECTORY, scanTree} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {EXIT, HekafsError, getErrorCode, type ExitCode} from '../../system/errors.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {type RegisterCommand, type CommandContext, fetchLines, printMessage} from '../context.ts';
import {planApply} from '../../deploy/plan/apply-plan.ts';
import {requireNoAcls, scanSource} from '../../deploy/plan/apply-scan.ts';
import {commitProposal, requireWritable} from '../files/commit.ts';
import {requireAccepted} from '../../deploy/plan/validate-proposal.ts';
import {formatCount} from '../../system/util/format.ts';
import {printWarnings} from '../files/deploy.ts';
import {createPlanHost} from '../files/plan-host.ts';
import {fetchStatus} from '../inspect/status.ts';

const populatedError = (names: readonly string[]): HekafsError =>
	new HekafsError(
		'HEKAFS_POPULATED',
		`the config filesystem is already populated (it has ${names.slice(0, 5).join(', ')}${names.length > 5 ? ', …' : ''})`,
		{
			remedy: 'init needs an empty filesystem. To add your files, run: hfs_config apply SOURCE PATH',
		},
	);

const requireEmpty = (root: string): void => {
	const names = readdirSync(root, 'buffer')
		.map(escapePath)
		.filter(name => name !== METADATA_DIRECTORY);
	if (names.length > 0) throw populatedError(names.sort());
};

interface InitFlags {
	readonly from?: string;
	readonly widen?: boolean;
}

const init = async (context: CommandContext, {from, widen = false}: InitFlags): Promise<ExitCode> => {
	const {signal} = context;
	const target = {root: (await fetchStatus(context)).report.mountpoint, top: ''} as const;
	const given = from === undefined ? undefined : await scanSource(from, target, signal);
	if (given?.entries.size === 1)
		throw new HekafsError('HEKAFS_REFUSED', `${given.directory} is empty`, {
			remedy: 'Omit --from to use the built-in initial tree.',
		});
	if (given !== undefined) requireNoAcls(given);
	using builtIn = new UnpackDirectory();
	// Cast: only root can serve this socket.
	for (const entry of (await fetchLines(context, '/v1/initial-tree', {})) as readonly InitialFile[]) {
		const file = join(builtIn.tree, entry.path);
		if (entry.kind === 'dir') mkdirSync(file);
		else writeFileSync(file, entry.content);
		chmodSync(file, entry.mode);
	}
	const report = await requireWritable(context, 'init');
	const root = report.mountpoint;
	requireEmpty(root);
	// Whatever another node creates from now on is a conflict.
	const current = await scanTree(root, {signal, includes: () => false});
	using copies = new UnpackDirectory();
	const source =
		given === undefined
			? await scanSource(builtIn.tree, target, signal)
			: {...given, guards: listGuards(given.directory, true)};
	const proposal = await planApply(
		source,
		{root, current, quota: report.quota},
		{perms: true, owner: given !== undefined, widen: widen || given === undefined},
		copies,
		signal,
	);
	const host = createPlanHost(context, report);
	printWarnings(context, proposal.warnings);
	printWarnings(context, await requireSameIds(host, proposal.accounts));
	if (given !== undefined) await requireAccepted(host, proposal);
	await commitProposal(context, proposal, 'init').catch((error: unknown) => {
		if (getErrorCode(error) === 'HEKAFS_CONFLICT') requireEmpty(root);
		throw error;
	});
	const topLevel = proposal.changes.filter(({path}) => !path.includes('/')).length;
	const text = `initialized the config filesystem: ${formatCount(proposal.changes.length, 'entry', 'entries')}, ${topLevel} at the top level`;
	printMessage(context, text);
	return EXIT.ok;
};

/** Registers `hfs_config init`. */
export const registerInit: RegisterCommand = (program, context) => {
	program
		.command('init')
		.description('Populate an empty filesystem with the initial files; refused if it is already populated')
		.option('--from <dir>', 'copy this directory instead of the built-in tree', parsePath)
		.option('--widen', 'import the files of a private directory, although more users can then read them')
		.addHelpText(
			'after',
			'\nExample: import an existing configuration\n  hfs_config init --from /root/config',
		)
		.action(context.wrapAction(async (flags: InitFlags) => init(context, flags)));
};
