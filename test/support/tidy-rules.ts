/** Repository rules that no linter checks. Each rule takes one file and returns a message per violation. */

export interface SourceFile {
	/** Relative to the repository, with slashes. */
	readonly path: string;
	readonly text: string;
}

export type Rule = (file: SourceFile) => string[];

/** Requires a header comment. Files in test/unit/ are exempt, because they are named after the file they test. */
export const missingHeader: Rule = ({path, text}) =>
	path.startsWith('test/unit/') || /^(#![^\n]*\n)?\/\*\*/.test(text)
		? []
		: [`${path}: does not start with a header comment (/** ... */)`];

/**
 * Reports paths that exist only on a developer's machine. The location of this clone is not checked, since examples
 * may use the same path.
 */
export const machinePaths: Rule = ({path, text}) =>
	text.split('\n').flatMap((line, index) => {
		const bad = /(?<![\w$}.…*-])\/(home|Users|work|workspace|builds)\/[\w.]+/.exec(line)?.[0];
		return bad === undefined ? [] : [`${path}:${index + 1}: machine-specific path: ${bad}`];
	});

const DOCUMENTED = /`((?:src|docs|test|native-tests|examples|bench|scripts|\.ci)\/[\w./-]*)(?::\d+)?`/g;
const MENTIONED = /\b(docs\/[\w/-]+\.md)\b/g;

/** Reports references to missing files of this repository: paths in backticks in Markdown, and documents in code. */
export const missingPaths =
	(exists: (path: string) => boolean): Rule =>
	({path, text}) => {
		const pattern = path.endsWith('.md') ? DOCUMENTED : MENTIONED;
		const named = new Set([...text.matchAll(pattern)].map(match => match[1]!.replace(/[./]+$/, '')));
		return [...named].filter(name => !exists(name)).map(name => `${path}: ${name} does not exist`);
	};

const COMMENT = /\/\*[\s\S]*?\*\/|(?<!:)\/\/.*/g;
const NAMED = /(?<![\w./…-])[\w-][\w./-]*\.(?:ts|md)\b/g;

/** Reports source files and documents that a comment names, with or without their folder, but that do not exist. */
export const missingInComments =
	(paths: readonly string[]): Rule =>
	({path, text}) => {
		const named = new Set([...text.matchAll(COMMENT)].flatMap(([comment]) => comment.match(NAMED) ?? []));
		return [...named]
			.filter(name => !paths.some(known => known === name || known.endsWith(`/${name}`)))
			.map(name => `${path}: a comment names ${name}, which does not exist`);
	};

const TYPE = /^(?:export )?(?:abstract )?(?:class|interface|type) (\w+)/gm;
const declaredTypes = ({text}: SourceFile): string[] => [...text.matchAll(TYPE)].map(match => match[1]!);

/** Reports type names that another of `files` also declares, so that a search for a name finds one type. */
export const sharedTypeNames = (files: readonly SourceFile[]): Rule => {
	const all = files.flatMap(file => declaredTypes(file).map(name => ({name, path: file.path})));
	return file =>
		declaredTypes(file).flatMap(name =>
			all
				.filter(other => other.name === name && other.path !== file.path)
				.map(other => `${file.path}: ${other.path} also declares the type ${name}`),
		);
};

/** Reports re-exports. Everything must be imported from the file that declares it. */
export const reExports: Rule = ({path, text}) =>
	[...text.matchAll(/^export (?:type )?(?:\*[^;]*|\{[^}]*\}) from ('[^']*')/gm)].map(
		match => `${path}: re-exports from ${match[1]!}`,
	);
