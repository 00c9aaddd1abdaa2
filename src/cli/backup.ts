/** `hfs_config backup`: writes a consistent snapshot of the whole tree to an archive. */
import {rmSync} from 'node:fs';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {pathText} from '../journal/log.ts';
import {type StatusReport} from '../membership/report.ts';
import {takeBackup, type BackupResult} from '../backup/create.ts';
import {parsePath, parseSeconds} from '../settings/config-values.ts';
import {type AddCommand, type CommandContext} from './context.ts';
import {formatCount, formatSize} from './format.ts';
import {progressOn} from './terminal.ts';
import {fetchStatus, fetchStatusAtRest} from './status.ts';

const WAIT_S = 30;

/** Formats a path for display, given as a latin1 string with one character per byte. */
export const latin1Text = (path: string): string => pathText(Buffer.from(path, 'latin1'));

/** Whether reads came from the filesystem or from the local mirror. */
interface Source {
	readonly source: 'filesystem' | 'copy';
	/** When the mirror was last compared with the filesystem, ISO 8601; null if the filesystem was read. */
	readonly copyOf: string | null;
	/** False if the mirror is not a consistent snapshot. */
	readonly quiet: boolean;
}

const sourceOf = ({copy, mountpoint: root}: StatusReport): Source & {readonly root: string} => {
	if (copy?.serving !== true) return {source: 'filesystem', copyOf: null, quiet: true, root};
	return {source: 'copy', copyOf: copy.checkedAt, quiet: copy.quiet, root};
};

const list = (paths: readonly string[]): string =>
	`${paths.slice(0, 5).map(latin1Text).join(', ')}${paths.length > 5 ? ` and ${paths.length - 5} more` : ''}`;

const warnings = (taken: BackupResult, {copyOf}: Source): readonly string[] => [
	...(copyOf === null
		? []
		: [`the filesystem is unavailable, so the backup was taken from this node's mirror of ${copyOf}`]),
	...(taken.consistent ? [] : ['the backup is not a consistent snapshot']),
	...(taken.changed.length === 0 ? [] : [`changed during the backup: ${list(taken.changed)}`]),
	...(taken.leftOut.length === 0 ? [] : [`skipped special files: ${list(taken.leftOut)}`]),
];

/**
 * Creates a backup, from the local mirror if there is no quorum.
 * @param options `waitMs` is how long to retry while files keep changing; `anyMoment` accepts an inconsistent result.
 * @throws HekafsError HEKAFS_BUSY if no consistent snapshot is available and `anyMoment` is false; any error of
 *   writing the archive.
 */
export const backUp = async (
	context: CommandContext,
	options: {readonly file: string; readonly waitMs: number; readonly anyMoment: boolean},
): Promise<{
	readonly taken: BackupResult;
	readonly warnings: readonly string[];
	readonly source: Source['source'];
}> => {
	const progress = progressOn(context.terminal);
	try {
		const before = sourceOf((await fetchStatusAtRest(context)).report);
		const taken = await takeBackup({
			...options,
			root: before.root,
			signal: context.signal,
			progress: (text, done, total) => progress.step(text, done, total),
		});
		const after = sourceOf((await fetchStatus(context)).report);
		// A backup of the mirror is only as consistent as the mirror.
		const consistent = taken.consistent && before.quiet && after.quiet;
		if (!consistent && !options.anyMoment) {
			rmSync(taken.file, {force: true});
			throw new HekafsError(
				'HEKAFS_BUSY',
				"only this node's mirror is readable, and it is not a consistent snapshot",
				{remedy: 'Wait until hfs_config status shows a quorum, or use --any-moment.'},
			);
		}
		const source = before.source === 'copy' ? before : after;
		const result = {...taken, consistent, asOf: source.copyOf ?? taken.asOf};
		return {taken: result, warnings: warnings(result, source), source: source.source};
	} finally {
		progress.clear();
	}
};

/** Registers `hfs_config backup`. */
export const addBackup: AddCommand = (program, context) => {
	program
		.command('backup')
		.description('Write a consistent snapshot of the whole tree to an archive for `hfs_config restore`')
		.argument('<file>', 'a new .tar.zst, .tar.gz or .tar file outside the mount point')
		.option(
			'--wait <s>',
			`seconds to retry while files keep changing (default: ${WAIT_S})`,
			parseSeconds(0, 3600),
		)
		.option('--any-moment', 'accept an inconsistent backup, with a warning')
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
			context.ends(async (file: string, options: {wait?: number; anyMoment?: boolean}) => {
				const {
					taken,
					warnings: told,
					source,
				} = await backUp(context, {
					file: parsePath(file),
					waitMs: (options.wait ?? WAIT_S) * 1000,
					anyMoment: options.anyMoment ?? false,
				});
				const {changed, leftOut} = taken;
				const names = {changed: changed.map(latin1Text), leftOut: leftOut.map(latin1Text)};
				for (const line of told) context.terminal.err(`hfs_config: ${line}\n`);
				if (context.json()) context.terminal.out(toJsonText({...taken, ...names, source}));
				else {
					context.terminal.out(
						`${taken.file}: ${formatCount(taken.entries, 'entry', 'entries')}, ${formatSize(taken.bytes)}, as of ${taken.asOf}\n`,
					);
					context.terminal.err(
						'hfs_config: the archive contains all secrets of the filesystem; keep it and its copies at mode 0600\n',
					);
				}
				return EXIT.ok;
			}),
		);
};
