/** `hfs_config backup`: writes a consistent snapshot of the whole tree to an archive. */
import {rmSync} from 'node:fs';
import {EXIT, HekafsError} from '../errors.ts';
import {queryControl} from '../http/control-client.ts';
import {toJsonText} from '../http/responses.ts';
import {escapePath} from '../journal/log.ts';
import {type StatusReport} from '../membership/report.ts';
import {createBackup, type BackupResult} from '../backup/create.ts';
import {parsePath, parseSeconds} from '../settings/config-values.ts';
import {type BytePath, pathToBytes} from '../util/byte-path.ts';
import {type RegisterCommand, type CommandContext} from './context.ts';
import {formatCount, formatSize} from './format.ts';
import {requestScrub} from './scrub.ts';
import {createProgressDisplay} from './terminal.ts';
import {fetchStatus, fetchStableStatus} from './status.ts';

const DEFAULT_WAIT_S = 30;

/** Formats a path for display. */
export const formatBytePath = (path: BytePath): string => escapePath(pathToBytes(path));

/** Whether reads came from the filesystem or from the local mirror. */
interface BackupSource {
	readonly source: 'filesystem' | 'mirror';
	/** When the mirror was last compared with the filesystem, ISO 8601; null if the filesystem was read. */
	readonly mirrorTime: string | null;
	/** False if the mirror is not a consistent snapshot. */
	readonly consistent: boolean;
}

const detectSource = ({mirror, mountpoint: root}: StatusReport): BackupSource & {readonly root: string} => {
	if (mirror?.serving !== true) return {source: 'filesystem', mirrorTime: null, consistent: true, root};
	return {source: 'mirror', mirrorTime: mirror.checkedAt, consistent: mirror.quiet, root};
};

const formatPathList = (paths: readonly BytePath[]): string =>
	`${paths.slice(0, 5).map(formatBytePath).join(', ')}${paths.length > 5 ? ` and ${paths.length - 5} more` : ''}`;

const warnings = (result: BackupResult, {mirrorTime}: BackupSource): readonly string[] => [
	...(mirrorTime === null
		? []
		: [`the filesystem is unavailable, so the backup was taken from this node's mirror of ${mirrorTime}`]),
	...(result.consistent ? [] : ['the backup is not a consistent snapshot']),
	...(result.changed.length === 0 ? [] : [`changed during the backup: ${formatPathList(result.changed)}`]),
	...(result.leftOut.length === 0 ? [] : [`skipped special files: ${formatPathList(result.leftOut)}`]),
];

/**
 * Scrubs the replicas, because a backup reads only one of them.
 * @returns The directory of this node's mirror; undefined if there is nothing to check against it.
 * @throws HekafsError HEKAFS_REFUSED if replicas are known to differ.
 */
const prepareVerification = async (context: CommandContext): Promise<string | undefined> => {
	const {terminal, signal} = context;
	const {report} = await fetchStableStatus(context);
	// Reads from the mirror are always checked.
	if (report.backend === 'local' || report.mirror?.serving === true) return undefined;
	const warn = (text: string): void => terminal.err(`hfs_config: ${text}\n`);
	const result = await requestScrub(context, {}, warn, {isQuiet: true}).catch((error: unknown) => {
		signal.throwIfAborted();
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
	return queryControl('/v1/mirror', {socketPath: context.socketPath(), signal});
};

/**
 * Creates a backup, from the local mirror if there is no quorum.
 * @param options `waitMs` is how long to retry while files keep changing; `anyMoment` accepts an inconsistent result;
 *   `verify` refuses to archive damaged content.
 * @throws HekafsError HEKAFS_BUSY if no consistent snapshot is available and `anyMoment` is false; any error of
 *   writing the archive.
 */
export const runBackup = async (
	context: CommandContext,
	options: {
		readonly file: string;
		readonly waitMs: number;
		readonly anyMoment: boolean;
		readonly verify: boolean;
	},
): Promise<{
	readonly result: BackupResult;
	readonly warnings: readonly string[];
	readonly source: BackupSource['source'];
}> => {
	const mirrorDirectory = options.verify ? await prepareVerification(context) : undefined;
	const progress = createProgressDisplay(context.terminal);
	try {
		const before = detectSource((await fetchStableStatus(context)).report);
		const archive = await createBackup({
			...options,
			root: before.root,
			mirrorDirectory,
			signal: context.signal,
			progress: (text, done, total) => progress.step(text, done, total),
		});
		const after = detectSource((await fetchStatus(context)).report);
		// A backup of the mirror is only as consistent as the mirror.
		const consistent = archive.consistent && before.consistent && after.consistent;
		if (!consistent && !options.anyMoment) {
			rmSync(archive.file, {force: true});
			throw new HekafsError(
				'HEKAFS_BUSY',
				"only this node's mirror is readable, and it is not a consistent snapshot",
				{remedy: 'Wait until hfs_config status shows a quorum, or use --any-moment.'},
			);
		}
		const source = before.source === 'mirror' ? before : after;
		const result = {...archive, consistent, asOf: source.mirrorTime ?? archive.asOf};
		return {result, warnings: warnings(result, source), source: source.source};
	} finally {
		progress.clear();
	}
};

/** Registers `hfs_config backup`. */
export const registerBackup: RegisterCommand = (program, context) => {
	program
		.command('backup')
		.description('Write a consistent snapshot of the whole tree to an archive for `hfs_config restore`')
		.argument('<file>', 'a new .tar.zst, .tar.gz or .tar file outside the mount point')
		.option(
			'--wait <s>',
			`seconds to retry while files keep changing (default: ${DEFAULT_WAIT_S})`,
			parseSeconds(0, 3600),
		)
		.option('--any-moment', 'accept an inconsistent backup, with a warning')
		.option('--no-verify', 'do not compare the replicas and checksums; the backup may contain damaged files')
		.addHelpText(
			'after',
			`
The tree is scanned before and after it is read, and the backup fails if files
keep changing. The archive contains all secrets of the filesystem and has mode
0600. Protect every copy of it in the same way.

Examples: back up before a change; back up every night
  hfs_config backup /root/before.tar.zst
  hfs_config backup /srv/backup/hekafs-$(date +%F).tar.zst --wait 600`,
		)
		.action(
			context.wrapAction(
				async (file: string, options: {wait?: number; anyMoment?: boolean; verify: boolean}) => {
					const {
						result,
						warnings: warningLines,
						source,
					} = await runBackup(context, {
						file: parsePath(file),
						waitMs: (options.wait ?? DEFAULT_WAIT_S) * 1000,
						anyMoment: options.anyMoment ?? false,
						verify: options.verify,
					});
					const {changed, leftOut} = result;
					const names = {changed: changed.map(formatBytePath), leftOut: leftOut.map(formatBytePath)};
					for (const line of warningLines) context.terminal.err(`hfs_config: ${line}\n`);
					if (context.json()) context.terminal.out(toJsonText({...result, ...names, source}));
					else {
						context.terminal.out(
							`${result.file}: ${formatCount(result.entries, 'entry', 'entries')}, ${formatSize(result.bytes)}, as of ${result.asOf}\n`,
						);
						context.terminal.err(
							'hfs_config: the archive contains all secrets of the filesystem; keep it and its copies at mode 0600\n',
						);
					}
					return EXIT.ok;
				},
			),
		);
};
