/** Repository rules that no linter checks. Each rule takes one file and returns a message per violation. */
import {posix} from 'node:path';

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

/**
 * Reports citations of ADRs that do not exist.
 * @param paths The repository's files. Those in docs/design/adr/ define the valid numbers.
 */
export const missingAdrs =
	(paths: readonly string[]): Rule =>
	({path, text}) =>
		[...new Set([...text.matchAll(/\b(?:ADR[- ]|adr\/)(\d{4})\b/g)].map(match => match[1]!))]
			.filter(number => !paths.some(known => known.startsWith(`docs/design/adr/${number}-`)))
			.map(number => `${path}: ADR ${number} does not exist`);

/**
 * Reports citations of GlusterFS defects that do not exist.
 * @param table The text of docs/design/GLUSTER.md.
 */
export const missingDefects =
	(table: string): Rule =>
	({path, text}) =>
		[...text.matchAll(/GLUSTER\.md (G\d+(?:, G\d+)*)|\[(G\d+)\]\(/g)]
			.flatMap(match => (match[1] ?? match[2]!).split(', '))
			.filter(id => !table.includes(`\n| ${id} |`))
			.map(id => `${path}: defect ${id} does not exist`);

const stripCodeBlocks = (markdown: string): string => markdown.replaceAll(/^[ \t]*```.*?^[ \t]*```/gms, '');

/** Returns the URL fragments that GitHub generates for a document's headings. Repeated headings get -1, -2 and so on. */
const listFragments = (markdown: string): string[] =>
	[...stripCodeBlocks(markdown).matchAll(/^#+ (.*)/gm)]
		.map(match =>
			match[1]!
				.replaceAll(/\]\([^)]*\)/g, '')
				.toLowerCase()
				.replaceAll(/[^\p{L}\p{N}_ -]/gu, '')
				.replaceAll(' ', '-'),
		)
		.map((slug, index, slugs) => {
			const earlier = slugs.slice(0, index).filter(other => other === slug).length;
			return earlier === 0 ? slug : `${slug}-${earlier}`;
		});

/**
 * Reports relative links in a Markdown file whose target or heading does not exist. Links in code are ignored.
 * @param exists Tests a path relative to the repository.
 * @param documents The Markdown files whose headings can be linked to.
 */
export const brokenLinks =
	(exists: (path: string) => boolean, documents: readonly SourceFile[]): Rule =>
	file => {
		const resolves = (link: string): boolean => {
			const [name = '', fragment] = link.split('#');
			const path = posix.join(posix.dirname(file.path), name);
			if (fragment === undefined) return exists(path);
			const target = name === '' ? file : documents.find(document => document.path === path);
			return target === undefined ? exists(path) : listFragments(target.text).includes(fragment);
		};
		const prose = stripCodeBlocks(file.text).replaceAll(/`[^`\n]*`/g, '');
		return [...prose.matchAll(/\]\(([^\s)]+)[^)]*\)/g)]
			.map(match => match[1]!)
			.filter(link => !/^[a-z]+:/.test(link) && !resolves(link))
			.map(link => `${file.path}: broken link to ${link}`);
	};
