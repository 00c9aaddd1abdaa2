/** Rules that no linter knows, on names. Each takes one file and returns violations as sentences. */

export interface SourceFile {
	/** Relative to the repository, with slashes. */
	readonly path: string;
	readonly text: string;
}

export type Rule = (file: SourceFile) => string[];

/** A file in test/unit/ is named for the one that it tests, which says enough. */
export const missingOpening: Rule = ({path, text}) =>
	path.startsWith('test/unit/') || /^(#![^\n]*\n)?\/\*\*/.test(text)
		? []
		: [`${path}: does not open with a sentence on its job (/** …)`];

/** Paths that only exist on somebody's machine. Where this clone lies is none: examples may name the same place. */
export const machinePaths: Rule = ({path, text}) =>
	text.split('\n').flatMap((line, index) => {
		const bad = /(?<![\w$}.…*-])\/(home|Users|work|workspace|builds)\/[\w.]+/.exec(line)?.[0];
		return bad === undefined ? [] : [`${path}:${index + 1}: a path of one machine: ${bad}`];
	});

const DOCUMENTED = /`((?:src|docs|test|native-tests|examples|bench|scripts|\.ci)\/[\w./-]*)(?::\d+)?`/g;
const MENTIONED = /\b(docs\/[\w/-]+\.md)\b/g;

/** Files and folders of this repository that a text names and that do not exist. Markdown: in backticks; code: docs only. */
export const missingPaths =
	(exists: (path: string) => boolean): Rule =>
	({path, text}) => {
		const pattern = path.endsWith('.md') ? DOCUMENTED : MENTIONED;
		const named = new Set([...text.matchAll(pattern)].map(match => match[1]!.replace(/[./]+$/, '')));
		return [...named].filter(name => !exists(name)).map(name => `${path}: ${name} does not exist`);
	};

const COMMENT = /\/\*[\s\S]*?\*\/|(?<!:)\/\/.*/g;
const NAMED = /(?<![\w./…-])[\w-][\w./-]*\.(?:ts|md)\b/g;

/** Code and documents that a comment names, with their folders or without, and that are nowhere in this repository. */
export const missingInComments =
	(paths: readonly string[]): Rule =>
	({path, text}) => {
		const named = new Set([...text.matchAll(COMMENT)].flatMap(([comment]) => comment.match(NAMED) ?? []));
		return [...named]
			.filter(name => !paths.some(known => known === name || known.endsWith(`/${name}`)))
			.map(name => `${path}: a comment names ${name}, which does not exist`);
	};

const TYPE = /^(?:export )?(?:abstract )?(?:class|interface|type) (\w+)/gm;
const typesOf = ({text}: SourceFile): string[] => [...text.matchAll(TYPE)].map(match => match[1]!);

/** Types whose name another of `files` gives to a type, too. A search for a name is to find one thing. */
export const sharedTypeNames = (files: readonly SourceFile[]): Rule => {
	const all = files.flatMap(file => typesOf(file).map(name => ({name, path: file.path})));
	return file =>
		typesOf(file).flatMap(name =>
			all
				.filter(other => other.name === name && other.path !== file.path)
				.map(other => `${file.path}: ${other.path} has a type ${name}, too`),
		);
};

/** Each thing is imported from the file that has it. */
export const reExports: Rule = ({path, text}) =>
	[...text.matchAll(/^export (?:type )?(?:\*[^;]*|\{[^}]*\}) from ('[^']*')/gm)].map(
		match => `${path}: exports what ${match[1]!} has`,
	);
