/** Redacts secrets and the names of users' files from text that goes into a support bundle. Pure. */
import {TOKEN_PATTERN} from '../membership/join-token.ts';
import {type PluginsReport} from '../membership/report.ts';

export interface MaskOptions {
	/** HekaFS directories whose paths may be shown. `trees` takes precedence. */
	readonly shown: readonly string[];
	/** Directories that contain, or contained, users' files. Paths below them are redacted. */
	readonly trees: readonly string[];
}

const SECRET = '\u2039secret\u203A';
const PATH = '\u2039path\u203A';

/** Patterns of secrets in logs and settings. The first capture group, if any, is preserved. */
const TOKENS: readonly RegExp[] = [
	TOKEN_PATTERN,
	/-----BEGIN [^-]+-----[^]*?(?:-----END [^-]+-----|$)/g,
	/((?:pass(?:word|wd|phrase)?|secret|token|credentials?|api[-_]?key|private[-_]?key|cookie|signature)["']?\s*[=:]\s*["']?)[^\s"',;&]+/gi,
	/(authorization["']?\s*[=:]\s*["']?(?:(?:basic|bearer|digest|token)\s+)?)[^\s"',;]+/gi,
	/(\bbearer\s+)[^\s"',;]+/gi,
	/(:\/\/[^\s/:@]*:)[^\s/@]+(?=@)/g,
	/\beyJ[\w-]+\.[\w-]+\.[\w-]*/g,
	// A key or a hash. UUIDs (with hyphens) and set IDs (16 digits) do not match.
	/(?<![\w-])[0-9a-fA-F]{32,}(?![\w-])/g,
	/(?<![\w+/-])(?=[\w+/]*\d)(?=[\w+/]*[A-Z])(?=[\w+/]*[a-z])[A-Za-z0-9+]{40,}={0,2}(?![\w+/-])/g,
];

/** Redacts tokens, passwords and keys, but not paths. */
export const maskSecrets = (text: string): string => {
	let masked = text;
	for (const form of TOKENS)
		masked = masked.replaceAll(
			form,
			(_all: string, kept: unknown) => (typeof kept === 'string' ? kept : '') + SECRET,
		);
	return masked;
};

const isBelow = (path: string, directory: string): boolean =>
	path === directory || path.startsWith(`${directory}/`);
const LIBRARY = /^\/(?:usr\/)?lib\/[a-z0-9_]+-linux-gnu\//;
/** Paths of internal metadata and sentinels, relative to a mount point. */
const MACHINERY =
	/^\/\.hekafs(?:\/(?:healthy|writable|degraded|reason|status|members|servers|epoch|version|heals|metrics|control|set|change|lock|markers(?:\/[0-9a-f-]{36})?))?$/;

/** Whether a path reveals no name of a user's file. */
const mayBeShown = (path: string, {shown, trees}: MaskOptions): boolean => {
	const tree = trees.find(directory => isBelow(path, directory));
	if (tree !== undefined) return path === tree || MACHINERY.test(path.slice(tree.length));
	return shown.some(directory => isBelow(path, directory)) || LIBRARY.test(path) || MACHINERY.test(path);
};

/**
 * Matches where a file name may begin: an absolute path (not within a URL or word), `gfid:…>/name`, or a field that
 * holds a name.
 */
const SUSPECT =
	/(?<![\w./:-])\/[^\s"'`,;()[\]{}<>]*|(?<=>)\/|\b(?:basename|bname|entry|name|file|loc|path)\s*[=:]\s*(?=[^\s{[])/gi;
/** A name may contain spaces, so the rest of its line is dropped except for these fields. */
const KEPT = /\{(?:errno|error|gfid|client|subvol|op_errno|ret)=[\w :<>-]{0,80}\}/g;

/**
 * Redacts secrets from a log line, and everything from the first file name on, except fields that cannot contain a
 * name.
 */
export const maskLine = (line: string, options: MaskOptions): string => {
	const text = maskSecrets(line);
	for (const match of text.matchAll(SUSPECT)) {
		const [found] = match;
		const path = found.replace(/[.:]+$/, '');
		if (path.startsWith('/') && path.length > 1 && mayBeShown(path, options)) continue;
		if (!path.startsWith('/')) {
			// A label such as `path:` is harmless if a safe path follows it.
			const rest = text.slice(match.index + found.length);
			const next = /^\/[^\s"'`,;()[\]{}<>]*/.exec(rest)?.[0].replace(/[.:]+$/, '');
			if (next !== undefined && mayBeShown(next, options)) continue;
		}
		const rest = text.slice(match.index);
		const label = path.startsWith('/') ? '' : found;
		return [`${text.slice(0, match.index)}${label}${PATH}`, ...(rest.match(KEPT) ?? [])].join(' ');
	}
	return text;
};

/**
 * Matches hekafsd log lines about files and plugins, which may contain arbitrary names. The first group (time, host,
 * program and topic) is preserved. A unit test checks the pattern against the log calls in the sources.
 */
const OF_THE_TREE =
	/^(\S+ (?:\S+ )?[\w.-]+(?:\[\d+\])?: (?:refused|hooks?|validators?|plugins?|heal|split brain|unknown word)\b).*$/;
/** Matches a relative path, as found in error messages, but not a fraction such as `3/4`. */
const RELATIVE = /(?<![\w./:$~-])(?!\d+\/\d)[\w.@+-]+\/[\w.@+/-]*/g;

/** Redacts a line of hekafsd's log, which may contain paths relative to the mount point. */
const maskOwnLine = (line: string, options: MaskOptions): string => {
	const [, about] = OF_THE_TREE.exec(line) ?? [];
	if (about !== undefined) return `${about} ${PATH}`;
	const relative = [...line.matchAll(RELATIVE)].find(
		([path]) => !MACHINERY.test(`/${path.replace(/\.$/, '')}`),
	);
	return relative === undefined
		? maskLine(line, options)
		: maskLine(`${line.slice(0, relative.index)}${PATH}`, options);
};

/**
 * Matches the timestamp of GlusterFS (`[2026-01-02 03:04:05.678 +0000]`), hekafsd or journald
 * (`2026-01-02T03:04:05.678Z`).
 */
const DATED = /^\[?\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d/;

/**
 * Redacts a log. Lines without a timestamp are dropped, because they may continue a file name that contains a newline.
 * @param source The writer of the log. Kernel lines have no date and are never dropped.
 */
export const maskLog = (
	text: string,
	options: MaskOptions,
	of: 'hekafsd' | 'glusterfs' | 'kernel',
): string => {
	const lines = text.split('\n').filter(line => line !== '');
	const kept = of === 'kernel' ? lines : lines.filter(line => DATED.test(line));
	const mask = of === 'hekafsd' ? maskOwnLine : maskLine;
	const left = lines.length - kept.length;
	return [
		...kept.map(line => mask(line, options)),
		...(left === 0 ? [] : [`(omitted ${left} ${left === 1 ? 'line' : 'lines'} without a timestamp)`]),
		'',
	].join('\n');
};

/** Applies `mask` to every string in a JSON value. Object keys are not changed. */
export const maskJson = (value: unknown, mask: (text: string) => string): unknown => {
	if (typeof value === 'string') return mask(value);
	if (Array.isArray(value)) return value.map(one => maskJson(one, mask));
	if (typeof value !== 'object' || value === null) return value;
	return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, maskJson(one, mask)]));
};

/** Strips the patterns and messages, which may contain file names, from a plugin report. */
export const maskPlugins = ({validators, hooks, problems}: PluginsReport): unknown => ({
	validators: validators.map(one => ({...one, patterns: one.patterns.length})),
	hooks: hooks.map(one => ({
		...one,
		patterns: one.patterns.length,
		lastError: one.lastError && {at: one.lastError.at},
	})),
	problems: problems.map(({name}) => ({name})),
});
