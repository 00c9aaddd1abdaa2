/** Finds the paths of a validator that cannot be loaded, so that they do not go unchecked. */
import {readdir} from 'node:fs/promises';
import {extname, isAbsolute} from 'node:path';
import {checkPatterns} from '../../system/util/globs.ts';
import {isIgnored, MODULE_EXTENSIONS, readHeader} from '../plugins/folder.ts';
import {hasPathsSetting, parseCommandPatterns, parseHeaderSettings} from '../plugins/header.ts';
import {type ValidatorRunner} from '../plugins/runners.ts';
import {toPluginName, toPluginPath} from '../plugins/name.ts';

const EVERYTHING = ['**', '**/'];

/** An array of plain string literals. The module may be unsafe to run, or have a syntax error. */
const LITERAL_PATHS = /\bpaths\s*=\s*\[((?:\s*(?:'[^'\\\n]*'|"[^"\\\n]*")\s*,?)+)\s*\]\s*(?:;|$)/m;

/** @returns Empty if the file names no paths, as a library does; undefined if its paths cannot be determined. */
const parseDeclaredPatterns = (name: string, text: string): readonly string[] | undefined => {
	const options = {allowsDirectories: true};
	let patterns: ReturnType<typeof checkPatterns>;
	if (MODULE_EXTENSIONS.has(extname(name))) {
		if (!/\bpaths\b/.test(text)) return [];
		const literals = LITERAL_PATHS.exec(text)?.[1]?.match(/'[^']*'|"[^"]*"/g);
		patterns = checkPatterns(
			literals?.map(each => each.slice(1, -1)),
			options,
		);
	} else {
		const settings = parseHeaderSettings(text);
		if (!hasPathsSetting(settings)) return [];
		patterns = parseCommandPatterns(settings, options);
	}
	return 'problem' in patterns ? undefined : patterns;
};

const readDeclaredPatterns = async (file: string): Promise<readonly string[] | undefined> =>
	readHeader(file).then(
		text => parseDeclaredPatterns(file, text),
		() => undefined,
	);

/**
 * Returns the patterns that an unusable validator declares or had when it was last loaded; all paths if it has some
 * that cannot be determined. Never rejects.
 * @param name Of a plugin in `directory`; or the path of the directory, which stands for all its files.
 * @param previous The patterns that were last known under this name.
 */
export const findUnusablePatterns = async (
	directory: string,
	name: string,
	previous: readonly string[],
): Promise<readonly string[]> => {
	const names = isAbsolute(name)
		? await readdir(directory, {withFileTypes: true}).then(
				entries =>
					entries
						.filter(each => !each.isDirectory() && !isIgnored(each.name))
						.map(each => toPluginName(each.name)),
				() => undefined,
			)
		: [name];
	const fallback = previous.length > 0 ? previous : EVERYTHING;
	const declared = await Promise.all(
		(names ?? []).map(async each => (await readDeclaredPatterns(toPluginPath(directory, each))) ?? fallback),
	);
	return [...new Set([...previous, ...(names === undefined ? fallback : declared.flat())])];
};

/** Creates a runner whose every job fails. */
export const createFailingRunner = (message: string): ValidatorRunner => ({
	load: async () => Promise.resolve({problem: message}),
	run: async () => Promise.resolve({kind: 'failed', message}),
	prepare: () => undefined,
	stop: () => undefined,
});
