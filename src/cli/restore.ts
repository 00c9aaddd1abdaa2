/** `hfs_config restore`: restores a version of one file, removed files, or the whole tree from an archive of `backup`. */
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
/** The fate of a missing name: whether its file was renamed and, if known, the owner and mode of a directory that had it. */
type Gone = Omit<z.infer<typeof goneSchema>, 'path'>;
type GoneNames = ReadonlyMap<string, Gone>;

/** Asks the journals for the fate of missing names. */
const fetchGone = async (context: CommandContext, paths: readonly string[]): Promise<GoneNames> => {
	const gone = new Map<string, Gone>();
	if (paths.length === 0) return gone;
	await operate(context, '/v1/gone', {paths}, line => {
		const decoded = decodeJson(Buffer.from(line), goneSchema, MAX_LINE_BYTES);
		if (!decoded.ok)
			throw new HekafsError('HEKAFS_PEER_INVALID', `hekafsd's line is not valid: ${decoded.problem}`);
		gone.set(decoded.value.path, decoded.value);
	});
	return gone;
};

/** The missing directories above these files, outermost first. */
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

/** A path for people. */
const shownOf = (file: string): string => pathText(Buffer.from(file));

const notWritten = (file: string, cause: unknown): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${shownOf(file)} can't be written`, {
		cause,
		remedy: isCode(cause, 'ENOTDIR', 'ELOOP')
			? 'A file or a symbolic link has the name of one of its directories: move that away first.'
			: isCode(cause, 'EINVAL', 'EFBIG')
				? 'A validator refuses it: .hekafs/rejected says why.'
				: 'Are writes admitted? Look with: hfs_config status',
	});

const placeOf = (root: string, file: string): ResolvedPath =>
	new ResolvedPath(root, Buffer.from(path.relative(root, file)));

interface Permissions {
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
}

/** Lets `use` work with an open file or directory, then gives that its owner and mode, whatever has its name by now. */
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
 * Lets `use` write at a place of the tree. Follows no symbolic link: the owner of a directory above could lead root elsewhere with one.
 * @throws HekafsError HEKAFS_REFUSED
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
 * Makes directories, outermost first, and lets `fill` put files into them. Then each gets its former owner and mode, innermost first, so
 * that a user who may enter one finds everything below it complete. This also happens when `fill` fails, since the directories exist the
 * next time.
 * @param say called with a line for each
 * @returns the directories whose former owner and mode are unknown; only root can enter them
 */
export const withDirectories = async (
	root: string,
	directories: readonly string[],
	gone: GoneNames,
	{fill, say}: {readonly fill: () => void | Promise<void>; readonly say: (line: string) => void},
): Promise<readonly string[]> => {
	/** With their inode numbers: who may rename one could put somebody else's directory in its place. */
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
			const begin = `${shownOf(directory)} was missing and is made`;
			try {
				if (was !== undefined)
					writeAt(root, directory, ({full}) =>
						openAndGive(full, constants.O_RDONLY | constants.O_DIRECTORY, was, fd => requireSame(fd, ino)),
					);
			} catch (error) {
				problems.push(error);
				// The next run finds the directory, and does not know that this is left to do.
				const {uid, gid, mode} = was!;
				say(
					`${begin}, for root alone still. Once writes are admitted: chown ${uid}:${gid}, chmod ${mode.toString(8)}`,
				);
				continue;
			}
			if (was === undefined) closed.push(directory);
			say(
				was === undefined
					? `${begin}, for root alone: how it was is not known. Set its owner and mode`
					: `${begin}, with its owner and mode`,
			);
		}
	}
	if (problems.length > 0) throw problems[0];
	return closed;
};

/** Scripts must notice that something is left to do. @param left directories that stay closed, files that can't be restored */
export const exitOfRestore = (...left: ReadonlyArray<readonly unknown[]>): ExitCode =>
	left.every(({length}) => length === 0) ? EXIT.ok : EXIT.degraded;

/**
 * Puts a version in its place as a whole, with its owner and mode.
 * @param isNew whether it is to replace nothing
 * @returns whether it is there: false when something else is
 * @throws HekafsError HEKAFS_REFUSED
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
	/** Asks whether to go on; rejects when the answer is no. */
	readonly confirm: () => Promise<void>;
}

/** A file that is not there, in its newest version. */
interface Absent {
	readonly file: string;
	readonly version: Version;
}

/** What `fetchVersion` says of a version that is gone. */
const NOT_KEPT = new Set<HekafsErrorCode>(['HEKAFS_REFUSED', 'HEKAFS_STATE_INVALID']);

/** A file that can't be restored. */
interface SkippedFile {
	readonly path: string;
	readonly why: string;
}

/**
 * Finds which files are not there. One behind a symbolic link counts as there, as when a directory was renamed and a link has its former
 * name; but nothing can be made behind a link.
 * @param top the path that the versions were asked for
 */
export const absentAmong = (
	versions: readonly Version[],
	{root, top}: {readonly root: string; readonly top: string},
): {readonly absent: readonly Absent[]; readonly left: readonly SkippedFile[]} => {
	const absent: Absent[] = [];
	const left: SkippedFile[] = [];
	for (const version of versions) {
		// hekafsd 0.2.0, which may run still, sends the path alone.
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
				left.push({path: shownOf(path.relative(root, file)), why: 'one of its directories is none any more'});
		}
	}
	return {absent, left};
};

/**
 * `hfs_config restore PATH` without a version: restores the files that were removed there, each in its newest version.
 * @throws HekafsError HEKAFS_REFUSED when nothing was removed there, or writes are refused
 */
const restoreRemoved = async (
	context: CommandContext,
	what: string,
	{dryRun, confirm}: RestoreRemovedOptions,
): Promise<ExitCode> => {
	const {mountpoint: root} = (await fetchStatusAtRest(context)).report;
	const versions = await fetchVersions(context, what);
	// For a directory there is one version of each file, with its path; for a file there are all of its versions, newest last.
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
		throw new HekafsError('HEKAFS_REFUSED', `nothing is missing at ${what}`, {
			remedy:
				'To take a change back, or for a file that was renamed, give the version, too: PATH@VERSION, as hfs_config history PATH lists them.',
		});
	for (const {file, version} of missing) out(`make    ${nameOf(file)}, as of ${version.time}\n`);
	for (const {path: of, why} of left) out(`can't make ${of}: ${why}\n`);
	if (missing.length < absent.length)
		out(`${absent.length - missing.length} files that were renamed stay away\n`);
	const tell = (restored: readonly Absent[], closed: readonly string[]): void => {
		const told = restored.map(({file, version: {time, version}}) => ({path: nameOf(file), time, version}));
		if (context.json()) context.terminal.out(toJsonText({files: told, closed, left}));
	};
	if (dryRun) {
		tell(missing, []);
		return EXIT.ok;
	}
	if (missing.length > 0) await confirm();
	// Before anything is written: the history is limited, and each restored file is kept anew.
	const contents = new Map<Version, Buffer>();
	for (const {file, version} of missing)
		try {
			contents.set(version, (await fetchVersion(context, `${file}@${version.version}`)).content);
		} catch (error) {
			if (!(error instanceof HekafsError) || !NOT_KEPT.has(error.code)) throw error;
			const why = 'its content is not kept any more';
			left.push({path: nameOf(file), why});
			out(`can't make ${nameOf(file)}: ${why}\n`);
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
				else out(`${nameOf(file)} is there again and stays\n`);
			}
		},
	});
	tell(restored, closed);
	out(
		`${restored.length} files are back; no history is kept of empty directories, links, and files above 512 KiB\n`,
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
		say(`${isThere ? 'replace' : 'make   '} ${file}, as of ${version.time}`);
		return tell([]);
	}
	const directories = missingAbove([file]);
	const closed = await withDirectories(root, directories, await fetchGone(context, directories), {
		fill() {
			if (!putVersion(root, file, version, {content, isNew: !isThere}))
				throw new HekafsError('HEKAFS_REFUSED', `${file} was made just now, and stays as it is`, {
					remedy: 'Look at it, then run the same again.',
				});
			say(`${file} is as it was at ${version.time}`);
		},
		say,
	});
	return tell(closed);
};

const changeText = ({what, path: name, kind, linkOf}: RestoreAction): string => {
	const shown = name === '' ? '.' : latin1Text(name);
	if (linkOf !== undefined) return `${what.padEnd(7)} ${shown}, as a hard link to ${latin1Text(linkOf)}\n`;
	return `${what.padEnd(7)} ${shown}${kind === 'directory' ? '/' : ''}\n`;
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
		`${make} to make, ${replaced} to replace, ${adjust} directories to adjust, ${remove} to remove, ${unpacked.plan.same} as they should be`,
		...(extra === 0 ? [] : [`${extra} are not in the archive and stay (--delete removes them)`]),
	].join('; ');
};

/** @param again the command to run again when there is no terminal */
const confirm = async ({terminal, signal}: CommandContext, again: string): Promise<void> => {
	const typed = await terminal.ask('Type restore to go on: ', signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', 'this has to be confirmed, and nobody is here to be asked', {
			remedy: `Look with --dry-run, then: ${again} --yes`,
		});
	if (typed.trim() !== 'restore')
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: '${typed.trim()}' was typed, not 'restore'`, {
			remedy: 'Nothing was changed.',
		});
};

/** The file in which the present tree is saved. */
const keptFile = (file: string, directory: string): string => {
	const time = new Date().toISOString().replaceAll(/[:.]/g, '-');
	const ending = /(\.tar(\.zst|\.gz)?|\.tgz)$/.exec(file)![0];
	return path.join(directory, `before-restore-${time}${ending}`);
};

const writableRoot = async (context: CommandContext, dryRun: boolean): Promise<string> => {
	const {report} = await fetchStatusAtRest(context);
	if (report.gate.state === 'open' || dryRun) return report.mountpoint;
	throw new HekafsError('HEKAFS_REFUSED', 'writes are refused now, so nothing can be restored', {
		remedy: 'What to do tells: hfs_config status. Nothing was changed.',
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
	/** The archive of the tree as it was before; null when nothing was replaced. */
	readonly kept: string | null;
	/** Paths, as bytes, that others have changed meanwhile: they stay as they are. */
	readonly left: readonly string[];
}

/** Shows the changes, has them confirmed, saves the present tree, makes the changes. */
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
		// This archive need not be as of one moment: the restore does not replace what others change meanwhile.
		const {warnings} = await backUp(context, {file: kept, waitMs: 0, anyMoment: true});
		for (const line of warnings) context.terminal.err(`hfs_config: ${kept}: ${line}\n`);
		out(`what is there now is kept in ${kept}\n`);
	}
	const left = await unpacked.apply();
	for (const each of left)
		out(
			`${latin1Text(each)} stays as it is: somebody has changed it meanwhile, or a validator refuses it (.hekafs/rejected)\n`,
		);
	out(`restored from ${file}\n`);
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
				`${latin1Text(blocked)} is a directory, and something else in the archive`,
				{remedy: 'Move it away, or let --delete remove it. Nothing was changed.'},
			);
		const done = await carryOut(context, unpacked, file, options);
		tellChanges(context, unpacked, done);
		return exitOfRestore(done.left);
	} finally {
		progress.clear();
	}
};

export const addRestore: AddCommand = (program, context) => {
	program
		.command('restore')
		.description('put a version of a file in its place again, or the whole tree from an archive')
		.argument(
			'<path@version|path|file>',
			'a version that history lists (4 digits or more); or a path at which something was removed; or an archive of backup: FILE.tar.zst, .tar.gz, .tar',
		)
		.option('--dry-run', 'only say what would be changed')
		.option('--yes', 'do not ask; for scripts')
		.option('--delete', 'of an archive: also remove what is not in it')
		.option(
			'--keep <dir>',
			'of an archive: where what is there before is kept (default: beside the archive)',
			parsePath,
		)
		.addHelpText(
			'after',
			`
PATH@VERSION comes back with the owner and mode of then; what it replaces stays in the history.
Without a version all files come back that were removed at PATH or below it; others stay as they are,
and what was renamed stays away. Directories that are missing are made with the owner and mode that they
had. Where no journal tells them the directory is root's alone, which is said, and the exit code is 3.
So it is when a file can't come back, as behind a symbolic link; the others do.

An archive is checked as a whole before anything is changed. Each file is replaced as a whole, with
owner, mode, times, extended attributes and hard links. What is there before goes into another
archive first. When it is cut off, run it again: what is right already stays.

Examples: take a change of one file back; bring a removed directory back; see what an archive would change; restore it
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
					throw new HekafsError('HEKAFS_USAGE', `--${flag} is for archives`, {
						remedy: 'Archives are FILE.tar.zst, FILE.tar.gz or FILE.tar. See: hfs_config restore --help',
					});
				const what = await fromHere(context, given);
				if (/@[0-9a-f]+$/.test(what)) return restoreVersion(context, what, options);
				return restoreRemoved(context, what, {
					dryRun: options.dryRun ?? false,
					confirm: async () =>
						options.yes === true ? undefined : confirm(context, `hfs_config restore ${what}`),
				});
			}),
		);
};
