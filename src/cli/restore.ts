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
import {hasErrorCode} from '../posix/errno.ts';
import {detectCompression, ENCRYPTED_EXTENSION} from '../backup/archive.ts';
import {type RestoreAction} from '../backup/restore-plan.ts';
import {readInodeNumber, requireSameInode} from '../backup/apply-restore.ts';
import {ExtractedArchive} from '../backup/restore.ts';
import {EXIT, type ExitCode, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {toJsonText} from '../http/responses.ts';
import {escapePath} from '../journal/log.ts';
import {decodeJson} from '../membership/decode.ts';
import {parsePath} from '../settings/config-values.ts';
import type {BytePath} from '../util/byte-path.ts';
import {runBackup, formatBytePath} from './backup.ts';
import {type RegisterCommand, type CommandContext, runOperation} from './context.ts';
import {
	fetchVersion,
	fetchVersions,
	resolvePathArgument,
	requireInHistory,
	type FileVersion,
} from './history.ts';
import {fetchStableStatus} from './status.ts';
import {formatCount} from './format.ts';
import {createProgressDisplay, limitProgress} from './terminal.ts';

const MAX_LINE_BYTES = 64 * 1024;
const ROOT_ONLY_MODE = 0o700;

const missingPathSchema = z.object({
	path: z.string(),
	renamed: z.boolean(),
	directory: z
		.object({mode: z.int().min(0).max(0o7777), uid: z.int().nonnegative(), gid: z.int().nonnegative()})
		.optional(),
});
/**
 * What the journals record about a missing path: whether it was renamed and, for a directory, its last owner and mode.
 */
type MissingPathInfo = Omit<z.infer<typeof missingPathSchema>, 'path'>;
type MissingPaths = ReadonlyMap<string, MissingPathInfo>;

/** Looks up missing paths in the journals. */
const fetchMissingPaths = async (
	context: CommandContext,
	paths: readonly string[],
): Promise<MissingPaths> => {
	const missingPaths = new Map<string, MissingPathInfo>();
	if (paths.length === 0) return missingPaths;
	await runOperation(context, '/v1/gone', {paths}, line => {
		const decoded = decodeJson(Buffer.from(line), missingPathSchema, MAX_LINE_BYTES);
		if (!decoded.ok)
			throw new HekafsError('HEKAFS_PEER_INVALID', `invalid response from hekafsd: ${decoded.problem}`);
		missingPaths.set(decoded.value.path, decoded.value);
	});
	return missingPaths;
};

/** Lists the missing ancestor directories of the files (absolute paths), outermost first. */
export const findMissingAncestors = (files: readonly string[]): readonly string[] => {
	const missing = new Set<string>();
	for (const file of files)
		for (
			let ancestor = path.dirname(file);
			!missing.has(ancestor) && lstatSync(ancestor, {throwIfNoEntry: false}) === undefined;
			ancestor = path.dirname(ancestor)
		)
			missing.add(ancestor);
	return [...missing].toSorted();
};

/** Escapes a path for display. */
const displayPath = (file: string): string => escapePath(Buffer.from(file));

const writeError = (file: string, cause: unknown): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot write ${displayPath(file)}`, {
		cause,
		remedy: hasErrorCode(cause, 'ENOTDIR', 'ELOOP')
			? 'One of its parent directories is now a file or a symbolic link. Move that away first.'
			: hasErrorCode(cause, 'EINVAL', 'EFBIG')
				? 'A validator rejected it. See .hekafs/rejected for the reason.'
				: 'Check that writes are allowed: hfs_config status',
	});

const resolveInTree = (root: string, file: string): ResolvedPath =>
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
const openAndSetOwner = (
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
const writeAt = <T>(root: string, file: string, use: (resolved: ResolvedPath) => T): T => {
	try {
		using resolved = resolveInTree(root, file);
		return use(resolved);
	} catch (error) {
		throw writeError(file, error);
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
	missingPaths: MissingPaths,
	{fill, log}: {readonly fill: () => void | Promise<void>; readonly log: (line: string) => void},
): Promise<readonly string[]> => {
	/** Inode numbers by path, to detect a directory that a user has swapped in by renaming. */
	const created = new Map<string, bigint>();
	const closed: string[] = [];
	const problems: unknown[] = [];
	try {
		for (const directory of directories) {
			writeAt(root, directory, ({full}) => {
				mkdirSync(full, {mode: ROOT_ONLY_MODE});
				created.set(directory, readInodeNumber(full));
			});
		}
		await fill();
	} finally {
		for (const [directory, ino] of [...created].toReversed()) {
			const former = missingPaths.get(directory)?.directory;
			const prefix = `Created directory ${displayPath(directory)}`;
			try {
				if (former !== undefined)
					writeAt(root, directory, ({full}) =>
						openAndSetOwner(full, constants.O_RDONLY | constants.O_DIRECTORY, former, fd =>
							requireSameInode(fd, ino),
						),
					);
			} catch (error) {
				problems.push(error);
				// A second run would find the directory and skip it, so print the manual fix.
				const {uid, gid, mode} = former!;
				log(
					`${prefix}, still for root only. Once writes are allowed, run: chown ${uid}:${gid}, chmod ${mode.toString(8)}`,
				);
				continue;
			}
			if (former === undefined) closed.push(directory);
			log(
				former === undefined
					? `${prefix} for root only: its former owner and mode are unknown. Set them manually.`
					: `${prefix} with its former owner and mode.`,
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
export const restoreExitCode = (...left: ReadonlyArray<readonly unknown[]>): ExitCode =>
	left.every(({length}) => length === 0) ? EXIT.ok : EXIT.degraded;

/**
 * Writes a version atomically, with its owner and mode.
 * @param file Absolute path below `root`.
 * @param isNew If true, an existing file is not replaced.
 * @returns False if `isNew` is set and the file exists.
 * @throws HekafsError HEKAFS_REFUSED if the write fails.
 */
export const writeVersion = (
	root: string,
	file: string,
	version: Permissions,
	{content, isNew}: {readonly content: Buffer; readonly isNew: boolean},
): boolean =>
	writeAt(root, file, resolved => {
		const temporary = resolved.siblingPath(`.${randomUUID()}.restore`);
		try {
			const {O_WRONLY, O_CREAT, O_EXCL} = constants;
			openAndSetOwner(temporary, O_WRONLY | O_CREAT | O_EXCL, version, fd => writeFileSync(fd, content));
			// GlusterFS has no RENAME_NOREPLACE.
			if (isNew) linkSync(temporary, resolved.full);
			else renameSync(temporary, resolved.full);
			return true;
		} catch (error) {
			if (isNew && hasErrorCode(error, 'EEXIST')) return false;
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
interface MissingFile {
	readonly file: string;
	readonly version: FileVersion;
}

/** The errors of `fetchVersion` for a version that has been pruned. */
const PRUNED_CODES = new Set<HekafsErrorCode>(['HEKAFS_REFUSED', 'HEKAFS_STATE_INVALID']);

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
export const findMissingFiles = (
	versions: readonly FileVersion[],
	{root, top}: {readonly root: string; readonly top: string},
): {readonly absent: readonly MissingFile[]; readonly left: readonly SkippedFile[]} => {
	const absent: MissingFile[] = [];
	const left: SkippedFile[] = [];
	for (const version of versions) {
		// hekafsd 0.2.0, which may still be running, sends no `pathBytes`.
		const relativePath =
			version.pathBytes === '' ? Buffer.from(version.path) : Buffer.from(version.pathBytes, 'base64');
		if (!isUtf8(relativePath)) {
			if (version.removed) left.push({path: version.path, why: 'its name is not UTF-8'});
			continue;
		}
		const file = version.path === '' ? top : path.join(root, relativePath.toString());
		try {
			using resolved = resolveInTree(root, file);
			if (lstatSync(resolved.full, {throwIfNoEntry: false}) === undefined) absent.push({file, version});
		} catch (error) {
			if (hasErrorCode(error, 'ENOENT')) absent.push({file, version});
			else if (!hasErrorCode(error, 'ENOTDIR')) throw error;
			else if (!existsSync(file))
				left.push({path: displayPath(path.relative(root, file)), why: 'a parent is no longer a directory'});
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
	target: string,
	{dryRun, confirm}: RestoreRemovedOptions,
): Promise<ExitCode> => {
	const {mountpoint: root} = (await fetchStableStatus(context)).report;
	const versions = await fetchVersions(context, target);
	// A directory yields the newest version of each file, with its path. A file yields all its versions, oldest first.
	const fileVersions = versions.filter(version => version.path === '').slice(-1);
	const top = path.resolve(root, target);
	const {absent, left: unrestorable} = findMissingFiles(fileVersions.length > 0 ? fileVersions : versions, {
		root,
		top,
	});
	const left = [...unrestorable];
	const files = absent.map(({file}) => file);
	const missingPaths = await fetchMissingPaths(context, [...files, ...findMissingAncestors(files)]);
	/** Whether the file, or a directory above it, was renamed. */
	const wasRenamed = (file: string): boolean =>
		file !== top && (missingPaths.get(file)?.renamed === true || wasRenamed(path.dirname(file)));
	const missing = absent.filter(({file}) => !wasRenamed(file));
	const displayName = (file: string): string => displayPath(path.relative(root, file));
	const out = (text: string): void => (context.json() ? undefined : context.terminal.out(text));
	if (missing.length === 0 && left.length === 0)
		throw new HekafsError('HEKAFS_REFUSED', `no deleted files at ${target}`, {
			remedy:
				'To revert a change or restore a renamed file, use PATH@VERSION. List the versions with: hfs_config history PATH',
		});
	for (const {file, version} of missing) out(`create  ${displayName(file)}, as of ${version.time}\n`);
	for (const {path: skippedPath, why} of left) out(`Cannot restore ${skippedPath}: ${why}\n`);
	if (missing.length < absent.length)
		out(`Skipped ${formatCount(absent.length - missing.length, 'renamed file')}.\n`);
	const printResult = (restored: readonly MissingFile[], closed: readonly string[]): void => {
		const restoredFiles = restored.map(({file, version: {time, version}}) => ({
			path: displayName(file),
			time,
			version,
		}));
		if (context.json()) context.terminal.out(toJsonText({files: restoredFiles, closed, left}));
	};
	if (dryRun) {
		printResult(missing, []);
		return EXIT.ok;
	}
	if (missing.length > 0) await confirm();
	// Fetch all contents first: each restored file adds a version, which may prune others from the history.
	const contents = new Map<FileVersion, Buffer>();
	for (const {file, version} of missing)
		try {
			contents.set(version, (await fetchVersion(context, `${file}@${version.version}`)).content);
		} catch (error) {
			if (!(error instanceof HekafsError) || !PRUNED_CODES.has(error.code)) throw error;
			const why = 'its content is no longer in the history';
			left.push({path: displayName(file), why});
			out(`Cannot restore ${displayName(file)}: ${why}\n`);
		}
	const restored: MissingFile[] = [];
	const directories = findMissingAncestors(
		missing.flatMap(({file, version}) => (contents.has(version) ? [file] : [])),
	);
	const closed = await withDirectories(root, directories, missingPaths, {
		log: line => out(`${line}\n`),
		fill() {
			for (const each of missing) {
				const {file, version} = each;
				const content = contents.get(version);
				if (content === undefined) continue;
				if (writeVersion(root, file, version, {content, isNew: true})) restored.push(each);
				else out(`Skipped ${displayName(file)}: it exists again.\n`);
			}
		},
	});
	printResult(restored, closed);
	out(
		`Restored ${formatCount(restored.length, 'file')}. The history does not cover empty directories, links, or files above 512 KiB.\n`,
	);
	return restoreExitCode(closed, left);
};

interface RestoreFlags {
	readonly dryRun?: boolean;
	readonly yes?: boolean;
	readonly delete?: boolean;
	readonly keep?: string;
	readonly identity?: string;
}

const restoreVersion = async (
	context: CommandContext,
	spec: string,
	{dryRun = false}: RestoreFlags,
): Promise<ExitCode> => {
	const {mountpoint: root} = (await fetchStableStatus(context)).report;
	const {content, file, version} = await fetchVersion(context, spec);
	const exists = await requireInHistory(context, Buffer.from(file));
	const lines: string[] = [];
	const log = (line: string): void => {
		lines.push(line);
		if (!context.json()) context.terminal.out(`${line}\n`);
	};
	const printResult = (closed: readonly string[]): ExitCode => {
		if (context.json()) context.terminal.out(toJsonText({text: lines.join('\n'), closed}));
		return restoreExitCode(closed);
	};
	if (dryRun) {
		log(`${exists ? 'replace' : 'create '} ${file}, as of ${version.time}`);
		return printResult([]);
	}
	const directories = findMissingAncestors([file]);
	const closed = await withDirectories(root, directories, await fetchMissingPaths(context, directories), {
		fill() {
			if (!writeVersion(root, file, version, {content, isNew: !exists}))
				throw new HekafsError(
					'HEKAFS_REFUSED',
					`${file} was created during the restore and was not replaced`,
					{
						remedy: 'Check the file, then run the command again.',
					},
				);
			log(`Restored ${file} to the version from ${version.time}`);
		},
		log,
	});
	return printResult(closed);
};

const formatChange = ({what, path: name, kind, linkOf}: RestoreAction): string => {
	const shown = name === '' ? '.' : formatBytePath(name);
	const action = (what === 'make' ? 'create' : what).padEnd(7);
	if (linkOf !== undefined) return `${action} ${shown}, as a hard link to ${formatBytePath(linkOf)}\n`;
	return `${action} ${shown}${kind === 'directory' ? '/' : ''}\n`;
};

const countChanges = (changes: readonly RestoreAction[]): Readonly<Record<RestoreAction['what'], number>> => {
	const count = (what: RestoreAction['what']): number =>
		changes.filter(change => change.what === what).length;
	return {make: count('make'), replace: count('replace'), adjust: count('adjust'), remove: count('remove')};
};

const formatCounts = (unpacked: ExtractedArchive): string => {
	const {make, replace: replaced, adjust, remove} = countChanges(unpacked.plan.changes);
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
const confirm = async ({terminal, signal}: CommandContext, command: string): Promise<void> => {
	const typed = await terminal.ask('Type restore to continue: ', signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', 'confirmation required, but stdin is not a terminal', {
			remedy: `Preview the changes with --dry-run, then run: ${command} --yes`,
		});
	if (typed.trim() !== 'restore')
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: expected 'restore', got '${typed.trim()}'`, {
			remedy: 'Nothing was changed.',
		});
};

/** Long enough for the mirror to catch up with the change that is about to be undone. */
const SAFETY_BACKUP_WAIT_MS = 3000;

/** Returns the path for the safety backup of the current tree. */
const safetyBackupPath = (file: string, directory: string): string => {
	const time = new Date().toISOString().replaceAll(/[:.]/g, '-');
	const extension = /(\.tar(\.zst|\.gz)?|\.tgz)(\.age)?$/.exec(file)![0];
	return path.join(directory, `before-restore-${time}${extension}`);
};

const requireWritableRoot = async (context: CommandContext, dryRun: boolean): Promise<string> => {
	const {report} = await fetchStableStatus(context);
	if (report.gate.state === 'open' || dryRun) return report.mountpoint;
	throw new HekafsError('HEKAFS_REFUSED', 'cannot restore while writes are refused', {
		remedy: 'Nothing was changed. For the cause, run: hfs_config status',
	});
};

const printChangesJson = (
	context: CommandContext,
	unpacked: ExtractedArchive,
	{kept, left}: ArchiveRestoreResult,
): void => {
	const {plan} = unpacked;
	if (!context.json()) return;
	context.terminal.out(
		toJsonText({
			changes: plan.changes.map(change => ({
				what: change.what,
				path: formatBytePath(change.path),
				kind: change.kind,
				linkOf: change.linkOf === undefined ? null : formatBytePath(change.linkOf),
			})),
			same: plan.same,
			extra: plan.extra.map(formatBytePath),
			kept,
			left: left.map(formatBytePath),
		}),
	);
};

interface ArchiveRestoreResult {
	/** Path of the safety backup; null if none was needed. */
	readonly kept: string | null;
	/**
	 * Paths that were skipped because they changed concurrently or a validator rejected them.
	 */
	readonly left: readonly BytePath[];
}

/** Prints the changes, asks for confirmation, backs up the current tree, and applies the changes. */
const applyArchive = async (
	context: CommandContext,
	unpacked: ExtractedArchive,
	file: string,
	options: RestoreFlags,
): Promise<ArchiveRestoreResult> => {
	const {changes} = unpacked.plan;
	const out = (text: string): void => (context.json() ? undefined : context.terminal.out(text));
	out(changes.map(formatChange).join(''));
	out(`${formatCounts(unpacked)}\n`);
	if (options.dryRun === true || changes.length === 0) return {kept: null, left: []};
	if (options.yes !== true) {
		const extraFlags = [
			options.delete === true ? ' --delete' : '',
			options.keep === undefined ? '' : ` --keep ${options.keep}`,
			options.identity === undefined ? '' : ` --identity ${options.identity}`,
		];
		await confirm(context, `hfs_config restore ${file}${extraFlags.join('')}`);
	}
	let kept: string | null = null;
	if (changes.some(({what}) => what !== 'make')) {
		const saved = (kept = safetyBackupPath(file, options.keep ?? path.dirname(file)));
		await runBackup(context, {
			file: saved,
			// The directory of an encrypted archive must not receive the secrets in plain text.
			recipients: options.identity === undefined ? undefined : {identity: [options.identity]},
			waitMs: SAFETY_BACKUP_WAIT_MS,
			// The restore skips files that change concurrently.
			anyMoment: true,
			// Damaged files must not prevent the restore that replaces them.
			verify: false,
			warn: text => context.terminal.err(`hfs_config: ${saved}: ${text}\n`),
		});
		out(`Saved the current tree to ${kept}\n`);
	}
	const left = await unpacked.apply();
	for (const each of left)
		out(
			`Skipped ${formatBytePath(each)}: it changed during the restore, or a validator rejected it (see .hekafs/rejected).\n`,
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
	if (file.endsWith(ENCRYPTED_EXTENSION) !== (options.identity !== undefined))
		throw new HekafsError(
			'HEKAFS_USAGE',
			options.identity === undefined
				? `${file} is encrypted, but --identity is missing`
				: `--identity applies only to archives that end in ${ENCRYPTED_EXTENSION}`,
			{
				remedy: 'For example: hfs_config restore FILE.tar.zst.age --identity KEY_FILE',
			},
		);
	const progress = createProgressDisplay(context.terminal);
	try {
		const root = await requireWritableRoot(context, options.dryRun ?? false);
		using unpacked = await ExtractedArchive.read({
			file,
			compression: detectCompression(file)!,
			identity: options.identity,
			root,
			remove: options.delete ?? false,
			signal: context.signal,
			progress: limitProgress(progress),
		});
		progress.clear();
		const blocked = unpacked.plan.inTheWay[0];
		if (blocked !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${formatBytePath(blocked)} is a directory, but has another type in the archive`,
				{remedy: 'Move it away, or use --delete to remove it. Nothing was changed.'},
			);
		const done = await applyArchive(context, unpacked, file, options);
		printChangesJson(context, unpacked, done);
		return restoreExitCode(done.left);
	} finally {
		progress.clear();
	}
};

/** Registers `hfs_config restore`. */
export const registerRestore: RegisterCommand = (program, context) => {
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
		.option('--identity <file>', 'with an encrypted archive (.age): the age or SSH private key', parsePath)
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
			context.wrapAction(async (given: string, options: RestoreFlags) => {
				if (detectCompression(given) !== undefined) return restoreArchive(context, given, options);
				const flag = (['delete', 'keep', 'identity'] as const).find(name => options[name] !== undefined);
				if (flag !== undefined)
					throw new HekafsError('HEKAFS_USAGE', `--${flag} applies only to archives`, {
						remedy: 'Archives are FILE.tar.zst, FILE.tar.gz or FILE.tar. See: hfs_config restore --help',
					});
				const what = await resolvePathArgument(context, given);
				if (/@([0-9a-f]+|-\d+)$/.test(what)) return restoreVersion(context, what, options);
				return restoreRemoved(context, what, {
					dryRun: options.dryRun ?? false,
					confirm: async () =>
						options.yes === true ? undefined : confirm(context, `hfs_config restore ${what}`),
				});
			}),
		);
};
