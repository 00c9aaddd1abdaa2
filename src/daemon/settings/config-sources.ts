/**
 * Resolves each setting from, in order of precedence: flag, environment, configuration file, default. The file
 * consists of `key = value` lines, whose keys are the flag names of hekafsd.
 */
import {readFileSync} from 'node:fs';
import {type Command, InvalidArgumentError, type Option} from 'commander';
import {closestMatch} from 'leven';
import {HekafsError} from '../../system/errors.ts';
import {parseSettings, type SettingsRead, splitLines} from '../../system/util/settings.ts';
import {parsePath} from './config-values.ts';
import {DEFAULT_RUN} from './daemon-command.ts';

/** Outside the mount point, because it is read before anything is mounted. */
const DEFAULT_CONFIG_FILE = '/etc/hekafs.conf';
/** Environment variable that overrides the path of the configuration file. */
const CONFIG_FILE_VARIABLE = 'HEKAFS_CONFIG';
const MAX_FILE_BYTES = 64 * 1024;

/**
 * @param required Whether the file was named explicitly and must exist. Otherwise a missing file counts as empty.
 * @throws HekafsError HEKAFS_USAGE
 */
const readConfigFile = (file: string, required: boolean): SettingsRead => {
	const refuse = (why: string, cause?: unknown): never => {
		throw new HekafsError('HEKAFS_USAGE', `the configuration file ${file} ${why}`, {
			cause,
			remedy: `Fix the file, or choose another one with --config or ${CONFIG_FILE_VARIABLE}.`,
		});
	};
	let bytes: Buffer;
	try {
		bytes = readFileSync(file);
	} catch (error) {
		if (!required && (error as NodeJS.ErrnoException).code === 'ENOENT') return {entries: [], problems: []};
		return refuse('cannot be read', error);
	}
	if (bytes.length > MAX_FILE_BYTES) return refuse(`is longer than ${MAX_FILE_BYTES} bytes`);
	try {
		return parseSettings(splitLines(new TextDecoder('utf-8', {fatal: true}).decode(bytes)));
	} catch {
		return refuse('is not UTF-8 text');
	}
};

/**
 * Determines which configuration file to use, and whether it must exist.
 * @param flag The value of `--config`.
 */
export const resolveConfigFile = (
	flag: string | undefined,
	environment: NodeJS.ProcessEnv,
): {readonly file: string; readonly required: boolean} => {
	const named = flag ?? (environment[CONFIG_FILE_VARIABLE] || undefined);
	return {file: named ?? DEFAULT_CONFIG_FILE, required: named !== undefined};
};

const ENVIRONMENT_PREFIX = 'HEKAFS_';
/** An unknown variable within this edit distance of a known one is reported as a typo. Others are ignored. */
const MAX_TYPO_DISTANCE = 2;

/** The effective value of one setting. */
export interface Setting {
	/** The key in the configuration file; the flag is `--key`. */
	readonly key: string;
	/** The value as written or, for a default, as shown by `--help`. */
	readonly text: string;
	/** `default`, `FILE:LINE`, the name of a variable, or the flag. */
	readonly origin: string;
}

/** Lists the options that the file and the environment can set: all that take a value, except `--config`. */
const listSettableOptions = (program: Command): readonly Option[] =>
	program.options.filter(option => option.required && option.long !== '--config');

/** Maps `write-wait` to `HEKAFS_WRITE_WAIT`. */
const toVariableName = (key: string): string =>
	`${ENVIRONMENT_PREFIX}${key.toUpperCase().replaceAll('-', '_')}`;

interface RawSetting {
	readonly option: Option;
	readonly text: string;
	readonly origin: string;
	readonly source: 'config' | 'env';
}

/**
 * Parses a value from the file or the environment. Relative paths are rejected, because hekafsd's working directory
 * varies.
 */
const parseRawSetting = ({
	option,
	text,
}: RawSetting): {readonly value: unknown} | {readonly problem: string} => {
	if (option.parseArg === parsePath && !text.startsWith('/')) return {problem: 'Expected an absolute path.'};
	try {
		return {value: (option.parseArg as ((text: string) => unknown) | undefined)?.(text) ?? text};
	} catch (error) {
		if (!(error instanceof InvalidArgumentError)) throw error;
		return {problem: error.message};
	}
};

const formatSuggestion = (name: string, candidates: readonly string[]): string => {
	const nearest = closestMatch(name, candidates);
	return nearest === undefined ? '' : `; did you mean ${nearest}?`;
};

/** Reads the settings in the configuration file, appending errors to `problems`. */
const readFileSettings = (
	program: Command,
	environment: NodeJS.ProcessEnv,
	problems: string[],
): readonly RawSetting[] => {
	const options = new Map(listSettableOptions(program).map(option => [option.name(), option]));
	const {file, required} = resolveConfigFile(program.opts<{config?: string}>().config, environment);
	const read = readConfigFile(file, required);
	problems.push(...read.problems.map(({line, text}) => `${file}:${line}: ${text}`));
	return read.entries.flatMap(({key, value, line}): RawSetting[] => {
		const option = options.get(key);
		if (option !== undefined) return [{option, text: value, origin: `${file}:${line}`, source: 'config'}];
		problems.push(`${file}:${line}: unknown key '${key}'${formatSuggestion(key, [...options.keys()])}`);
		return [];
	});
};

/** Reads the settings in the environment, appending errors to `problems`. An empty variable counts as unset. */
const readEnvironmentSettings = (
	program: Command,
	environment: NodeJS.ProcessEnv,
	problems: string[],
): readonly RawSetting[] => {
	const options = new Map(
		listSettableOptions(program).map(option => [toVariableName(option.name()), option]),
	);
	const known = [CONFIG_FILE_VARIABLE, ...options.keys()];
	for (const name of Object.keys(environment)) {
		if (!name.startsWith(ENVIRONMENT_PREFIX) || known.includes(name)) continue;
		const intended = closestMatch(name, known, {maxDistance: MAX_TYPO_DISTANCE});
		if (intended !== undefined)
			problems.push(`unknown variable ${name} in the environment; did you mean ${intended}?`);
	}
	return [...options].flatMap(([name, option]): RawSetting[] => {
		const text = environment[name] ?? '';
		return text === '' ? [] : [{option, text, origin: name, source: 'env'}];
	});
};

/** Returns a default as `--help` shows it. A default that depends on other settings exists only in the description. */
const defaultText = (option: Option): string =>
	option.defaultValue === undefined
		? (/\(default: (.*)\)$/.exec(option.description)?.[1] ?? '')
		: String(option.defaultValue);

/**
 * Records the raw text of each flag value. Call it before `parse`.
 * @returns A map that `parse` fills.
 */
export const recordFlags = (program: Command): ReadonlyMap<Option, string> => {
	const recorded = new Map<Option, string>();
	for (const option of listSettableOptions(program))
		program.on(`option:${option.name()}`, (text: string) => recorded.set(option, text));
	return recorded;
};

/**
 * Applies the environment and the configuration file to a parsed command line. Overridden values are validated too.
 * @param program The command, after `parse`.
 * @param flags The result of `recordFlags`.
 * @returns Every setting with its origin, in the order of `--help`.
 * @throws HekafsError HEKAFS_USAGE with one line per problem.
 */
export const applySources = (
	program: Command,
	flags: ReadonlyMap<Option, string>,
	environment: NodeJS.ProcessEnv,
): readonly Setting[] => {
	const problems: string[] = [];
	const effective = new Map<Option, {readonly text: string; readonly origin: string}>();
	// Later sources take precedence.
	for (const raw of [
		...readFileSettings(program, environment, problems),
		...readEnvironmentSettings(program, environment, problems),
	]) {
		const {option, text, origin, source} = raw;
		const parsed = parseRawSetting(raw);
		if ('problem' in parsed)
			problems.push(`${origin}: ${option.name()} '${text}' is invalid: ${parsed.problem}`);
		else if (!flags.has(option)) {
			program.setOptionValueWithSource(option.attributeName(), parsed.value, source);
			effective.set(option, {text, origin});
		}
	}
	if (problems.length > 0)
		throw new HekafsError('HEKAFS_USAGE', problems.join('\n').replaceAll(/(?!\n)\p{Cc}/gu, ' '), {
			remedy: 'See `hekafsd --help` for valid settings, and test your changes with `hekafsd --check-config`.',
		});
	return listSettableOptions(program).map(option => {
		const flag = flags.get(option);
		if (flag !== undefined) return {key: option.name(), text: flag, origin: `--${option.name()}`};
		return {
			key: option.name(),
			...(effective.get(option) ?? {text: defaultText(option), origin: 'default'}),
		};
	});
};

/**
 * Finds the run directory that hekafsd would use without flags. Other settings are not validated.
 * @throws HekafsError HEKAFS_USAGE if the configuration file is unreadable or `run` is not a valid path.
 */
export const resolveRunDirectory = (environment: NodeJS.ProcessEnv): string => {
	const variable = toVariableName('run');
	const {file, required} = resolveConfigFile(undefined, environment);
	const text =
		environment[variable] || readConfigFile(file, required).entries.find(({key}) => key === 'run')?.value;
	if (text === undefined) return DEFAULT_RUN;
	try {
		return parsePath(text);
	} catch (error) {
		if (!(error instanceof InvalidArgumentError)) throw error;
		throw new HekafsError('HEKAFS_USAGE', `run '${text}' is invalid (${variable}, or run in ${file})`, {
			remedy: error.message,
		});
	}
};
