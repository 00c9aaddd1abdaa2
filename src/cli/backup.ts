/** `hfs_config backup`: writes the whole tree, as of one moment, into an archive. */
import {rmSync} from 'node:fs';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {pathText} from '../journal/log.ts';
import {type StatusReport} from '../membership/report.ts';
import {takeBackup, type BackupResult} from '../backup/create.ts';
import {parsePath, parseSeconds} from '../settings/config-values.ts';
import {type AddCommand, type CommandContext} from './context.ts';
import {progressOn} from './terminal.ts';
import {fetchStatus, fetchStatusAtRest} from './status.ts';

const WAIT_S = 30;

export const latin1Text = (path: string): string => pathText(Buffer.from(path, 'latin1'));

/** Whether reads came from the copy, and the copy's age. */
interface Source {
	readonly source: 'filesystem' | 'copy';
	/** Of the copy: when it was last compared with the filesystem, ISO 8601. */
	readonly copyOf: string | null;
	/** Whether the copy itself is as of one moment. */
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
		: [`it is of this node's copy of ${copyOf}: the filesystem itself can't be read now`]),
	...(taken.consistent ? [] : ['it is not as of one moment']),
	...(taken.changed.length === 0 ? [] : [`changed meanwhile: ${list(taken.changed)}`]),
	...(taken.leftOut.length === 0 ? [] : [`left out (no file, directory or link): ${list(taken.leftOut)}`]),
];

/**
 * Takes a backup, and reports where it was read from.
 * @throws HekafsError as takeBackup does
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
		// A backup of the copy is as of one moment only if the copy is.
		const consistent = taken.consistent && before.quiet && after.quiet;
		if (!consistent && !options.anyMoment) {
			rmSync(taken.file, {force: true});
			throw new HekafsError(
				'HEKAFS_BUSY',
				"only this node's copy can be read now, which is not as of one moment",
				{remedy: 'Wait until hfs_config status shows a quorum, or take it with --any-moment.'},
			);
		}
		const source = before.source === 'copy' ? before : after;
		const result = {...taken, consistent, asOf: source.copyOf ?? taken.asOf};
		return {taken: result, warnings: warnings(result, source), source: source.source};
	} finally {
		progress.clear();
	}
};

export const addBackup: AddCommand = (program, context) => {
	program
		.command('backup')
		.description('write the whole tree, as of one moment, into an archive that restore takes')
		.argument('<file>', 'FILE.tar.zst, FILE.tar.gz or FILE.tar, outside of the mount point; must not exist')
		.option(
			'--wait <s>',
			`how long to try when something changes while the tree is read (default: ${WAIT_S})`,
			parseSeconds(0, 3600),
		)
		.option('--any-moment', 'then take it all the same: not all as of one moment, which it says')
		.addHelpText(
			'after',
			`
The archive is read twice around: nothing has changed meanwhile, or there is none. It holds the
secrets of the filesystem and has mode 0600; so must every copy of it.

Examples: before a change; every night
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
						`${taken.file}: ${taken.entries} entries, ${taken.bytes} bytes of content, as of ${taken.asOf}\n`,
					);
					context.terminal.err(
						'hfs_config: it holds all secrets of the filesystem: keep it and its copies 0600\n',
					);
				}
				return EXIT.ok;
			}),
		);
};
