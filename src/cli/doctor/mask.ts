/** Redacts secrets and the names of users' files from text that goes into a support bundle. Pure. */
import {TOKEN_PATTERN} from '../../membership/join-token.ts';
import {type PluginsReport} from '../../membership/report.ts';

export interface MaskOptions {
	/** HekaFS directories whose paths may be shown. `dataDirectories` takes precedence. */
	readonly safeDirectories: readonly string[];
	/** Directories that contain, or contained, users' files. Paths below them are redacted. */
	readonly dataDirectories: readonly string[];
}

const SECRET = '\u2039secret\u203A';
const PATH = '\u2039path\u203A';

/** Patterns of secrets in logs and settings. The first capture group, if any, is preserved. */
const SECRET_PATTERNS: readonly RegExp[] = [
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
	for (const pattern of SECRET_PATTERNS)
		masked = masked.replaceAll(
			pattern,
			(_all: string, prefix: unknown) => (typeof prefix === 'string' ? prefix : '') + SECRET,
		);
	return masked;
};

const isBelow = (path: string, directory: string): boolean =>
	path === directory || path.startsWith(`${directory}/`);
const LIBRARY = /^\/(?:usr\/)?lib\/[a-z0-9_]+-linux-gnu\//;
/** Paths of internal metadata and sentinels, relative to a mount point. */
const INTERNAL_PATH =
	/^\/\.hekafs(?:\/(?:healthy|writable|degraded|reason|status|members|servers|epoch|version|heals|metrics|control|set|change|lock|markers(?:\/[0-9a-f-]{36})?))?$/;

/** Whether a path reveals no name of a user's file. */
const isSafePath = (path: string, {safeDirectories, dataDirectories}: MaskOptions): boolean => {
	const tree = dataDirectories.find(directory => isBelow(path, directory));
	if (tree !== undefined) return path === tree || INTERNAL_PATH.test(path.slice(tree.length));
	return (
		safeDirectories.some(directory => isBelow(path, directory)) ||
		LIBRARY.test(path) ||
		INTERNAL_PATH.test(path)
	);
};

/**
 * Matches where a file name may begin: an absolute path (not within a URL or word), `gfid:…>/name`, or a field that
 * holds a name.
 */
const NAME_START =
	/(?<![\w./:-])\/[^\s"'`,;()[\]{}<>]*|(?<=>)\/|\b(?:basename|bname|entry|name|file|loc|path)\s*[=:]\s*(?=[^\s{[])/gi;
/** A name may contain spaces, so all text from the name to the end of the line is dropped except for these fields. */
const SAFE_FIELDS = /\{(?:errno|error|gfid|client|subvol|op_errno|ret)=[\w :<>-]{0,80}\}/g;

/**
 * Redacts secrets from a log line, and everything from the first file name on, except fields that cannot contain a
 * name.
 */
export const maskLine = (line: string, options: MaskOptions): string => {
	const text = maskSecrets(line);
	for (const match of text.matchAll(NAME_START)) {
		const [matched] = match;
		const path = matched.replace(/[.:]+$/, '');
		if (path.startsWith('/') && path.length > 1 && isSafePath(path, options)) continue;
		if (!path.startsWith('/')) {
			// A label such as `path:` is harmless if a safe path follows it.
			const rest = text.slice(match.index + matched.length);
			const next = /^\/[^\s"'`,;()[\]{}<>]*/.exec(rest)?.[0].replace(/[.:]+$/, '');
			if (next !== undefined && isSafePath(next, options)) continue;
		}
		const rest = text.slice(match.index);
		const label = path.startsWith('/') ? '' : matched;
		return [`${text.slice(0, match.index)}${label}${PATH}`, ...(rest.match(SAFE_FIELDS) ?? [])].join(' ');
	}
	return text;
};

/**
 * Matches hekafsd log lines about files and plugins, which may contain arbitrary names. The first group (time, host,
 * program and topic) is preserved. A unit test checks the pattern against the log calls in the sources.
 */
const FILE_TOPIC_LINE =
	/^(\S+ (?:\S+ )?[\w.-]+(?:\[\d+\])?: (?:refused|hooks?|validators?|plugins?|heal|(?:cannot repair )?split brain|unknown command|ignoring the roster)\b).*$/;
/** Matches a relative path, as found in error messages, but not a fraction such as `3/4`. */
const RELATIVE_PATH = /(?<![\w./:$~-])(?!\d+\/\d)[\w.@+-]+\/[\w.@+/-]*/g;

/** Redacts a line of hekafsd's log, which may contain paths relative to the mount point. */
const maskDaemonLine = (line: string, options: MaskOptions): string => {
	const [, prefix] = FILE_TOPIC_LINE.exec(line) ?? [];
	if (prefix !== undefined) return `${prefix} ${PATH}`;
	const relative = [...line.matchAll(RELATIVE_PATH)].find(
		([path]) => !INTERNAL_PATH.test(`/${path.replace(/\.$/, '')}`),
	);
	return relative === undefined
		? maskLine(line, options)
		: maskLine(`${line.slice(0, relative.index)}${PATH}`, options);
};

/**
 * Matches the timestamp of GlusterFS (`[2026-01-02 03:04:05.678 +0000]`), hekafsd or journald
 * (`2026-01-02T03:04:05.678Z`).
 */
const TIMESTAMP = /^\[?\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d/;

/**
 * Redacts a log. Lines without a timestamp are dropped, because they may continue a file name that contains a newline.
 * @param source The writer of the log. Kernel lines have no date and are never dropped.
 */
export const maskLog = (
	text: string,
	options: MaskOptions,
	source: 'hekafsd' | 'glusterfs' | 'kernel',
): string => {
	const lines = text.split('\n').filter(line => line !== '');
	const retained = source === 'kernel' ? lines : lines.filter(line => TIMESTAMP.test(line));
	const mask = source === 'hekafsd' ? maskDaemonLine : maskLine;
	const omitted = lines.length - retained.length;
	return [
		...retained.map(line => mask(line, options)),
		...(omitted === 0
			? []
			: [`(omitted ${omitted} ${omitted === 1 ? 'line' : 'lines'} without a timestamp)`]),
		'',
	].join('\n');
};

/** Applies `mask` to every string in a JSON value. Object keys are not changed. */
export const maskJson = (value: unknown, mask: (text: string) => string): unknown => {
	if (typeof value === 'string') return mask(value);
	if (Array.isArray(value)) return value.map(item => maskJson(item, mask));
	if (typeof value !== 'object' || value === null) return value;
	return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, maskJson(item, mask)]));
};

/** Strips the patterns and messages, which may contain file names, from a plugin report. */
export const maskPlugins = ({validators, hooks, problems}: PluginsReport): unknown => ({
	validators: validators.map(item => ({...item, patterns: item.patterns.length})),
	hooks: hooks.map(({release: _release, ...item}) => ({
		...item,
		patterns: item.patterns.length,
		lastError: item.lastError && {at: item.lastError.at},
	})),
	problems: problems.map(({name}) => ({name})),
});
