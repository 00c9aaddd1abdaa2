/**
 * Patterns for paths of the filesystem, used by plugins. Pure. Not picomatch, in which brackets, braces and backslashes have a meaning:
 * here they stand for themselves (docs/PLUGINS.md).
 */

/** Patterns of one plugin at most, and characters of one. */
const PATTERNS_MAX = 64;
const PATTERN_MAX_LENGTH = 1024;

/** Why a value is no pattern, as a sentence without a subject; undefined when it is one. */
const problemOfPattern = (pattern: unknown): string | undefined => {
	if (typeof pattern !== 'string' || pattern === '') return 'is no text';
	if (pattern.length > PATTERN_MAX_LENGTH) return `has more than ${PATTERN_MAX_LENGTH} characters`;
	if (['\0', '\n', '\r'].some(character => pattern.includes(character))) return 'contains a newline or a NUL';
	if (pattern.startsWith('/')) return 'begins with a slash: paths are taken from the root of the filesystem';
	if (pattern.split('/').some(part => part === '' || part === '.' || part === '..'))
		return 'has an empty part, or a part . or ..';
	return undefined;
};

/** The patterns that a plugin names, or what is wrong with them. */
export const checkPatterns = (patterns: unknown): readonly string[] | {readonly problem: string} => {
	if (!Array.isArray(patterns) || patterns.length === 0) return {problem: 'names no paths'};
	if (patterns.length > PATTERNS_MAX) return {problem: `names more than ${PATTERNS_MAX} patterns`};
	for (const pattern of patterns as readonly unknown[]) {
		const problem = problemOfPattern(pattern);
		if (problem !== undefined) return {problem: `the pattern ${JSON.stringify(pattern)} ${problem}`};
	}
	return patterns as readonly string[];
};

const escape = (text: string): string => text.replaceAll(/[\\^$.|+()[\]{}*?]/g, '\\$&');

/** `*` and `?` stand for characters other than a slash, a part `**` for any number of directories, or for all below. */
const expressionOf = (pattern: string): string => {
	const parts = pattern.split('/');
	return parts
		.map((part, i) => {
			const last = i === parts.length - 1;
			if (part === '**') return last ? '.+' : '(?:[^/]+/)*';
			const text = part.replaceAll(/[^*?]+|[*?]/g, c =>
				c === '*' ? '[^/]*' : c === '?' ? '[^/]' : escape(c),
			);
			return last ? text : `${text}/`;
		})
		.join('');
};

/** @returns whether a path (from the root, without a slash at the beginning) matches one of the patterns */
export const matcherOf = (patterns: readonly string[]): ((path: string) => boolean) => {
	if (patterns.length === 0) return () => false;
	const expression = new RegExp(`^(?:${patterns.map(expressionOf).join('|')})$`, 'su');
	return path => expression.test(path);
};

/** Patterns of the directories in or below which a path may match. */
export const patternsOfDirectories = (patterns: readonly string[]): readonly string[] => [
	...new Set(
		patterns.flatMap(pattern => {
			const parts = pattern.split('/');
			const any = parts.indexOf('**');
			const ends = any === -1 ? parts.length - 1 : any + 1;
			return parts.slice(0, ends).map((_, i) => parts.slice(0, i + 1).join('/'));
		}),
	),
];
