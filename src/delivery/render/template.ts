/** Fills in a Liquid template from a tree, with limits, and without a silent default for anything. */
import {posix} from 'node:path';
import {runInNewContext} from 'node:vm';
import {Context, type Emitter, type FS, Liquid, LiquidError, toValue, toValueSync} from 'liquidjs';
import {HekafsError} from '../../system/errors.ts';
import {formatSize} from '../../system/util/format.ts';
import {LOCAL_LINK_PATH} from '../../system/util/local-link.ts';
import {type TemplateInputs} from './inputs.ts';
import {decodeText, listIfDirectory, parseJsonValue, readValue} from './values.ts';

const OUTPUT_MAX_BYTES = 16 * 2 ** 20;
/** In LiquidJS' unit: the characters and list items that filters and ranges create. */
const MEMORY_LIMIT = 2 ** 26;

/** The machine for which a template is filled in. */
export interface TemplateHost {
	readonly name: string;
	/** Undefined if they are not known. */
	readonly addresses: readonly string[] | undefined;
}

const fail = (problem: string): never => {
	throw new HekafsError('HEKAFS_REJECTED', problem);
};

/** Liquid would print nothing for null, and `[object Object]` for a directory. */
const toText = (given: unknown): string => {
	const value: unknown = toValue(given);
	if (typeof value === 'string') return value;
	if (typeof value === 'boolean' || Number.isFinite(value)) return String(value);
	if (typeof value === 'number') return fail('the value is not a number');
	return fail(value == null ? 'the value is missing' : 'the value is a directory or a list, and not text');
};

/** These exist to handle a missing value. */
const ACCEPTS_MISSING = ['default', 'json', 'jsonify', 'inspect'];
/** These take a list. Any other filter would turn a directory into `[object Object]`. */
const LIST_FILTER =
	/^(compact|concat|find.*|first|group_by.*|has.*|join|last|map|reject.*|reverse|size|slice|sort.*|sum|uniq|where.*|push|pop|shift|unshift|array_to_sentence_string)$/;
/** Liquid takes text that is no number as 0. */
const NUMBER_FILTER = /^(abs|at_least|at_most|ceil|divided_by|floor|minus|modulo|plus|round|times)$/;

/** Returns the arguments that a built-in filter gets. */
const checkArguments = (name: string, [given, ...rest]: readonly unknown[]): unknown[] => {
	if (ACCEPTS_MISSING.includes(name)) return [given, ...rest];
	if (NUMBER_FILTER.test(name))
		for (const text of [given, ...rest].map(toText))
			if (text.trim() === '' || Number.isNaN(Number(text))) fail(`${name} needs numbers`);
	if (!LIST_FILTER.test(name))
		return [toText(given), ...rest.map(each => (Array.isArray(each) ? each : toText(each)))];
	const list = listIfDirectory(given) ?? fail('the value is missing');
	if (name === 'join' && Array.isArray(list)) list.forEach(toText);
	return [list, ...rest.map(listIfDirectory)];
};

/** The paths of the templates, by their text. The tokens of LiquidJS' expressions know only the text. */
type TemplatePaths = Map<string, string>;

/** Gives `include` and `render` the files of the tree. Their paths are absolute, with the tree as the root. */
const createFileAccess = (inputs: TemplateInputs, paths: TemplatePaths): FS => {
	const readFileSync = (file: string): string => {
		const input = inputs.find(file.slice(1));
		if (input?.kind !== 'file') return fail(`${JSON.stringify(file.slice(1))} is not a file in the tree`);
		const text = decodeText(input);
		paths.set(text, input.path);
		return text;
	};
	return {
		readFileSync,
		readFile: async file => Promise.resolve(readFileSync(file)),
		// `readFileSync` has the better message.
		existsSync: () => true,
		exists: async () => Promise.resolve(true),
		resolve: (directory, file) => posix.resolve('/', directory, file),
		dirname: posix.dirname,
		sep: '/',
	};
};

const createEngine = (fs: FS): Liquid => {
	const engine = new Liquid({
		fs,
		root: '/',
		cache: true,
		strictVariables: true,
		strictFilters: true,
		lenientIf: true,
		ownPropertyOnly: true,
		memoryLimit: MEMORY_LIMIT,
		outputEscape: toText,
	});
	for (const [name, filter] of Object.entries(engine.filters)) {
		const handler = typeof filter === 'function' ? filter : filter.handler;
		engine.registerFilter(name, function (...args: unknown[]): unknown {
			return Reflect.apply(handler, this, checkArguments(name, args));
		});
	}
	engine.registerFilter('parse_json', parseJsonValue);
	return engine;
};

const createGlobals = (inputs: TemplateInputs, {name, addresses}: TemplateHost): object => {
	const listAddresses = (): readonly string[] =>
		addresses ?? fail(`the addresses of ${name} are not known here; give them with --address`);
	let [tree, local]: unknown[] = [];
	return {
		get tree() {
			return (tree ??= readValue(inputs, ''));
		},
		get local() {
			return (local ??= readValue(inputs, LOCAL_LINK_PATH));
		},
		host: {
			name,
			get addresses() {
				return listAddresses();
			},
			get address() {
				return listAddresses()[0];
			},
		},
	};
};

class LimitedOutput implements Emitter {
	buffer = '';
	#bytes = 0;

	write(value: unknown): void {
		const text = toText(value);
		if ((this.#bytes += Buffer.byteLength(text)) > OUTPUT_MAX_BYTES)
			fail(`the result exceeds ${formatSize(OUTPUT_MAX_BYTES)}`);
		this.buffer += text;
	}
}

/** Converts an error of LiquidJS to the usual `FILE:LINE: PROBLEM`. */
const describeFailure = ({token, originalError, message}: LiquidError, paths: TemplatePaths): HekafsError => {
	const problem = (originalError?.message ?? message)
		.replace(/, (file:.*, )?line:\d+, col:\d+$/s, '')
		.replace(/^undefined variable: (.*)/s, '$1 is missing');
	const [line] = token.getPosition();
	return new HekafsError('HEKAFS_REJECTED', `${paths.get(token.input) ?? 'a filter'}:${line!}: ${problem}`);
};

/**
 * Returns the text of a template. Blocks the thread.
 * @param path Absolute, or relative to the root.
 * @throws HekafsError HEKAFS_REJECTED for a fault of the template or of its files; HEKAFS_TIMEOUT.
 */
export const fillTemplate = (
	path: string,
	inputs: TemplateInputs,
	host: TemplateHost,
	timeoutMs: number,
): string => {
	const template = inputs.find(path);
	if (template?.kind !== 'file')
		return fail(`the template ${JSON.stringify(path)} is not a file in the tree`);
	const paths: TemplatePaths = new Map();
	const [engine, output] = [createEngine(createFileAccess(inputs, paths)), new LimitedOutput()];
	const fill = (): void => {
		const context = new Context({}, engine.options, {sync: true, globals: createGlobals(inputs, host)});
		const parsed = engine.parseFileSync(`/${template.path}`);
		toValueSync(engine.renderer.renderTemplates(parsed, context, output));
	};
	try {
		// Only this can interrupt a single filter, or a loop without a body.
		runInNewContext('fill()', {fill}, {timeout: timeoutMs});
		return output.buffer;
	} catch (error) {
		if (LiquidError.is(error)) throw describeFailure(error, paths);
		if ((error as NodeJS.ErrnoException).code !== 'ERR_SCRIPT_EXECUTION_TIMEOUT') throw error;
		throw new HekafsError('HEKAFS_TIMEOUT', `${template.path} takes longer than ${timeoutMs / 1000} s`);
	}
};
