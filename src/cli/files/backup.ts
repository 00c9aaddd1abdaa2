/** `hfs_config backup`: writes a consistent snapshot of the whole tree to an archive. */
import {type Recipients} from '../../store/backup/archive.ts';
import {type BackupTarget, checkTarget, createBackup, type WrittenBackup} from '../../store/backup/create.ts';
import {readMirror, readMount} from '../../store/backup/read-tree.ts';
import {EXIT, type ExitCode, getErrorCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {escapePath} from '../../store/journal/log.ts';
import {type TreeSnapshot} from '../../store/lease/snapshots.ts';
import {type StatusReport} from '../../membership/report.ts';
import {parsePath, parseSeconds} from '../../daemon/settings/config-values.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {type RegisterCommand, type CommandContext} from '../context.ts';
import {formatCount, formatSize} from '../format.ts';
import {createNodeNamer} from '../find-node.ts';
import {describeGaps, describeInexactPath, fetchPastFiles, formatInexact} from './past-files.ts';
import {AT_HELP, resolveAt} from './past-time.ts';
import {requestScrub} from '../maintain/scrub.ts';
import {type OpenSnapshot, openSnapshot} from './snapshot.ts';
import {fetchStableStatus} from '../inspect/status.ts';
import {createProgressDisplay, limitProgress} from '../terminal.ts';

const DEFAULT_WAIT_S = 30;

/** Formats a path for display. */
export const formatBytePath = (path: BytePath): string => escapePath(pathToBytes(path));

const formatPathList = (paths: readonly BytePath[]): string =>
	`${paths.slice(0, 5).map(formatBytePath).join(', ')}${paths.length > 5 ? ` and ${paths.length - 5} more` : ''}`;

interface BackupOptions extends BackupTarget {
	/** How long to wait for a moment without writers. */
	readonly waitMs: number;
	/** Whether to accept an inconsistent backup after that. */
	readonly anyMoment: boolean;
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

const inconsistentError = ({isOffline, source, fallbackReason}: TreeSnapshot): HekafsError => {
	if (isOffline)
		return new HekafsError(
			'HEKAFS_BUSY',
			"only this node's mirror is readable, and it is not a consistent snapshot",
			{
				remedy: 'Wait until hfs_config status shows a quorum, or use --any-moment.',
			},
		);
	if (source === 'mirror')
		return new HekafsError('HEKAFS_BUSY', 'hekafsd released the snapshot before the archive was written', {
			remedy:
				'A snapshot ends after five minutes, or with a reload. Try again, with a local disk as the target.',
		});
	const context =
		fallbackReason === undefined ? '' : `, and this node's mirror cannot be used: ${fallbackReason}`;
	return new HekafsError('HEKAFS_BUSY', `no consistent backup: files kept changing${context}`, {
		remedy:
			'Find the writer with `hfs_config log --follow` and pause it, or wait longer with --wait. --any-moment accepts an inconsistent backup, in which changed files may be torn.',
	});
};

/** Thrown when the mirror cannot supply an entry that the servers still have. */
class MirrorUnusableError extends Error {}

const formatFallback = (reason: string): string =>
	`reading through the mount point, because this node's mirror cannot be used: ${reason}`;

/**
 * Archives one snapshot.
 * @param options `anyMoment` applies at once.
 * @throws HekafsError HEKAFS_BUSY if the snapshot is not consistent; the errors of `createBackup` and of the readers.
 */
const archiveSnapshot = async (
	{terminal, signal}: CommandContext,
	snapshot: OpenSnapshot,
	root: string,
	options: BackupOptions,
): Promise<BackupResult> => {
	const {source, mirrorDirectory, asOf, entries, fallbackReason} = snapshot;
	const {anyMoment, warn} = options;
	let consistent = snapshot.isConsistent;
	if (!consistent && !anyMoment) throw inconsistentError(snapshot);
	if (fallbackReason !== undefined) warn(formatFallback(fallbackReason));
	const onMirrorProblem = (problem: string): void => {
		if (!snapshot.isOffline) throw new MirrorUnusableError(problem);
		if (!anyMoment) throw inconsistentError(snapshot);
		consistent = false;
		warn(`omitted from the backup: ${problem}`);
	};
	const changed = new Set<BytePath>();
	const display = createProgressDisplay(terminal);
	const progress = limitProgress(display);
	try {
		const written = await createBackup({
			...options,
			tree:
				source === 'mirror'
					? readMirror(mirrorDirectory, onMirrorProblem)
					: readMount(root, options.verify ? mirrorDirectory : undefined, path => changed.add(path)),
			confirm: async () => {
				consistent &&= changed.size === 0 && (await snapshot.isUnchanged());
				if (!consistent && !anyMoment) throw inconsistentError(snapshot);
			},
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
 * Creates a backup from this node's mirror, or through the mount point if the mirror is unusable.
 * @throws HekafsError HEKAFS_BUSY if no consistent snapshot is available and `anyMoment` is false; HEKAFS_REFUSED for
 *   damaged content; the errors of `createBackup`.
 */
export const runBackup = async (context: CommandContext, options: BackupOptions): Promise<BackupResult> => {
	const {warn} = options;
	const {report} = await fetchStableStatus(context);
	checkTarget(options, report.mountpoint);
	if (options.verify) await requireIdenticalReplicas(context, report, warn);
	const untilMs = performance.now() + options.waitMs;
	for (let useMirror = true; ;) {
		using snapshot = await openSnapshot(context, {
			waitMs: Math.max(0, Math.ceil(untilMs - performance.now())),
			useMirror,
		});
		const isLast = snapshot.isOffline || performance.now() >= untilMs;
		try {
			const anyMoment = options.anyMoment && isLast;
			const result = await archiveSnapshot(context, snapshot, report.mountpoint, {...options, anyMoment});
			if (snapshot.isOffline)
				warn(
					`the filesystem is unavailable, so the backup was taken from this node's mirror of ${result.asOf}`,
				);
			if (!result.consistent) warn('the backup is not a consistent snapshot');
			if (result.leftOut.length > 0) warn(`skipped special files: ${formatPathList(result.leftOut)}`);
			return result;
		} catch (error) {
			if (error instanceof MirrorUnusableError) {
				warn(formatFallback(error.message));
				useMirror = false;
			} else if (isLast || getErrorCode(error) !== 'HEKAFS_BUSY') throw error;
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
	using files = await fetchPastFiles(context, {path: '.', at: time});
	const inexact = [
		...describeGaps(files, createNodeNamer(report)),
		...files.inexact.map(describeInexactPath),
	];
	const asOf = new Date(files.timeMs).toISOString();
	if (!context.json()) terminal.out(formatInexact(inexact));
	const tree = readMount(files.directory, undefined, () => undefined);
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
	readonly anyMoment?: boolean;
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
		.option('--inexact', 'with --at: go on although the history lacks something')
		.option(
			'--encrypt <recipient>',
			'encrypt to an age or SSH public key, or to a file of them; may be repeated',
			(value: string, before: readonly string[] | undefined) => [...(before ?? []), value],
		)
		.option(
			'--wait <s>',
			`seconds to wait for a pause between writes (default: ${DEFAULT_WAIT_S})`,
			parseSeconds(0, 3600),
		)
		.option('--any-moment', 'accept an inconsistent backup if writers do not pause, with a warning')
		.option('--no-verify', 'do not compare the replicas and checksums; the backup may contain damaged files')
		.addHelpText(
			'after',
			`
The backup is read from this node's mirror, and delays no writer. It needs one
moment in which no node is writing. While a server is down, or if the mirror is
unusable, it is read through the mount point, and no node may write meanwhile.

The archive contains all secrets of the filesystem and has mode 0600. Encrypt it
before it leaves the machine.

Examples: back up before a change; back up every night, encrypted
  hfs_config backup /root/before.tar.zst
  hfs_config backup /srv/backup/hekafs-$(date +%F).tar.zst.age --encrypt /root/backup.pub`,
		)
		.action(
			context.wrapAction(
				async (file: string, {at, inexact = false, encrypt, wait, anyMoment, verify}: BackupFlags) => {
					const target = {file: parsePath(file), recipients: encrypt && toRecipients(encrypt)};
					if (at !== undefined) return backUpPast(context, target, {at, allowsInexact: inexact});
					const {terminal} = context;
					const warn = (text: string): void => terminal.err(`hfs_config: ${text}\n`);
					const result = await runBackup(context, {
						...target,
						waitMs: (wait ?? DEFAULT_WAIT_S) * 1000,
						anyMoment: anyMoment ?? false,
						verify,
						warn,
					});
					if (context.json())
						terminal.out(toJsonText({...result, leftOut: result.leftOut.map(formatBytePath)}));
					else {
						terminal.out(formatResult(result, result.asOf));
						if (encrypt === undefined) warn(SECRETS_WARNING);
					}
					return EXIT.ok;
				},
			),
		);
};
