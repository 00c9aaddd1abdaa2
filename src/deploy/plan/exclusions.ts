/** Reads the values of `apply --exclude`, and checks that each has an effect. */
import {type RestoreAction} from '../../store/backup/restore-plan.ts';
import {type TreeScan} from '../../store/tree/scan.ts';
import {FRAME_MAX_BYTES} from '../../store/journal/format.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {compileExclusions, type IsExcluded} from '../../store/transaction/exclusions.ts';
import {HekafsError} from '../../system/errors.ts';
import {assumeBytePath, type BytePath, joinPath} from '../../system/util/byte-path.ts';
import {formatSize} from '../../system/util/format.ts';
import {readPattern} from '../../system/util/patterns.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {splitLines} from '../../system/util/settings.ts';
import {compileOtherReadings, dialectOf, findMatch} from './unmatched.ts';

/** The patterns share one frame of the journal with a record's paths. */
const EXCLUDE_MAX_BYTES = FRAME_MAX_BYTES / 2;

export interface Exclusions {
	/** Each pattern as it was written, with its plain patterns. */
	readonly written: ReadonlyArray<{readonly text: string; readonly patterns: readonly string[]}>;
	/** All plain patterns, for `compileExclusions`; undefined if there are none. */
	readonly patterns: readonly string[] | undefined;
	readonly matches: IsExcluded;
}

/** A value with several lines is the text of a `.gitignore`. Only there does `#` begin a comment. */
const listLines = (value: string): string[] => {
	const lines = splitLines(value).filter(line => line.trim() !== '');
	return lines.length > 1 ? lines.filter(line => !line.startsWith('#')) : lines;
};

/**
 * Reads the exclusions of the directory `top`.
 * @param root The mount point.
 * @throws HekafsError HEKAFS_USAGE for a pattern that cannot match, or too many.
 */
export const readExclusions = async (
	values: readonly string[],
	root: string,
	top: BytePath,
): Promise<Exclusions> => {
	const written = values.flatMap(listLines).map(text => {
		const patterns = readPattern(text, dialectOf(root, top));
		if (!('problem' in patterns)) return {text, patterns};
		throw new HekafsError(
			'HEKAFS_USAGE',
			`--exclude ${quoteWord(text)} would match nothing: it ${patterns.problem}`,
			{
				remedy:
					'Nothing was changed. Patterns are relative to PATH, as in a .gitignore: /status is PATH/status.',
			},
		);
	});
	const patterns = written.flatMap(each => each.patterns);
	if (Buffer.byteLength(JSON.stringify(patterns)) > EXCLUDE_MAX_BYTES)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`the patterns of --exclude exceed ${formatSize(EXCLUDE_MAX_BYTES)}`,
			{
				remedy: 'Use wildcards, or exclude whole directories.',
			},
		);
	const matches = await compileExclusions(top, patterns);
	return {written, patterns: patterns.length > 0 ? patterns : undefined, matches};
};

/**
 * Returns a warning for each exclusion that matches nothing.
 * @param trees The source and the target, with their excluded entries, by their paths in the filesystem.
 * @throws HekafsError HEKAFS_REFUSED if another reading of such an exclusion matches an entry that would be removed.
 */
export const checkExclusions = async (
	{written}: Exclusions,
	{top, directory}: {readonly top: BytePath; readonly directory: string},
	trees: readonly TreeScan[],
	changes: readonly RestoreAction[],
): Promise<string[]> => {
	const removed = changes.flatMap(each => (each.what === 'remove' ? [[each.path, each] as const] : []));
	const warnings = [];
	for (const {text, patterns} of written) {
		const positive = patterns.map(each => each.replace(/^!/, ''));
		const matches = await compileExclusions(top, positive);
		// No scan has the `.git` of a source.
		if (matches(joinPath(top, assumeBytePath('.git')), true)) continue;
		if (trees.some(tree => findMatch(tree, matches) !== undefined)) continue;
		const warning = `--exclude ${quoteWord(text)} matches nothing`;
		const meant = text.startsWith('!')
			? undefined
			: findMatch(removed, await compileOtherReadings(patterns, top, directory));
		if (meant !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${warning}, but may be meant for ${displayPath(meant)}, which would be removed`,
				{
					remedy:
						'Nothing was changed. Give one pattern per --exclude, relative to PATH and as in a .gitignore. To remove the file, omit this exclusion.',
				},
			);
		warnings.push(warning);
	}
	return warnings;
};
