/**
 * Validates and matches the path patterns of plugins. picomatch is unsuitable, because brackets, braces and
 * backslashes are literal here (docs/guides/PLUGINS.md).
 */

/** Limits on the number of patterns per plugin, and on the length of each. */
const PATTERNS_MAX = 64;
const PATTERN_MAX_LENGTH = 1024;

/** Whether a pattern or path selects directory validators, which a final slash indicates. */
export const namesDirectory = (text: string): boolean => text.endsWith('/');

/** Returns why a value is not a valid pattern, as a phrase without a subject; undefined if it is valid. */
const findPatternProblem = (pattern: unknown, allowsDirectories: boolean): string | undefined => {
	if (typeof pattern !== 'string' || pattern === '') return 'is not a non-empty string';
	if (pattern.length > PATTERN_MAX_LENGTH) return `has more than ${PATTERN_MAX_LENGTH} characters`;
	if (['\0', '\n', '\r'].some(character => pattern.includes(character))) return 'contains a newline or a NUL';
	if (pattern.startsWith('/'))
		return 'begins with a slash: patterns are relative to the root of the filesystem';
	const parts = (allowsDirectories ? pattern.replace(/\/$/, '') : pattern).split('/');
	if (parts.some(part => part === '' || part === '.' || part === '..'))
		return 'has an empty, . or .. component';
	return undefined;
};

/** Validates the patterns that a plugin declares. Returns them, or the first problem. */
export const checkPatterns = (
	patterns: unknown,
	{allowsDirectories = false} = {},
): readonly string[] | {readonly problem: string} => {
	if (!Array.isArray(patterns) || patterns.length === 0) return {problem: 'names no paths'};
	if (patterns.length > PATTERNS_MAX) return {problem: `names more than ${PATTERNS_MAX} patterns`};
	for (const pattern of patterns as readonly unknown[]) {
		const problem = findPatternProblem(pattern, allowsDirectories);
		if (problem !== undefined) return {problem: `the pattern ${JSON.stringify(pattern)} ${problem}`};
	}
	return patterns as readonly string[];
};

const escape = (text: string): string => text.replaceAll(/[\\^$.|+()[\]{}*?]/g, '\\$&');

/**
 * Translates a pattern. `*` and `?` never match a slash. A `**` component matches any number of directories, or at the
 * end everything below.
 */
const patternToRegex = (pattern: string): string => {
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

/**
 * Compiles patterns into a predicate. It takes paths relative to the root, without a leading slash. A path with a
 * final slash matches only patterns that have one.
 */
export const compileGlobs = (patterns: readonly string[]): ((path: string) => boolean) => {
	if (patterns.length === 0) return () => false;
	const alternatives = patterns.map(each => patternToRegex(each) + (namesDirectory(each) ? '' : '(?<!/)'));
	const expression = new RegExp(`^(?:${alternatives.join('|')})$`, 'su');
	return path => expression.test(path);
};

/** Whether a pattern can match a path, or anything below it. The root is the empty string. */
export const mayMatchWithin = (pattern: string, path: string): boolean => {
	const parts = pattern.split('/');
	return (path === '' ? [] : path.split('/'))
		.slice(0, parts.includes('**') ? parts.indexOf('**') : undefined)
		.every((name, i) => compileGlobs(parts.slice(i, i + 1))(name));
};
