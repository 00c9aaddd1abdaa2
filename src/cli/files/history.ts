/** `hfs_config history` and `show`, and the lookup of file versions that `diff` and `restore` share. */
import {isUtf8} from 'node:buffer';
import {createHash} from 'node:crypto';
import {lstatSync, readFileSync, type Stats} from 'node:fs';
import path from 'node:path';
import * as z from 'zod';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {type ControlRequest} from '../../cluster/api/control-endpoints.ts';
import {confineArgument} from '../../grants/deployer/requests.ts';
import {type Access} from '../../grants/grant.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {O} from '../../system/posix/files.ts';
import {type BytePath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {formatUser, lookUpAccountName} from '../../system/util/accounts.ts';
import {
	runOperation,
	type RegisterCommand,
	type CommandContext,
	parseResponse,
	printResult,
} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {formatCount, formatSize} from '../../system/util/format.ts';
import {fetchStatus} from '../inspect/status.ts';
import {resolveFromDirectory} from '../path-argument.ts';
import {mayReadPrivate, releasePrivateContent, requireMayReadPrivate} from './private-content.ts';

/** Abbreviates a version's SHA-256 for display. */
export const shortenHash = (hash: string): string => hash.slice(0, 12);

const versionSchema = z.object({
	version: z.string().regex(/^[0-9a-f]{64}$/),
	time: z.string(),
	size: z.number(),
	mode: z.int().min(0).max(0o7777),
	uid: z.int().nonnegative(),
	gid: z.int().nonnegative(),
	/** Escaped for display; empty in the history of a single file. */
	path: z.string().default(''),
	pathBytes: z.base64().default(''),
	removed: z.boolean().default(false),
	/** Only for the holder of a grant. */
	isPrivate: z.boolean().optional(),
	/** Absent for a version that a scan has found. `name` is the author of a grant's change, as in the log. */
	author: z.object({node: z.string(), uid: z.int(), name: z.string().optional()}).optional(),
});
export type FileVersion = z.infer<typeof versionSchema>;

/** Like `resolveFromDirectory`, for a command that does not know the mount point. */
export const resolvePathArgument = async (
	context: CommandContext,
	given: string,
	access?: Access,
): Promise<string> =>
	resolveFromDirectory(context, given, async () => (await fetchStatus(context)).report.mountpoint, access);

/** An entry of the present tree. Disposal ends the access. */
interface TreeFile extends Disposable {
	/** Null if there is no entry. */
	readonly stats: Stats | null;
	readonly read: () => Buffer;
}

const openFile = (file: Buffer | string, parent?: Disposable): TreeFile => ({
	stats: lstatOrNull(file),
	read: () => readFileSync(file, {flag: O.RDONLY | O.NOFOLLOW | O.NONBLOCK}),
	[Symbol.dispose]: () => parent?.[Symbol.dispose](),
});

/**
 * Looks up a resolved path argument. For the holder of a grant, nothing exists behind a symbolic link.
 * @throws HekafsError as `resolvePathArgument`; the system error.
 */
export const openTreeFile = ({holder}: CommandContext, mountpoint: string, given: string): TreeFile => {
	if (holder === undefined) return openFile(path.join(mountpoint, toRootRelativePath(given, mountpoint)));
	try {
		const resolved = new ResolvedPath(mountpoint, pathToBytes(confineArgument(holder, 'inspect', given)));
		return openFile(resolved.full, resolved);
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT', 'ENOTDIR')) return openFile('');
		throw error;
	}
};

const noVersionError = (text: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', `'${text}' has no version`, {
		remedy: 'Use PATH@VERSION or PATH@-1. List the versions with: hfs_config history PATH',
	});

/**
 * Splits `PATH@VERSION` at the last @, since a path may contain one too.
 * @throws HekafsError HEKAFS_USAGE if the path or the version is missing.
 */
const parseVersionSpec = (text: string): {readonly path: string; readonly version: string} => {
	const at = text.lastIndexOf('@');
	if (at > 0 && at < text.length - 1) return {path: text.slice(0, at), version: text.slice(at + 1)};
	throw noVersionError(text);
};

const existsInTree = async (context: CommandContext, given: string): Promise<boolean> => {
	using file = openTreeFile(context, (await fetchStatus(context)).report.mountpoint, given);
	return file.stats !== null;
};

/** Whether an argument is `PATH@VERSION`. An existing path such as `osd@1234` wins, and a shorter hash is no version. */
export const namesVersion = async (context: CommandContext, given: string): Promise<boolean> =>
	/@([0-9a-f]{4,}|-\d+)$/i.test(given) &&
	!(await existsInTree(context, await resolvePathArgument(context, given)));

/** Returns the path of a resolved argument, relative to the root. */
export const toTreePath = (given: string, mountpoint: string): BytePath =>
	toBytePath(Buffer.from(toRootRelativePath(given, mountpoint)));

/** Whether the user may see a version's hash, from which a password could be guessed offline. @param given As for `history`. */
const maySeeHash = (context: CommandContext, given: string, {isPrivate, pathBytes}: FileVersion): boolean => {
	if (isPrivate !== true) return true;
	const path =
		pathBytes === ''
			? toTreePath(given, context.holder!.mountpoint)
			: toBytePath(Buffer.from(pathBytes, 'base64'));
	return mayReadPrivate(context, path);
};

/** What `hfs_config history` shows in addition to the stored versions. */
interface HistoryAnnotations {
	/** `user@node` for each version; undefined where it is unknown. */
	readonly authors?: ReadonlyArray<string | undefined>;
	/** For a single file: whether the newest version is its current content. */
	readonly isNewestCurrent?: boolean;
}

/** Formats one row per version. The last column is the path in a directory's history, and `current`, `@-1` and so on in a file's. */
const formatHistory = (
	versions: readonly FileVersion[],
	{authors = [], isNewestCurrent = false}: HistoryAnnotations = {},
): string => {
	const isDirectory = versions.some(version => version.path !== '');
	const currentIndex = versions.length - (isNewestCurrent ? 1 : 0);
	const rows = versions.map(({version, time, size, mode, uid, gid, path: file, removed}, index) => {
		const ref = index === currentIndex ? 'current' : `@${index - currentIndex}`;
		return [
			shortenHash(version),
			time,
			formatSize(size),
			mode.toString(8).padStart(4, '0'),
			`${lookUpAccountName('passwd', uid) ?? uid}:${lookUpAccountName('group', gid) ?? gid}`,
			authors[index] ?? '-',
			isDirectory ? `${file}${removed ? ' (removed)' : ''}` : ref,
		];
	});
	const header = ['VERSION', 'TIME', 'SIZE', 'MODE', 'OWNER', 'AUTHOR', isDirectory ? 'PATH' : 'REF'];
	return `${renderRows([header, ...rows]).join('\n')}\n`;
};

/**
 * Fetches all versions of a file, oldest first, or the newest version of each file below a directory.
 * @throws HekafsError HEKAFS_REFUSED if the path has no history.
 */
const fetchVersions = async (context: CommandContext, file: string): Promise<readonly FileVersion[]> => {
	const versions: FileVersion[] = [];
	await runOperation(context, '/v1/history', {path: file}, line =>
		versions.push(parseResponse(line, versionSchema)),
	);
	return versions;
};

/** Calls lstat(2). Returns null if the path does not exist. */
const lstatOrNull = (file: Buffer | string): Stats | null => {
	try {
		return lstatSync(file);
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT', 'ENOTDIR')) return null;
		throw error;
	}
};

/** Returns whether the path is a regular file with the content of one of the versions. */
const matchesAnyVersion = ({stats, read}: TreeFile, versions: readonly FileVersion[]): boolean => {
	if (stats?.isFile() !== true || !versions.some(({size}) => size === stats.size)) return false;
	const hash = createHash('sha256').update(read()).digest('hex');
	return versions.some(({version}) => version === hash);
};

/**
 * Checks that replacing a path loses nothing: it must be absent, or a file whose content is in the history.
 * @param file Absolute path.
 * @returns Whether the path exists.
 * @throws HekafsError HEKAFS_REFUSED if its content would be lost.
 */
export const requireInHistory = async (context: CommandContext, file: Buffer): Promise<boolean> => {
	const stats = lstatOrNull(file);
	if (stats === null) return false;
	// The request is JSON, so it cannot carry a name that is not UTF-8.
	const canQuery = stats.isFile() && isUtf8(file);
	const versions = canQuery ? await fetchVersions(context, file.toString()).catch(() => []) : [];
	if (matchesAnyVersion(openFile(file), versions)) return true;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`the current content of ${escapePath(file)} is not in the history and would be lost`,
		{
			remedy:
				'Move it away, then run the command again. For the limits of the history, run: hfs_config status',
		},
	);
};

/** Resolves `PATH@-N` to a hash. If the file is deleted or its content is not in the history, `@-1` is the newest version. */
const resolveRelativeVersion = async (
	context: CommandContext,
	mountpoint: string,
	given: string,
	stepsBack: number,
): Promise<string> => {
	const versions = await fetchVersions(context, given);
	if (versions.some(version => version.path !== ''))
		throw new HekafsError('HEKAFS_REFUSED', `${given} is a directory`, {
			remedy: `List its files with: hfs_config history ${given}`,
		});
	using file = openTreeFile(context, mountpoint, given);
	const earlier = versions.length - (matchesAnyVersion(file, versions.slice(-1)) ? 1 : 0);
	const version = versions[earlier - stepsBack];
	if (version?.isPrivate === true) requireMayReadPrivate(context, toTreePath(given, mountpoint));
	if (version !== undefined) return version.version;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`${given} has ${earlier === 0 ? 'no earlier version' : `only ${formatCount(earlier, 'earlier version')}`}`,
		{remedy: `List the versions with: hfs_config history ${given}`},
	);
};

/**
 * Resolves `PATH@HASH-PREFIX`, or `PATH@-N` for the Nth version before the current one, to a path and a hash prefix.
 * @throws HekafsError HEKAFS_USAGE for a malformed spec; HEKAFS_REFUSED if there is no such earlier version.
 */
export const resolveVersionSpec = async (
	context: CommandContext,
	spec: string,
): Promise<ControlRequest<'/v1/version'>> => {
	const {path: given, version} = parseVersionSpec(spec);
	if (!/^-[1-9]\d*$/.test(version)) return {path: given, version};
	const {mountpoint} = (await fetchStatus(context)).report;
	return {path: given, version: await resolveRelativeVersion(context, mountpoint, given, -Number(version))};
};

/**
 * Fetches a version with its content.
 * @returns `file` is the absolute path. `privatePaths` is for `releasePrivateContent`.
 * @throws HekafsError as `resolveVersionSpec`; HEKAFS_REFUSED if there is no such version.
 */
export const fetchVersion = async (
	context: CommandContext,
	spec: string,
): Promise<{
	readonly version: FileVersion;
	readonly content: Buffer;
	readonly file: string;
	readonly privatePaths: readonly BytePath[];
}> => {
	const {mountpoint} = (await fetchStatus(context)).report;
	const lines: string[] = [];
	await runOperation(context, '/v1/version', await resolveVersionSpec(context, spec), line =>
		lines.push(line),
	);
	const version = parseResponse(lines.pop() ?? '', versionSchema);
	// Cast: only root can serve this socket.
	const pieces = lines.map(line => Buffer.from((JSON.parse(line) as {piece: string}).piece, 'base64'));
	const privatePaths = version.isPrivate === true ? [toBytePath(Buffer.from(version.path))] : [];
	return {version, content: Buffer.concat(pieces), file: path.join(mountpoint, version.path), privatePaths};
};

const annotateVersions = async (
	context: CommandContext,
	given: string,
	versions: readonly FileVersion[],
): Promise<HistoryAnnotations> => {
	if (versions.length === 0) return {};
	const {report} = await fetchStatus(context);
	using file = openTreeFile(context, report.mountpoint, given);
	const nameNode = createNodeNamer(report);
	return {
		authors: versions.map(
			({author}) => author && (author.name ?? `${formatUser(author.uid)}@${nameNode(author.node)}`),
		),
		isNewestCurrent: matchesAnyVersion(file, versions.slice(-1)),
	};
};

/** Registers `hfs_config history`. */
export const registerHistory: RegisterCommand = (program, context) => {
	program
		.command('history')
		.description('List the versions of a file, or the newest version of each file in a directory')
		.argument(
			'<path>',
			'a file or directory, possibly deleted. Outside the mount point, a relative path starts at the root of the filesystem',
		)
		.option('--json', 'print each version as a JSON object')
		.addHelpText('after', '\nExample: see who changed a file\n  hfs_config history tenants/XYZZY/uid_range')
		.action(
			context.wrapAction(async (given: string) => {
				const {out} = context.terminal;
				const file = await resolvePathArgument(context, given);
				if (context.json())
					await runOperation(context, '/v1/history', {path: file}, line => {
						const isShown =
							context.holder === undefined || maySeeHash(context, file, parseResponse(line, versionSchema));
						out(`${isShown ? line : JSON.stringify({...JSON.parse(line), version: null})}\n`);
					});
				else {
					const versions = await fetchVersions(context, file);
					const shown = versions.map(each =>
						maySeeHash(context, file, each) ? each : {...each, version: 'private'},
					);
					out(formatHistory(shown, await annotateVersions(context, file, versions)));
				}
				return EXIT.ok;
			}),
		);
};

/** Registers `hfs_config show`. */
export const registerShow: RegisterCommand = (program, context) => {
	program
		.command('show')
		.description('Print a version of a file')
		.argument(
			'<path@version>',
			'VERSION is at least 4 digits of a version from `history`, or -N for the Nth version before the current one',
		)
		.addHelpText(
			'after',
			'\nExamples: print a given version; print the previous one\n  hfs_config show tenants/XYZZY/uid_range@3f2a91c0\n  hfs_config show tenants/XYZZY/uid_range@-1',
		)
		.action(
			context.wrapAction(async (spec: string) => {
				const resolved = await resolvePathArgument(context, spec);
				if (await existsInTree(context, resolved)) throw noVersionError(spec);
				const {content, version, privatePaths} = await fetchVersion(context, resolved);
				await releasePrivateContent(context, 'show', privatePaths);
				printResult(context, {...version, content: content.toString('base64')}, content);
				return EXIT.ok;
			}),
		);
};
