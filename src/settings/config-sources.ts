/**
 * Finds the value of each setting: flag before environment before configuration file before default. The file has lines `key = value`; the
 * keys are named as the flags of hekafsd.
 */
import {readFileSync} from 'node:fs';
import {type Command, InvalidArgumentError, type Option} from 'commander';
import {closestMatch} from 'leven';
import {HekafsError} from '../errors.ts';
import {parsePath} from './config-values.ts';
import {DEFAULT_RUN} from './daemon-command.ts';

/** Not below the mount point: it must be readable before anything is mounted. */
const DEFAULT_CONFIG_FILE = '/etc/hekafs.conf';
/** Variable that names another configuration file. */
const CONFIG_FILE_VARIABLE = 'HEKAFS_CONFIG';
/** A larger file is no configuration. */
const MAX_FILE_BYTES = 64 * 1024;

interface FileEntry {
	readonly key: string;
	/** The value without white space around it; may be empty. */
	readonly value: string;
	/** From 1. */
	readonly line: number;
}

/** A line that is not valid. */
interface FileProblem {
	readonly line: number;
	readonly text: string;
}

interface ConfigFile {
	readonly entries: readonly FileEntry[];
	readonly problems: readonly FileProblem[];
}

const LINE = /^\s*([a-z][a-z-]*)\s*=\s*(.*?)\s*$/;
const QUOTED = /^(["']).*\1$/;

/**
 * Splits the text into entries. Empty lines and lines that begin with `#` are ignored. A value reaches to the end of its line, so a `#` in
 * it belongs to it. Each key may occur once.
 */
export const parseConfigFile = (text: string): ConfigFile => {
	const entries = new Map<string, FileEntry>();
	const problems: FileProblem[] = [];
	for (const [index, content] of text.split('\n').entries()) {
		const line = index + 1;
		if (/^\s*(#|$)/.test(content)) continue;
		const [, key, value] = LINE.exec(content) ?? [];
		if (key === undefined || value === undefined) {
			problems.push({line, text: 'not a line of the form KEY = VALUE'});
			continue;
		}
		const before = entries.get(key);
		if (before !== undefined)
			problems.push({line, text: `${key} stands here again, after line ${before.line}`});
		else if (QUOTED.test(value))
			problems.push({line, text: `the value of ${key} stands in quotes; leave them out`});
		else entries.set(key, {key, value, line});
	}
	return {entries: [...entries.values()], problems};
};

/**
 * @param required whether the file was named explicitly, and so must exist; otherwise a missing file counts as empty
 * @throws HekafsError HEKAFS_USAGE
 */
const readConfigFile = (file: string, required: boolean): ConfigFile => {
	const refuse = (why: string, cause?: unknown): never => {
		throw new HekafsError('HEKAFS_USAGE', `the configuration file ${file} ${why}`, {
			cause,
			remedy: `Mend it, or name another one with --config or ${CONFIG_FILE_VARIABLE}.`,
		});
	};
	let bytes: Buffer;
	try {
		bytes = readFileSync(file);
	} catch (error) {
		if (!required && (error as NodeJS.ErrnoException).code === 'ENOENT') return {entries: [], problems: []};
		return refuse("can't be read", error);
	}
	if (bytes.length > MAX_FILE_BYTES) return refuse(`is longer than ${MAX_FILE_BYTES} bytes`);
	try {
		return parseConfigFile(new TextDecoder('utf-8', {fatal: true}).decode(bytes));
	} catch {
		return refuse('is not UTF-8 text');
	}
};

/**
 * The configuration file to use, and whether it has to exist.
 * @param flag the value of `--config`
 */
export const configFileOf = (
	flag: string | undefined,
	environment: NodeJS.ProcessEnv,
): {readonly file: string; readonly required: boolean} => {
	const named = flag ?? (environment[CONFIG_FILE_VARIABLE] || undefined);
	return {file: named ?? DEFAULT_CONFIG_FILE, required: named !== undefined};
};

const ENVIRONMENT_PREFIX = 'HEKAFS_';
/** A variable with at most this many letters changed counts as a misspelt one of ours; others belong to other programs. */
const MAX_SLIP = 2;

/** One setting, with the value in force. */
export interface Setting {
	/** The key of the file; the flag is `--key`. */
	readonly key: string;
	/** The value as it was written; for a default, as the help shows it. */
	readonly text: string;
	/** `default`, `FILE:LINE`, the name of a variable, or the flag. */
	readonly origin: string;
}

/** The options that the file and the environment can set: all that take a value, except the name of the file. */
const settable = (program: Command): readonly Option[] =>
	program.options.filter(option => option.required && option.long !== '--config');

const keyOf = (option: Option): string => option.name();

/** `write-wait` is HEKAFS_WRITE_WAIT. */
const variableOf = (key: string): string => `${ENVIRONMENT_PREFIX}${key.toUpperCase().replaceAll('-', '_')}`;

interface GivenSetting {
	readonly option: Option;
	readonly text: string;
	readonly origin: string;
	readonly source: 'config' | 'env';
}

/** The value, or a sentence that says what is allowed. Relative paths are refused, since hekafsd may be started from another directory. */
const parseGiven = ({option, text}: GivenSetting): {readonly value: unknown} | {readonly problem: string} => {
	if (option.parseArg === parsePath && !text.startsWith('/'))
		return {problem: 'An absolute path is expected.'};
	try {
		return {value: (option.parseArg as ((text: string) => unknown) | undefined)?.(text) ?? text};
	} catch (error) {
		if (!(error instanceof InvalidArgumentError)) throw error;
		return {problem: error.message};
	}
};

const suggestion = (name: string, candidates: readonly string[]): string => {
	const nearest = closestMatch(name, candidates);
	return nearest === undefined ? '' : `; did you mean ${nearest}?`;
};

const TLS_REMOVED =
	"the setting 'tls' was removed in version 0.3: TLS is always on, with keys that hekafsd generates. Delete this line.";

/** Entries of the file by option. Problems are added to the list. */
const fromFile = (
	program: Command,
	environment: NodeJS.ProcessEnv,
	problems: string[],
): readonly GivenSetting[] => {
	const options = new Map(settable(program).map(option => [keyOf(option), option]));
	const {file, required} = configFileOf(program.opts<{config?: string}>().config, environment);
	const read = readConfigFile(file, required);
	problems.push(...read.problems.map(({line, text}) => `${file}:${line}: ${text}`));
	return read.entries.flatMap(({key, value, line}): GivenSetting[] => {
		const option = options.get(key);
		if (option !== undefined) return [{option, text: value, origin: `${file}:${line}`, source: 'config'}];
		const problem =
			key === 'tls' ? TLS_REMOVED : `unknown key '${key}'${suggestion(key, [...options.keys()])}`;
		problems.push(`${file}:${line}: ${problem}`);
		return [];
	});
};

/** Variables of the environment by option; an empty one counts as not set. */
const fromEnvironment = (
	program: Command,
	environment: NodeJS.ProcessEnv,
	problems: string[],
): readonly GivenSetting[] => {
	const options = new Map(settable(program).map(option => [variableOf(keyOf(option)), option]));
	const known = [CONFIG_FILE_VARIABLE, ...options.keys()];
	for (const name of Object.keys(environment)) {
		if (!name.startsWith(ENVIRONMENT_PREFIX) || known.includes(name)) continue;
		const meant = closestMatch(name, known, {maxDistance: MAX_SLIP});
		if (meant !== undefined)
			problems.push(`unknown variable ${name} in the environment; did you mean ${meant}?`);
	}
	return [...options].flatMap(([name, option]): GivenSetting[] => {
		const text = environment[name] ?? '';
		return text === '' ? [] : [{option, text, origin: name, source: 'env'}];
	});
};

/** The default as the help shows it. Some defaults depend on other settings and have no value of their own. */
const defaultText = (option: Option): string =>
	option.defaultValue === undefined
		? (/\(default: (.*)\)$/.exec(option.description)?.[1] ?? '')
		: String(option.defaultValue);

/** Notes the values on the command line as they are written. To be called before `parse`. */
export const noteFlags = (program: Command): ReadonlyMap<Option, string> => {
	const noted = new Map<Option, string>();
	for (const option of settable(program))
		program.on(`option:${option.name()}`, (text: string) => noted.set(option, text));
	return noted;
};

/**
 * Adds the settings of environment and file to a parsed command line. All of them are checked, even overridden ones.
 * @param program after `parse`
 * @param flags the result of `noteFlags`
 * @returns every setting with its origin, in the order of the help
 * @throws HekafsError HEKAFS_USAGE with a line for each problem
 */
export const applySources = (
	program: Command,
	flags: ReadonlyMap<Option, string>,
	environment: NodeJS.ProcessEnv,
): readonly Setting[] => {
	const problems: string[] = [];
	const counts = new Map<Option, {readonly text: string; readonly origin: string}>();
	// Later ones win.
	for (const given of [
		...fromFile(program, environment, problems),
		...fromEnvironment(program, environment, problems),
	]) {
		const {option, text, origin, source} = given;
		const parsed = parseGiven(given);
		if ('problem' in parsed)
			problems.push(`${origin}: ${keyOf(option)} '${text}' is invalid: ${parsed.problem}`);
		else if (!flags.has(option)) {
			program.setOptionValueWithSource(option.attributeName(), parsed.value, source);
			counts.set(option, {text, origin});
		}
	}
	if (problems.length > 0)
		throw new HekafsError('HEKAFS_USAGE', problems.join('\n').replaceAll(/(?!\n)\p{Cc}/gu, ' '), {
			remedy: 'See: hekafsd --help. After mending it, try: hekafsd --check-config',
		});
	return settable(program).map(option => {
		const flag = flags.get(option);
		if (flag !== undefined) return {key: keyOf(option), text: flag, origin: `--${keyOf(option)}`};
		return {key: keyOf(option), ...(counts.get(option) ?? {text: defaultText(option), origin: 'default'})};
	});
};

/**
 * The run directory of hekafsd, as hekafsd finds it without flags: environment before configuration file before default. Other settings in
 * the file are not checked.
 * @throws HekafsError HEKAFS_USAGE when the file can't be read or `run` is no path
 */
export const configuredRun = (environment: NodeJS.ProcessEnv): string => {
	const variable = variableOf('run');
	const {file, required} = configFileOf(undefined, environment);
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
