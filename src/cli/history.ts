/** `hfs_config history`, `show`, `diff`: earlier versions of a file; `restore` (`restore.ts`) puts one back. */
import {isUtf8} from 'node:buffer';
import {spawnSync} from 'node:child_process';
import {createHash} from 'node:crypto';
import {lstatSync, readFileSync, type Stats} from 'node:fs';
import path from 'node:path';
import * as z from 'zod';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {pathText} from '../journal/log.ts';
import {isCode} from '../posix/errno.ts';
import {decodeJson} from '../membership/decode.ts';
import {operate, type AddCommand, type CommandContext} from './context.ts';
import {fetchStatus} from './status.ts';
import {renderRows} from '../util/text-table.ts';

const MAX_LINE_BYTES = 4 * 1024 * 1024;
/** Digits of a version that are shown; a few more than `git` shows. */
const SHOWN_DIGITS = 12;

const versionSchema = z.object({
	version: z.string().regex(/^[0-9a-f]{64}$/),
	time: z.string(),
	size: z.number(),
	mode: z.int().min(0).max(0o7777),
	uid: z.int().nonnegative(),
	gid: z.int().nonnegative(),
	/** For people; empty when one file was asked for. */
	path: z.string().default(''),
	pathBytes: z.base64().default(''),
	removed: z.boolean().default(false),
	content: z.base64().default(''),
});
export type Version = z.infer<typeof versionSchema>;

const parseVersion = (json: string): Version => {
	const decoded = decodeJson(Buffer.from(json), versionSchema, MAX_LINE_BYTES);
	if (decoded.ok) return decoded.value;
	throw new HekafsError('HEKAFS_PEER_INVALID', `hekafsd's line is not valid: ${decoded.problem}`, {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});
};

const currentDirectory = (): string | undefined => {
	try {
		return process.cwd();
	} catch {
		// The directory was removed, perhaps together with the files to restore.
		return undefined;
	}
};

/**
 * In the filesystem a relative path starts at the current directory, as for every other command; elsewhere at the root.
 * @param given as the user writes it; may end with `@VERSION`
 * @returns absolute, or relative to the root of the config filesystem
 * @throws HekafsError HEKAFS_USAGE for an empty text
 */
export const fromHere = async (context: CommandContext, given: string): Promise<string> => {
	if (given === '')
		throw new HekafsError('HEKAFS_USAGE', 'a path is expected, not an empty text', {
			remedy: 'The current directory is: .',
		});
	const here = currentDirectory();
	if (here === undefined || path.isAbsolute(given)) return given;
	const {mountpoint} = (await fetchStatus(context)).report;
	return here === mountpoint || here.startsWith(`${mountpoint}/`) ? path.join(here, given) : given;
};

/**
 * Splits `PATH@VERSION`; names may contain an @, versions don't.
 * @throws HekafsError HEKAFS_USAGE
 */
export const parseAt = (text: string): {readonly path: string; readonly version: string} => {
	const at = text.lastIndexOf('@');
	if (at > 0 && at < text.length - 1) return {path: text.slice(0, at), version: text.slice(at + 1)};
	throw new HekafsError('HEKAFS_USAGE', `'${text}' names no version`, {
		remedy: 'Give PATH@VERSION; the versions are listed by: hfs_config history PATH',
	});
};

/** A row per version, newest last; with paths when they are of several files. Pure. */
export const historyText = (versions: readonly Version[]): string => {
	const paths = versions.some(({path: of}) => of !== '');
	return renderRows([
		['VERSION', 'TIME', 'SIZE', 'MODE', 'OWNER', ...(paths ? ['PATH'] : [])].map(text => ({text})),
		...versions.map(v => [
			{text: v.version.slice(0, SHOWN_DIGITS)},
			{text: v.time},
			{text: String(v.size)},
			{text: v.mode.toString(8).padStart(4, '0')},
			{text: `${v.uid}:${v.gid}`},
			...(paths ? [{text: v.removed ? `${v.path} (removed)` : v.path}] : []),
		]),
	])
		.map(row => `${row}\n`)
		.join('');
};

/**
 * The kept versions of a path.
 * @throws HekafsError HEKAFS_REFUSED when there are none
 */
export const fetchVersions = async (context: CommandContext, file: string): Promise<readonly Version[]> => {
	const versions: Version[] = [];
	await operate(context, '/v1/history', {path: file}, line => versions.push(parseVersion(line)));
	return versions;
};

/** @returns null when nothing has that name */
const statOf = (file: Buffer | string): Stats | null => {
	try {
		return lstatSync(file);
	} catch (error) {
		if (isCode(error, 'ENOENT', 'ENOTDIR')) return null;
		throw error;
	}
};

/**
 * Makes sure that what is at a place can be had again once something else is there: it is a file whose content the history has.
 * @param file absolute, as bytes
 * @returns whether something is there
 * @throws HekafsError HEKAFS_REFUSED
 */
export const requireKept = async (context: CommandContext, file: Buffer): Promise<boolean> => {
	const there = statOf(file);
	if (there === null) return false;
	// Of a name that is not UTF-8 nobody can ask for the history.
	const canAsk = there.isFile() && isUtf8(file);
	const versions = canAsk ? await fetchVersions(context, file.toString()).catch(() => []) : [];
	const isKept =
		versions.some(({size}) => size === there.size) &&
		versions.some(({version}) => version === createHash('sha256').update(readFileSync(file)).digest('hex'));
	if (isKept) return true;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`what is at ${pathText(file)} now is in no history, and would be lost`,
		{
			remedy:
				'Move it away first, then run the same again. Changes come into the history after 2 seconds, files of at most 512 KiB.',
		},
	);
};

/**
 * A version with its content and its file.
 * @throws HekafsError HEKAFS_USAGE, HEKAFS_REFUSED when there is none
 */
export const fetchVersion = async (
	context: CommandContext,
	what: string,
): Promise<{readonly version: Version; readonly content: Buffer; readonly file: string}> => {
	const {report} = await fetchStatus(context);
	let found: Version | undefined;
	await operate(context, '/v1/version', parseAt(what), line => (found = parseVersion(line)));
	if (found === undefined) throw new HekafsError('HEKAFS_PEER_INVALID', 'hekafsd gave no version');
	const file = path.join(report.mountpoint, found.path);
	return {version: found, content: Buffer.from(found.content, 'base64'), file};
};

export const addHistory: AddCommand = (program, context) => {
	program
		.command('history')
		.description('list the versions of a file that can be had again')
		.argument(
			'<path>',
			'in the filesystem, from the current directory; elsewhere from the root of the filesystem; or absolute. May have been removed. Of a directory: the newest version of each file in it',
		)
		.option('--json', 'print each version as a JSON object')
		.addHelpText('after', '\nExample: what was in it before\n  hfs_config history tenants/XYZZY/uid_range')
		.action(
			context.ends(async (given: string, options: {json?: boolean}) => {
				const file = await fromHere(context, given);
				const lines: string[] = [];
				await operate(context, '/v1/history', {path: file}, line => lines.push(line));
				const json = lines.map(line => `${line}\n`).join('');
				context.terminal.out(options.json === true ? json : historyText(lines.map(parseVersion)));
				return EXIT.ok;
			}),
		);
};

export const addShow: AddCommand = (program, context) => {
	program
		.command('show')
		.description('print a version of a file')
		.argument('<path@version>', 'the beginning of a version is enough, 4 digits or more')
		.addHelpText(
			'after',
			'\nExample: what was in it then\n  hfs_config show tenants/XYZZY/uid_range@3f2a91c0',
		)
		.action(
			context.ends(async (what: string) => {
				const {content, version} = await fetchVersion(context, await fromHere(context, what));
				context.terminal.out(context.json() ? toJsonText(version) : content);
				return EXIT.ok;
			}),
		);
};

export const addDiff: AddCommand = (program, context) => {
	program
		.command('diff')
		.description('show what has changed in a file since a version')
		.argument('<path@version>', 'the beginning of a version is enough, 4 digits or more')
		.addHelpText(
			'after',
			'\nExample: what has changed since\n  hfs_config diff tenants/XYZZY/uid_range@3f2a91c0',
		)
		.action(
			context.ends(async (what: string) => {
				const {content, file, version} = await fetchVersion(context, await fromHere(context, what));
				const label = `${version.path}@${version.version.slice(0, SHOWN_DIGITS)}`;
				const there = statOf(file);
				// diff(1) would wait for whoever writes to a FIFO.
				if (there?.isFile() === false)
					throw new HekafsError('HEKAFS_REFUSED', `${file} is no file now`, {
						remedy: 'The version itself is printed by: hfs_config show PATH@VERSION',
					});
				const now = there === null ? '/dev/null' : file;
				const args = ['-u', '--label', label, '--label', version.path, '--', '-', now];
				const {error, status, stdout, stderr} = spawnSync('diff', args, {
					input: content,
					encoding: 'buffer',
					maxBuffer: Infinity,
				});
				if (error !== undefined || status === null || status > 1)
					throw new HekafsError('HEKAFS_PROGRAM_FAILED', `diff failed: ${String(stderr)}`, {cause: error});
				context.terminal.out(context.json() ? toJsonText({text: String(stdout)}) : stdout);
				return EXIT.ok;
			}),
		);
};
