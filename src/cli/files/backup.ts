/** `hfs_config backup`: writes a consistent snapshot of the whole tree to an archive. */
import {type Recipients} from '../../store/backup/archive.ts';
import {type BackupTarget, checkTarget, createBackup, type WrittenBackup} from '../../store/backup/create.ts';
import {quotePath, readDirectory, readMirror, readTree} from '../../store/tree/read-tree.ts';
import {DirectoryReader, ProvedTree} from '../../store/tree/reader.ts';
import {bypassPool} from '../../system/posix/libc.ts';
import {describeErrorInline, EXIT, type ExitCode, getErrorCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type TreeSnapshot} from '../../store/lease/snapshots.ts';
import {type StatusReport} from '../../membership/report.ts';
import {parsePath, parseSeconds} from '../../daemon/settings/config-values.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {fetchLines, type RegisterCommand, type CommandContext} from '../context.ts';
import {formatCount, formatSize} from '../../system/util/format.ts';
import {createNodeNamer} from '../find-node.ts';
import {
	describeGaps,
	describeInexactPath,
	fetchPastFiles,
	formatInexact,
} from '../../deploy/plan/past-files.ts';
import {AT_HELP, resolveAt} from './past-time.ts';
import {requestScrub} from '../maintain/scrub.ts';
import {createPlanHost} from './plan-host.ts';
import {type OpenSnapshot, openSnapshot} from './snapshot.ts';
import {fetchStableStatus} from '../inspect/status.ts';
import {createProgressDisplay, limitProgress} from '../terminal.ts';
import {realClock} from '../../system/util/wait.ts';

/** Outlasts the announcement of a writer that has lost power. */
const DEFAULT_WAIT_S = 120;

/** Formats a path for display. */
export const formatBytePath = (path: BytePath): string => escapePath(pathToBytes(path));

const formatPathList = (paths: readonly BytePath[]): string =>
	`${paths.slice(0, 5).map(formatBytePath).join(', ')}${paths.length > 5 ? ` and ${paths.length - 5} more` : ''}`;

interface BackupOptions extends BackupTarget {
	/** How long to wait for writers that cannot be held. */
	readonly waitMs: number;
	/** Whether to accept an inconsistent backup after that, and without quorum. */
	readonly allowsInexact: boolean;
	/** Whether to refuse content that may be damaged. */
	readonly verify: boolean;
	/** Receives each warning, without a newline. */
	readonly warn: (text: string) => void;
}

interface BackupResult extends WrittenBackup, Pick<TreeSnapshot, 'asOf' | 'source'> {
	/** Whether the archive shows the tree at one moment. */
	readonly consistent: boolean;
}

/**
 * Scrubs the replicas, because the mirror and the mount read only one of them.
 * @throws HekafsError HEKAFS_REFUSED if replicas are known to differ.
 */
const requireIdenticalReplicas = async (
	context: CommandContext,
	report: StatusReport,
	warn: BackupOptions['warn'],
): Promise<void> => {
	if (report.backend === 'local' || report.mirror?.serving === true) return;
	const result = await requestScrub(context, {}, warn, {isQuiet: true}).catch((error: unknown) => {
		context.signal.throwIfAborted();
		// A backup is most needed when servers are failing.
		warn(`the replicas were not compared: ${(error as Error).message}`);
		return report.scrub;
	});
	if (result !== undefined && result.unrepaired > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`no backup was written: the replicas of ${formatCount(result.unrepaired, 'file')} differ`,
			{remedy: 'Repair them with `hfs_config scrub`, or accept possible damage with --no-verify.'},
		);
};

const inconsistentError = (problem: string): HekafsError =>
	new HekafsError('HEKAFS_BUSY', `no consistent backup: ${problem}`, {
		remedy:
			'Check the nodes and the busiest writers with `hfs_config status`, and try again here or on another node. --inexact accepts a backup in which files may be torn or missing.',
	});

/**
 * Archives one snapshot.
 * @throws HekafsError HEKAFS_BUSY if the snapshot is not consistent; the errors of `createBackup` and of the readers.
 */
const archiveSnapshot = async (
	{terminal, signal}: CommandContext,
	snapshot: OpenSnapshot,
	root: string,
	options: BackupOptions,
): Promise<BackupResult> => {
	const {source, directory = root, mirrorDirectory, entries, asOf} = snapshot;
	const {allowsInexact, verify, warn} = options;
	let consistent = true;
	const onInconsistent = (problem: string): void => {
		if (!allowsInexact) throw inconsistentError(problem);
		if (consistent) warn(`the backup is not a consistent snapshot: ${problem}`);
		consistent = false;
	};
	const onOmitted = (problem: string): void => {
		onInconsistent(problem);
		warn(`omitted from the backup: ${problem}`);
	};
	const changed = new Set<BytePath>();
	const isFrozen = source === 'mirror';
	const onChanged = (path: BytePath): void => {
		onInconsistent(
			`${quotePath(path)} ${isFrozen ? "is damaged in this node's mirror" : 'has changed while it was read'}`,
		);
		changed.add(path);
	};
	const confirm = async (): Promise<void> => {
		const check = await snapshot.check();
		if (check.kind !== 'consistent') onInconsistent(check.problem);
	};
	if (snapshot.problem !== undefined) onInconsistent(snapshot.problem);
	const mirror =
		mirrorDirectory === undefined ? undefined : {directory: mirrorDirectory, covers: () => isFrozen};
	const tree = snapshot.isOffline
		? readMirror(mirrorDirectory!, onOmitted)
		: readTree(new ProvedTree(new DirectoryReader(directory, onChanged), mirror), {
				onChanged,
				isFrozen,
				verifies: verify,
			});
	const display = createProgressDisplay(terminal);
	const progress = limitProgress(display);
	try {
		const written = await createBackup({
			...options,
			tree,
			confirm,
			signal,
			progress: done => progress('archiving files', done, entries),
		});
		if (changed.size > 0)
			warn(`changed while being read, and possibly torn or missing: ${formatPathList([...changed])}`);
		return {...written, asOf, consistent, source};
	} finally {
		display.clear();
	}
};

/**
 * Creates a backup from this node's mirror.
 * @throws HekafsError HEKAFS_BUSY if no consistent snapshot is available and `allowsInexact` is false; HEKAFS_REFUSED for
 *   damaged content; the errors of `createBackup`.
 */
export const runBackup = async (context: CommandContext, options: BackupOptions): Promise<BackupResult> => {
	const {warn, waitMs} = options;
	const {report} = await fetchStableStatus(context);
	checkTarget(options, report.mountpoint);
	if (options.verify) await requireIdenticalReplicas(context, report, warn);
	const untilMs = realClock.now() + waitMs;
	bypassPool();
	for (let rescan = false; ; rescan = true) {
		using snapshot = await openSnapshot(context, {waitMs: Math.ceil(waitMs), rescan});
		try {
			const result = await archiveSnapshot(context, snapshot, report.mountpoint, options);
			if (snapshot.isOffline)
				warn(
					`the filesystem is unavailable, so the backup was taken from this node's mirror of ${result.asOf}`,
				);
			if (result.leftOut.length > 0) warn(`skipped special files: ${formatPathList(result.leftOut)}`);
			return result;
		} catch (error) {
			const isLast = snapshot.isOffline || snapshot.problem !== undefined || realClock.now() >= untilMs;
			if (isLast || getErrorCode(error) !== 'HEKAFS_BUSY') throw error;
		}
	}
};

/** Sorts the values of `--encrypt` into public keys and files of them. */
const toRecipients = (values: readonly string[]): Recipients => {
	const isKey = (value: string): boolean => /^(age1[a-z0-9]+$|ssh-\S+ )/.test(value);
	return {recipient: values.filter(isKey), 'recipients-file': values.filter(value => !isKey(value))};
};

const SECRETS_WARNING =
	'the archive contains all secrets of the filesystem; keep its copies at mode 0600, or use --encrypt';

const formatResult = ({file, entries, bytes}: WrittenBackup, asOf: string): string =>
	`${file}: ${formatCount(entries, 'entry', 'entries')}, ${formatSize(bytes)}, as of ${asOf}\n`;

/**
 * Archives the tree as it was at a past time.
 * @returns EXIT.degraded if the history cannot tell that state exactly. No archive is written then without `inexact`.
 */
const backUpPast = async (
	context: CommandContext,
	target: BackupTarget,
	{at, allowsInexact}: {readonly at: string; readonly allowsInexact: boolean},
): Promise<ExitCode> => {
	const {terminal, signal} = context;
	const time = await resolveAt(context, at);
	const {report} = await fetchStableStatus(context);
	checkTarget(target, report.mountpoint);
	using files = await fetchPastFiles(createPlanHost(context, report), {path: '.', at: time});
	const inexact = [
		...describeGaps(files, createNodeNamer(report)),
		...files.inexact.map(describeInexactPath),
	];
	const asOf = new Date(files.timeMs).toISOString();
	if (!context.json()) terminal.out(formatInexact(inexact));
	bypassPool();
	const tree = readDirectory(files.directory, () => undefined);
	const written =
		inexact.length > 0 && !allowsInexact
			? undefined
			: await createBackup({
					...target,
					tree,
					confirm: async () => Promise.resolve(),
					signal,
					progress: () => undefined,
				});
	if (context.json()) terminal.out(toJsonText({file: null, ...written, asOf, source: 'history', inexact}));
	else if (written === undefined)
		terminal.out(
			'No backup was written, because it would not be exact. Choose another time, or go on with --inexact.\n',
		);
	else {
		terminal.out(formatResult(written, asOf));
		if (target.recipients === undefined) terminal.err(`hfs_config: ${SECRETS_WARNING}\n`);
	}
	return inexact.length === 0 ? EXIT.ok : EXIT.degraded;
};

interface BackupFlags {
	readonly at?: string;
	readonly inexact?: boolean;
	readonly encrypt?: readonly string[];
	readonly wait?: number;
	readonly verify: boolean;
}

/** Registers `hfs_config backup`. */
export const registerBackup: RegisterCommand = (program, context) => {
	program
		.command('backup')
		.description('Write a consistent snapshot of the whole tree to an archive for `hfs_config restore`')
		.argument(
			'<file>',
			'a new .tar.zst, .tar.gz or .tar file outside the mount point; add .age with --encrypt',
		)
		.option('--at <time>', `archive a past state from the history: ${AT_HELP}`)
		.option(
			'--inexact',
			'accept an archive that is not exact, as without quorum or if the history lacks something',
		)
		.option(
			'--encrypt <recipient>',
			'encrypt to an age or SSH public key, or to a file of them; may be repeated',
			(value: string, before: readonly string[] | undefined) => [...(before ?? []), value],
		)
		.option(
			'--wait <s>',
			`seconds to wait for a writer that does not respond (default: ${DEFAULT_WAIT_S})`,
			parseSeconds(0, 3600),
		)
		.option('--no-verify', 'do not compare the replicas and checksums; the backup may contain damaged files')
		.addHelpText(
			'after',
			`
All nodes delay their changes for a moment, at most 5 s at a time. The backup is
then read from this node's mirror. If the mirror is unusable, use another node,
or --inexact to read the mount point.

The archive contains all secrets of the filesystem and has mode 0600. Encrypt it
before it leaves the machine.

Examples: back up before a change; back up every night, encrypted
  hfs_config backup /root/before.tar.zst
  hfs_config backup /srv/backup/hekafs-$(date +%F).tar.zst.age --encrypt /root/backup.pub`,
		)
		.action(
			context.wrapAction(async (file: string, {at, inexact = false, encrypt, wait, verify}: BackupFlags) => {
				const target = {file: parsePath(file), recipients: encrypt && toRecipients(encrypt)};
				if (at !== undefined) return backUpPast(context, target, {at, allowsInexact: inexact});
				const {terminal} = context;
				const warn = (text: string): void => terminal.err(`hfs_config: ${text}\n`);
				const result = await runBackup(context, {
					...target,
					waitMs: (wait ?? DEFAULT_WAIT_S) * 1000,
					allowsInexact: inexact,
					verify,
					warn,
				});
				if (result.consistent)
					await fetchLines(context, '/v1/backed-up', {asOf: result.asOf}).catch((error: unknown) =>
						warn(`the backup is complete, but the metrics will not show it: ${describeErrorInline(error)}`),
					);
				if (context.json())
					terminal.out(toJsonText({...result, leftOut: result.leftOut.map(formatBytePath)}));
				else {
					terminal.out(formatResult(result, result.asOf));
					if (encrypt === undefined) warn(SECRETS_WARNING);
				}
				return EXIT.ok;
			}),
		);
};
