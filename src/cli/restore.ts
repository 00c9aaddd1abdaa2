/** `hfs_config restore`: restores one version of a file, deleted files, or the whole tree from a backup archive. */
import {isUtf8} from 'node:buffer';
import {randomUUID} from 'node:crypto';
import {
	closeSync,
	constants,
	existsSync,
	fchmodSync,
	fchownSync,
	linkSync,
	lstatSync,
	mkdirSync,
	openSync,
	renameSync,
	rmSync,
	writeFileSync,
} from 'node:fs';
import path from 'node:path';
import * as z from 'zod';
import {ResolvedPath} from '../backing/beneath.ts';
import {isCode} from '../posix/errno.ts';
import {compressionOf} from '../backup/archive.ts';
import {type RestoreAction} from '../backup/restore-plan.ts';
import {inoAt, requireSame, Unpacked} from '../backup/restore.ts';
import {EXIT, type ExitCode, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {pathText} from '../journal/log.ts';
import {decodeJson} from '../membership/decode.ts';
import {parsePath} from '../settings/config-values.ts';
import {backUp, latin1Text} from './backup.ts';
import {type AddCommand, type CommandContext, operate} from './context.ts';
import {fetchVersion, fetchVersions, fromHere, requireKept, type Version} from './history.ts';
import {fetchStatusAtRest} from './status.ts';
import {formatCount} from './format.ts';
import {progressOn} from './terminal.ts';

const MAX_LINE_BYTES = 64 * 1024;
const CLOSED = 0o700;

const goneSchema = z.object({
	path: z.string(),
	renamed: z.boolean(),
	directory: z
		.object({mode: z.int().min(0).max(0o7777), uid: z.int().nonnegative(), gid: z.int().nonnegative()})
		.optional(),
});
/**
 * What the journals record about a missing path: whether it was renamed and, for a directory, its last owner and mode.
 */
type Gone = Omit<z.infer<typeof goneSchema>, 'path'>;
type GoneNames = ReadonlyMap<string, Gone>;

/** Looks up missing paths in the journals. */
const fetchGone = async (context: CommandContext, paths: readonly string[]): Promise<GoneNames> => {
	const gone = new Map<string, Gone>();
	if (paths.length === 0) return gone;
	await operate(context, '/v1/gone', {paths}, line => {
		const decoded = decodeJson(Buffer.from(line), goneSchema, MAX_LINE_BYTES);
		if (!decoded.ok)
			throw new HekafsError('HEKAFS_PEER_INVALID', `invalid response from hekafsd: ${decoded.problem}`);
		gone.set(decoded.value.path, decoded.value);
	});
	return gone;
};

/** Lists the missing ancestor directories of the files (absolute paths), outermost first. */
export const missingAbove = (files: readonly string[]): readonly string[] => {
	const missing = new Set<string>();
	for (const file of files)
		for (
			let above = path.dirname(file);
			!missing.has(above) && lstatSync(above, {throwIfNoEntry: false}) === undefined;
			above = path.dirname(above)
		)
			missing.add(above);
	return [...missing].toSorted();
};

/** Escapes a path for display. */
const shownOf = (file: string): string => pathText(Buffer.from(file));

const notWritten = (file: string, cause: unknown): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot write ${shownOf(file)}`, {
		cause,
		remedy: isCode(cause, 'ENOTDIR', 'ELOOP')
			? 'One of its parent directories is now a file or a symbolic link. Move that away first.'
			: isCode(cause, 'EINVAL', 'EFBIG')
				? 'A validator rejected it. See .hekafs/rejected for the reason.'
				: 'Check that writes are allowed: hfs_config status',
	});

const placeOf = (root: string, file: string): ResolvedPath =>
	new ResolvedPath(root, Buffer.from(path.relative(root, file)));

interface Permissions {
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
}

/**
 * Opens a file or directory, calls `use`, then sets owner and mode through the descriptor, so that a concurrent rename
 * cannot redirect them.
 */
const openAndGive = (
	full: Buffer,
	flags: number,
	{mode, uid, gid}: Permissions,
	use: (fd: number) => void = () => undefined,
): void => {
	const fd = openSync(full, flags | constants.O_NOFOLLOW, 0o600);
	try {
		use(fd);
		fchownSync(fd, uid, gid);
		fchmodSync(fd, mode);
	} finally {
		closeSync(fd);
	}
};

/**
 * Resolves a path in the tree and calls `use` to write there. Follows no symbolic links, because the owner of a parent
 * directory could use one to redirect root's write.
 * @throws HekafsError HEKAFS_REFUSED if resolving or writing fails.
 */
const writeAt = <T>(root: string, file: string, use: (place: ResolvedPath) => T): T => {
	try {
		using place = placeOf(root, file);
		return use(place);
	} catch (error) {
		throw notWritten(file, error);
	}
};

/**
 * Creates directories with mode 0700, calls `fill`, then restores their former owners and modes. That goes innermost
 * first, so that a user who can enter a directory sees it complete. It also happens if `fill` fails, because a second
 * run would find the directories and skip them.
 * @param directories Absolute paths, outermost first.
 * @param log Receives one line per directory.
 * @returns The directories whose former owner and mode are unknown; they stay accessible to root only.
 * @throws HekafsError HEKAFS_REFUSED if a directory cannot be created or its owner set; any error of `fill`.
 */
export const withDirectories = async (
	root: string,
	directories: readonly string[],
	gone: GoneNames,
	{fill, say}: {readonly fill: () => void | Promise<void>; readonly say: (line: string) => void},
): Promise<readonly string[]> => {
	/** Inode numbers by path, to detect a directory that a user has swapped in by renaming. */
	const made = new Map<string, bigint>();
	const closed: string[] = [];
	const problems: unknown[] = [];
	try {
		for (const directory of directories) {
			writeAt(root, directory, ({full}) => {
				mkdirSync(full, {mode: CLOSED});
				made.set(directory, inoAt(full));
			});
		}
		await fill();
	} finally {
		for (const [directory, ino] of [...made].toReversed()) {
			const was = gone.get(directory)?.directory;
			const begin = `Created directory ${shownOf(directory)}`;
			try {
				if (was !== undefined)
					writeAt(root, directory, ({full}) =>
						openAndGive(full, constants.O_RDONLY | constants.O_DIRECTORY, was, fd => requireSame(fd, ino)),
					);
			} catch (error) {
				problems.push(error);
				// A second run would find the directory and skip it, so print the manual fix.
				const {uid, gid, mode} = was!;
				say(
					`${begin}, still for root only. Once writes are allowed, run: chown ${uid}:${gid}, chmod ${mode.toString(8)}`,
				);
				continue;
			}
			if (was === undefined) closed.push(directory);
			say(
				was === undefined
					? `${begin} for root only: its former owner and mode are unknown. Set them manually.`
					: `${begin} with its former owner and mode.`,
			);
		}
	}
	if (problems.length > 0) throw problems[0];
	return closed;
};

/**
 * Returns EXIT.degraded if the restore left anything to fix, so that scripts notice.
 * @param left Lists of leftovers, such as root-only directories and skipped files.
 */
export const exitOfRestore = (...left: ReadonlyArray<readonly unknown[]>): ExitCode =>
	left.every(({length}) => length === 0) ? EXIT.ok : EXIT.degraded;

/**
 * Writes a version atomically, with its owner and mode.
 * @param file Absolute path below `root`.
 * @param isNew If true, an existing file is not replaced.
 * @returns False if `isNew` is set and the file exists.
 * @throws HekafsError HEKAFS_REFUSED if the write fails.
 */
export const putVersion = (
	root: string,
	file: string,
	version: Permissions,
	{content, isNew}: {readonly content: Buffer; readonly isNew: boolean},
): boolean =>
	writeAt(root, file, place => {
		const temporary = place.beside(`.${randomUUID()}.restore`);
		try {
			const {O_WRONLY, O_CREAT, O_EXCL} = constants;
			openAndGive(temporary, O_WRONLY | O_CREAT | O_EXCL, version, fd => writeFileSync(fd, content));
			// GlusterFS has no RENAME_NOREPLACE.
			if (isNew) linkSync(temporary, place.full);
			else renameSync(temporary, place.full);
			return true;
		} catch (error) {
			if (isNew && isCode(error, 'EEXIST')) return false;
			throw error;
		} finally {
			rmSync(temporary, {force: true});
		}
	});

interface RestoreRemovedOptions {
	readonly dryRun: boolean;
	/** Asks for confirmation; rejects if the user declines. */
	readonly confirm: () => Promise<void>;
}

/** A missing file and its newest version. */
interface Absent {
	readonly file: string;
	readonly version: Version;
}

/** The errors of `fetchVersion` for a version that has been pruned. */
const NOT_KEPT = new Set<HekafsErrorCode>(['HEKAFS_REFUSED', 'HEKAFS_STATE_INVALID']);

/** A file that cannot be restored. */
interface SkippedFile {
	readonly path: string;
	readonly why: string;
}

/**
 * Finds the versions whose files are missing. A file that is reachable through a symbolic link counts as present, as
 * when a directory was renamed and a link has its former name. A missing file behind a link cannot be restored.
 * @param top Absolute path that the versions were requested for.
 * @returns The files to restore, and those to skip with the reason.
 */
export const absentAmong = (
	versions: readonly Version[],
	{root, top}: {readonly root: string; readonly top: string},
): {readonly absent: readonly Absent[]; readonly left: readonly SkippedFile[]} => {
	const absent: Absent[] = [];
	const left: SkippedFile[] = [];
	for (const version of versions) {
		// hekafsd 0.2.0, which may still be running, sends no `pathBytes`.
		const own =
			version.pathBytes === '' ? Buffer.from(version.path) : Buffer.from(version.pathBytes, 'base64');
		if (!isUtf8(own)) {
			if (version.removed) left.push({path: version.path, why: 'its name is not UTF-8'});
			continue;
		}
		const file = version.path === '' ? top : path.join(root, own.toString());
		try {
			using place = placeOf(root, file);
			if (lstatSync(place.full, {throwIfNoEntry: false}) === undefined) absent.push({file, version});
		} catch (error) {
			if (isCode(error, 'ENOENT')) absent.push({file, version});
			else if (!isCode(error, 'ENOTDIR')) throw error;
			else if (!existsSync(file))
				left.push({path: shownOf(path.relative(root, file)), why: 'a parent is no longer a directory'});
		}
	}
	return {absent, left};
};

/**
 * `hfs_config restore PATH` without a version: restores the newest version of each deleted file at or below PATH.
 * @throws HekafsError HEKAFS_REFUSED if no file is missing, or writes are refused.
 */
const restoreRemoved = async (
	context: CommandContext,
	what: string,
	{dryRun, confirm}: RestoreRemovedOptions,
): Promise<ExitCode> => {
	const {mountpoint: root} = (await fetchStatusAtRest(context)).report;
	const versions = await fetchVersions(context, what);
	// A directory yields the newest version of each file, with its path. A file yields all its versions, oldest first.
	const ofFile = versions.filter(version => version.path === '').slice(-1);
	const top = path.resolve(root, what);
	const {absent, left: unmakeable} = absentAmong(ofFile.length > 0 ? ofFile : versions, {root, top});
	const left = [...unmakeable];
	const files = absent.map(({file}) => file);
	const gone = await fetchGone(context, [...files, ...missingAbove(files)]);
	/** Whether the file, or a directory above it, was renamed. */
	const wasRenamed = (file: string): boolean =>
		file !== top && (gone.get(file)?.renamed === true || wasRenamed(path.dirname(file)));
	const missing = absent.filter(({file}) => !wasRenamed(file));
	const nameOf = (file: string): string => shownOf(path.relative(root, file));
	const out = (text: string): void => (context.json() ? undefined : context.terminal.out(text));
	if (missing.length === 0 && left.length === 0)
		throw new HekafsError('HEKAFS_REFUSED', `no deleted files at ${what}`, {
			remedy:
				'To revert a change or restore a renamed file, use PATH@VERSION. List the versions with: hfs_config history PATH',
		});
	for (const {file, version} of missing) out(`create  ${nameOf(file)}, as of ${version.time}\n`);
	for (const {path: of, why} of left) out(`Cannot restore ${of}: ${why}\n`);
	if (missing.length < absent.length)
		out(`Skipped ${formatCount(absent.length - missing.length, 'renamed file')}.\n`);
	const tell = (restored: readonly Absent[], closed: readonly string[]): void => {
		const told = restored.map(({file, version: {time, version}}) => ({path: nameOf(file), time, version}));
		if (context.json()) context.terminal.out(toJsonText({files: told, closed, left}));
	};
	if (dryRun) {
		tell(missing, []);
		return EXIT.ok;
	}
	if (missing.length > 0) await confirm();
	// Fetch all contents first: each restored file adds a version, which may prune others from the history.
	const contents = new Map<Version, Buffer>();
	for (const {file, version} of missing)
		try {
			contents.set(version, (await fetchVersion(context, `${file}@${version.version}`)).content);
		} catch (error) {
			if (!(error instanceof HekafsError) || !NOT_KEPT.has(error.code)) throw error;
			const why = 'its content is no longer in the history';
			left.push({path: nameOf(file), why});
			out(`Cannot restore ${nameOf(file)}: ${why}\n`);
		}
	const restored: Absent[] = [];
	const directories = missingAbove(
		missing.flatMap(({file, version}) => (contents.has(version) ? [file] : [])),
	);
	const closed = await withDirectories(root, directories, gone, {
		say: line => out(`${line}\n`),
		fill() {
			for (const each of missing) {
				const {file, version} = each;
				const content = contents.get(version);
				if (content === undefined) continue;
				if (putVersion(root, file, version, {content, isNew: true})) restored.push(each);
				else out(`Skipped ${nameOf(file)}: it exists again.\n`);
			}
		},
	});
	tell(restored, closed);
	out(
		`Restored ${formatCount(restored.length, 'file')}. The history does not cover empty directories, links, or files above 512 KiB.\n`,
	);
	return exitOfRestore(closed, left);
};

interface RestoreFlags {
	readonly dryRun?: boolean;
	readonly yes?: boolean;
	readonly delete?: boolean;
	readonly keep?: string;
}

const restoreVersion = async (
	context: CommandContext,
	what: string,
	{dryRun = false}: RestoreFlags,
): Promise<ExitCode> => {
	const {mountpoint: root} = (await fetchStatusAtRest(context)).report;
	const {content, file, version} = await fetchVersion(context, what);
	const isThere = await requireKept(context, Buffer.from(file));
	const lines: string[] = [];
	const say = (line: string): void => {
		lines.push(line);
		if (!context.json()) context.terminal.out(`${line}\n`);
	};
	const tell = (closed: readonly string[]): ExitCode => {
		if (context.json()) context.terminal.out(toJsonText({text: lines.join('\n'), closed}));
		return exitOfRestore(closed);
	};
	if (dryRun) {
		say(`${isThere ? 'replace' : 'create '} ${file}, as of ${version.time}`);
		return tell([]);
	}
	const directories = missingAbove([file]);
	const closed = await withDirectories(root, directories, await fetchGone(context, directories), {
		fill() {
			if (!putVersion(root, file, version, {content, isNew: !isThere}))
				throw new HekafsError(
					'HEKAFS_REFUSED',
					`${file} was created during the restore and was not replaced`,
					{
						remedy: 'Check the file, then run the command again.',
					},
				);
			say(`Restored ${file} to its version of ${version.time}`);
		},
		say,
	});
	return tell(closed);
};

const changeText = ({what, path: name, kind, linkOf}: RestoreAction): string => {
	const shown = name === '' ? '.' : latin1Text(name);
	const action = (what === 'make' ? 'create' : what).padEnd(7);
	if (linkOf !== undefined) return `${action} ${shown}, as a hard link to ${latin1Text(linkOf)}\n`;
	return `${action} ${shown}${kind === 'directory' ? '/' : ''}\n`;
};

const countsOf = (changes: readonly RestoreAction[]): Readonly<Record<RestoreAction['what'], number>> => {
	const count = (what: RestoreAction['what']): number =>
		changes.filter(change => change.what === what).length;
	return {make: count('make'), replace: count('replace'), adjust: count('adjust'), remove: count('remove')};
};

const countsText = (unpacked: Unpacked): string => {
	const {make, replace: replaced, adjust, remove} = countsOf(unpacked.plan.changes);
	const extra = unpacked.plan.extra.length;
	return [
		`${make} to create, ${replaced} to replace, ${formatCount(adjust, 'directory', 'directories')} to adjust, ${remove} to remove, ${unpacked.plan.same} unchanged`,
		...(extra === 0 ? [] : [`${extra} not in the archive (use --delete to remove)`]),
	].join('; ');
};

/**
 * Asks the user to confirm the restore.
 * @param command The command line to suggest if there is no terminal.
 * @throws HekafsError HEKAFS_USAGE without a terminal; HEKAFS_REFUSED if the user declines.
 */
const confirm = async ({terminal, signal}: CommandContext, again: string): Promise<void> => {
	const typed = await terminal.ask('Type restore to continue: ', signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', 'confirmation required, but stdin is not a terminal', {
			remedy: `Preview the changes with --dry-run, then run: ${again} --yes`,
		});
	if (typed.trim() !== 'restore')
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: expected 'restore', got '${typed.trim()}'`, {
			remedy: 'Nothing was changed.',
		});
};

/** Returns the path for the safety backup of the current tree. */
const keptFile = (file: string, directory: string): string => {
	const time = new Date().toISOString().replaceAll(/[:.]/g, '-');
	const ending = /(\.tar(\.zst|\.gz)?|\.tgz)$/.exec(file)![0];
	return path.join(directory, `before-restore-${time}${ending}`);
};

const writableRoot = async (context: CommandContext, dryRun: boolean): Promise<string> => {
	const {report} = await fetchStatusAtRest(context);
	if (report.gate.state === 'open' || dryRun) return report.mountpoint;
	throw new HekafsError('HEKAFS_REFUSED', 'cannot restore while writes are refused', {
		remedy: 'Nothing was changed. For the cause, run: hfs_config status',
	});
};

const tellChanges = (context: CommandContext, unpacked: Unpacked, {kept, left}: CarriedOut): void => {
	const {plan} = unpacked;
	if (!context.json()) return;
	context.terminal.out(
		toJsonText({
			changes: plan.changes.map(change => ({
				what: change.what,
				path: latin1Text(change.path),
				kind: change.kind,
				linkOf: change.linkOf === undefined ? null : latin1Text(change.linkOf),
			})),
			same: plan.same,
			extra: plan.extra.map(latin1Text),
			kept,
			left: left.map(latin1Text),
		}),
	);
};

interface CarriedOut {
	/** Path of the safety backup; null if none was needed. */
	readonly kept: string | null;
	/**
	 * Paths (latin1 strings of bytes) that were skipped because they changed concurrently or a validator rejected them.
	 */
	readonly left: readonly string[];
}

/** Prints the changes, asks for confirmation, backs up the current tree, and applies the changes. */
const carryOut = async (
	context: CommandContext,
	unpacked: Unpacked,
	file: string,
	options: RestoreFlags,
): Promise<CarriedOut> => {
	const {changes} = unpacked.plan;
	const out = (text: string): void => (context.json() ? undefined : context.terminal.out(text));
	out(changes.map(changeText).join(''));
	out(`${countsText(unpacked)}\n`);
	if (options.dryRun === true || changes.length === 0) return {kept: null, left: []};
	if (options.yes !== true) {
		const more = [
			options.delete === true ? ' --delete' : '',
			options.keep === undefined ? '' : ` --keep ${options.keep}`,
		];
		await confirm(context, `hfs_config restore ${file}${more.join('')}`);
	}
	let kept: string | null = null;
	if (changes.some(({what}) => what !== 'make')) {
		kept = keptFile(file, options.keep ?? path.dirname(file));
		// The safety backup need not be consistent, because the restore skips files that change concurrently.
		const {warnings} = await backUp(context, {file: kept, waitMs: 0, anyMoment: true});
		for (const line of warnings) context.terminal.err(`hfs_config: ${kept}: ${line}\n`);
		out(`Saved the current tree to ${kept}\n`);
	}
	const left = await unpacked.apply();
	for (const each of left)
		out(
			`Skipped ${latin1Text(each)}: it changed during the restore, or a validator rejected it (see .hekafs/rejected).\n`,
		);
	out(`Restored from ${file}\n`);
	return {kept, left};
};

const restoreArchive = async (
	context: CommandContext,
	given: string,
	options: RestoreFlags,
): Promise<ExitCode> => {
	const file = parsePath(given);
	const progress = progressOn(context.terminal);
	try {
		const root = await writableRoot(context, options.dryRun ?? false);
		using unpacked = await Unpacked.read({
			file,
			compression: compressionOf(file)!,
			root,
			remove: options.delete ?? false,
			signal: context.signal,
			progress: (text, done, total) => progress.step(text, done, total),
		});
		progress.clear();
		const blocked = unpacked.plan.inTheWay[0];
		if (blocked !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${latin1Text(blocked)} is a directory, but has another type in the archive`,
				{remedy: 'Move it away, or use --delete to remove it. Nothing was changed.'},
			);
		const done = await carryOut(context, unpacked, file, options);
		tellChanges(context, unpacked, done);
		return exitOfRestore(done.left);
	} finally {
		progress.clear();
	}
};

/** Registers `hfs_config restore`. */
export const addRestore: AddCommand = (program, context) => {
	program
		.command('restore')
		.description('Restore a version of a file, deleted files, or the whole tree from a backup')
		.argument(
			'<path@version|path|file>',
			'a version from `history`, a path with deleted files, or a backup archive (.tar.zst, .tar.gz or .tar)',
		)
		.option('--dry-run', 'show the changes without applying them')
		.option('--yes', 'skip the confirmation')
		.option('--delete', 'with an archive: also remove files that are not in it')
		.option(
			'--keep <dir>',
			'with an archive: where to save the current tree first (default: next to the archive)',
			parsePath,
		)
		.addHelpText(
			'after',
			`
PATH@VERSION restores one version with its owner and mode. The replaced content
stays in the history. PATH@-1 is the version before the current one.

PATH restores all deleted files at or below it, and skips renamed ones. Missing
directories get their former owner and mode. If the journal no longer has those,
the directory is accessible to root only, and the exit code is 3. It is also 3
if a file cannot be restored, for example behind a symbolic link.

An archive is verified completely, and the current tree is saved to another
archive, before anything changes. Each file is replaced atomically, with owner,
mode, times, extended attributes and hard links. If the restore is interrupted,
run it again.

Examples: revert a file; undelete a directory; preview and restore a backup
  hfs_config restore tenants/XYZZY/uid_range@3f2a91c0
  hfs_config restore tenants/XYZZY
  hfs_config restore /root/before.tar.zst --dry-run
  hfs_config restore /root/before.tar.zst --delete`,
		)
		.action(
			context.ends(async (given: string, options: RestoreFlags) => {
				if (compressionOf(given) !== undefined) return restoreArchive(context, given, options);
				const flag = (['delete', 'keep'] as const).find(name => options[name] !== undefined);
				if (flag !== undefined)
					throw new HekafsError('HEKAFS_USAGE', `--${flag} applies only to archives`, {
						remedy: 'Archives are FILE.tar.zst, FILE.tar.gz or FILE.tar. See: hfs_config restore --help',
					});
				const what = await fromHere(context, given);
				if (/@([0-9a-f]+|-\d+)$/.test(what)) return restoreVersion(context, what, options);
				return restoreRemoved(context, what, {
					dryRun: options.dryRun ?? false,
					confirm: async () =>
						options.yes === true ? undefined : confirm(context, `hfs_config restore ${what}`),
				});
			}),
		);
};
