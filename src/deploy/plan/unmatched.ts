/** Finds the rules and exclusions that match nothing, and the entries for which they were probably meant. */
import {basename} from 'node:path';
import {type ScannedFile} from '../../store/tree/scan.ts';
import {compileExclusions, type IsExcluded} from '../../store/transaction/exclusions.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {expandBraces, type PatternDialect, splitPatterns} from '../../system/util/patterns.ts';

/** Returns the dialect of the patterns that are relative to a directory. @param root The mount point. */
export const dialectOf = (root: string, directory: BytePath): PatternDialect => ({
	kind: 'gitignore',
	root,
	base: directory === '' ? root : `${root}/${pathToBytes(directory).toString()}`,
});

/** Returns the first entry that a test selects. */
export const findMatch = (
	entries: Iterable<readonly [BytePath, Pick<ScannedFile, 'kind'>]>,
	matches: IsExcluded,
): BytePath | undefined => {
	for (const [path, {kind}] of entries) if (matches(path, kind === 'directory')) return path;
	return undefined;
};

/** Each returns what a pattern would mean in another syntax. They are applied in turn, and so combine. */
const REREADINGS: ReadonlyArray<(pattern: string) => readonly string[]> = [
	// Quotes, and the invisible characters of copied text.
	pattern => [pattern.replaceAll(/["'`\u2018-\u201F\p{Cf}]/gu, '').trim()],
	// Accents as separate characters, as macOS stores them, and no-break spaces.
	pattern => [pattern.normalize('NFD'), pattern.normalize('NFKC')],
	// An alternation of ksh or of a regular expression.
	pattern =>
		expandBraces(
			pattern.replaceAll(/[@+]?\(([^()]*)\)/g, (_, list: string) => `{${list.replaceAll('|', ',')}}`),
		) ?? [],
	pattern => [...splitPatterns(pattern), ...pattern.split(':')].map(each => each.replaceAll(/[{}]/g, '')),
	// A regular expression. `.env` is a valid name, so only `\.env` stands for an extension.
	pattern => [pattern.replaceAll(/^\^|\$$/g, '').replaceAll(/(?<!\\)\.[*+]/g, '*')],
	pattern => [pattern.replace(/^\\\./, '*.')],
	// Literal brackets, and a path of Windows.
	pattern => [pattern.replaceAll(/[[\]]/g, '\\$&'), pattern.replaceAll('\\', '/')],
	// A final slash excludes files and links to directories.
	pattern => [pattern.replace(/\/$/, '')],
	// tar(1) matches a relative pattern at any depth, and its `*` also matches slashes.
	pattern => (pattern.startsWith('/') ? [] : [`**/${pattern.replaceAll(/\/\*(?!\*)/g, '/**/*')}`]),
];

/**
 * Compiles the other obvious readings of patterns, which also ignore case.
 * @param top The directory to which the patterns are relative.
 * @param source The local directory that stands for it.
 */
export const compileOtherReadings = async (
	patterns: readonly string[],
	top: BytePath,
	source: string,
): Promise<IsExcluded> => {
	const names = [basename(pathToBytes(top).toString()), basename(source)].filter(Boolean);
	// A path that begins above the directory.
	const stripDirectory = (pattern: string): string[] =>
		names.flatMap(name => {
			const index = `/${pattern}`.indexOf(`/${name}/`);
			return index < 0 ? [] : [pattern.slice(index + name.length)];
		});
	let readings = patterns;
	for (const reread of [...REREADINGS, stripDirectory])
		readings = [...new Set([...readings, ...readings.flatMap(reread)])];
	// A part such as the `*` of `*,v` would match everything.
	const specific = readings.filter(each => /[\p{L}\p{N}~#]/u.test(each) && !each.startsWith('!'));
	return compileExclusions(top, specific, {ignoreCase: true});
};
