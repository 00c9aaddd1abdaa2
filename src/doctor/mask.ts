/** Removes from texts what must not leave the machine: secrets, tokens, names of the tree. Pure. */
import {TOKEN_PATTERN} from '../membership/join-token.ts';
import {type PluginsReport} from '../membership/report.ts';

export interface MaskOptions {
	/** Our own directories, whose paths may be shown; anything deeper than `bricks/ID` belongs to the tree. */
	readonly shown: readonly string[];
	/** Directories that hold the tree, or held it: only the directory itself is shown. */
	readonly trees: readonly string[];
}

const SECRET = '‹secret›';
const PATH = '‹path›';

/** Forms of secrets in logs and settings. The first group of a pattern, if there is one, stays. */
const TOKENS: readonly RegExp[] = [
	TOKEN_PATTERN,
	/-----BEGIN [^-]+-----[^]*?(?:-----END [^-]+-----|$)/g,
	/((?:pass(?:word|wd|phrase)?|secret|token|credentials?|api[-_]?key|private[-_]?key|cookie|signature)["']?\s*[=:]\s*["']?)[^\s"',;&]+/gi,
	/(authorization["']?\s*[=:]\s*["']?(?:(?:basic|bearer|digest|token)\s+)?)[^\s"',;]+/gi,
	/(\bbearer\s+)[^\s"',;]+/gi,
	/(:\/\/[^\s/:@]*:)[^\s/@]+(?=@)/g,
	/\beyJ[\w-]+\.[\w-]+\.[\w-]*/g,
	// A key or a hash; UUIDs have hyphens and set ids 16 digits.
	/(?<![\w-])[0-9a-fA-F]{32,}(?![\w-])/g,
	/(?<![\w+/-])(?=[\w+/]*\d)(?=[\w+/]*[A-Z])(?=[\w+/]*[a-z])[A-Za-z0-9+]{40,}={0,2}(?![\w+/-])/g,
];

/** @returns the text without secrets; paths stay */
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
/** Names below a mount point that the machinery has given. */
const MACHINERY =
	/^\/\.hekafs(?:\/(?:healthy|writable|degraded|reason|status|members|servers|epoch|version|heals|metrics|control|set|change|lock|markers(?:\/[0-9a-f-]{36})?))?$/;

/** Whether a path tells nothing of the tree. */
const mayBeShown = (path: string, {shown, trees}: MaskOptions): boolean => {
	const tree = trees.find(directory => isBelow(path, directory));
	if (tree !== undefined) return path === tree || MACHINERY.test(path.slice(tree.length));
	return shown.some(directory => isBelow(path, directory)) || LIBRARY.test(path) || MACHINERY.test(path);
};

/** Where a name of the tree may begin: a path (not `//` in URLs, nor parts of words), `gfid:…>/name`, or a field that holds a name. */
const SUSPECT =
	/(?<![\w./:-])\/[^\s"'`,;()[\]{}<>]*|(?<=>)\/|\b(?:basename|bname|entry|name|file|loc|path)\s*[=:]\s*(?=[^\s{[])/gi;
/** Of the rest of a line, which may belong to a name with blanks, only these fields stay. */
const KEPT = /\{(?:errno|error|gfid|client|subvol|op_errno|ret)=[\w :<>-]{0,80}\}/g;

/**
 * Masks one line of a log. From the first name of the tree on, only fields that can't hold one stay.
 * @returns the line without secrets and without names of the tree
 */
export const maskLine = (line: string, options: MaskOptions): string => {
	const text = maskSecrets(line);
	for (const match of text.matchAll(SUSPECT)) {
		const [found] = match;
		const path = found.replace(/[.:]+$/, '');
		if (path.startsWith('/') && path.length > 1 && mayBeShown(path, options)) continue;
		if (!path.startsWith('/')) {
			// `path: /run/hekafs/…`: the text after it is checked separately.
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
 * Lines of hekafsd's log about files, plugins and their messages, which may contain any name. The first group stays: time, host, program,
 * and the subject. A test checks this against the sources.
 */
const OF_THE_TREE =
	/^(\S+ (?:\S+ )?[\w.-]+(?:\[\d+\])?: (?:refused|hooks?|validators?|plugins?|heal|split brain|unknown word)\b).*$/;
/** A path from the root of the tree, which errors may contain; `3/4` is none. */
const RELATIVE = /(?<![\w./:$~-])(?!\d+\/\d)[\w.@+-]+\/[\w.@+/-]*/g;

/** Masks one line of hekafsd's own log, which may name files by their path from the root of the tree. */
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

/** `[2026-01-02 03:04:05.678 +0000] …` of GlusterFS, `2026-01-02T03:04:05.678Z …` of hekafsd and the journal of systemd. */
const DATED = /^\[?\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d/;

/**
 * Masks a log. Lines without a time are left out: they may be the rest of a name with a newline.
 * @param of `kernel`: its lines have no time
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
		...(left === 0 ? [] : [`(${left} lines without a time are left out)`]),
		'',
	].join('\n');
};

/** A JSON value whose texts are masked; its keys stay. @param mask for each text */
export const maskJson = (value: unknown, mask: (text: string) => string): unknown => {
	if (typeof value === 'string') return mask(value);
	if (Array.isArray(value)) return value.map(one => maskJson(one, mask));
	if (typeof value !== 'object' || value === null) return value;
	return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, maskJson(one, mask)]));
};

/** The patterns and messages of plugins may name anything, so only their results stay. */
export const maskPlugins = ({validators, hooks, problems}: PluginsReport): unknown => ({
	validators: validators.map(one => ({...one, patterns: one.patterns.length})),
	hooks: hooks.map(one => ({
		...one,
		patterns: one.patterns.length,
		lastError: one.lastError && {at: one.lastError.at},
	})),
	problems: problems.map(({name}) => ({name})),
});
