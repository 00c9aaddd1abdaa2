/**
 * Repository rules that no linter checks: file headers, valid references and links, and unique type names. Each rule
 * is also tested against a planted violation.
 */
import {existsSync, readdirSync, readFileSync} from 'node:fs';
import {join, relative} from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import {
	brokenLinks,
	machinePaths,
	missingAdrs,
	missingDefects,
	missingInComments,
	missingHeader,
	missingPaths,
	reExports,
	type Rule,
	sharedTypeNames,
	type SourceFile,
} from '../support/tidy-rules.ts';

// This file runs as dist/test/unit/tidy.test.js.
const root = fileURLToPath(new URL('../../../', import.meta.url)).replace(/\/$/, '');
const filesBelow = (folder: string, pattern: RegExp): SourceFile[] =>
	existsSync(join(root, folder))
		? readdirSync(join(root, folder), {recursive: true, withFileTypes: true})
				.filter(entry => entry.isFile() && pattern.test(entry.name))
				.map(entry => join(entry.parentPath, entry.name))
				.map(path => ({path: relative(root, path), text: readFileSync(path, 'utf8')}))
		: [];
const SOURCE_FOLDERS = ['src', 'test', 'native-tests', 'bench'];
const sources = SOURCE_FOLDERS.flatMap(folder => filesBelow(folder, /\.ts$/));
const topLevelFiles = readdirSync(root).filter(name => /\.(md|js|json)$|^(hekafs-up|run-tests)$/.test(name));
const texts = [
	...sources,
	...['docs', 'examples', 'findings', 'scripts', '.ci'].flatMap(folder => filesBelow(folder, /./)),
	...topLevelFiles.map(path => ({path, text: readFileSync(join(root, path), 'utf8')})),
];
const product = sources.filter(({path}) => path.startsWith('src/'));
const citingFiles = [
	...texts.filter(({path}) => path !== 'test/unit/tidy.test.ts'),
	...filesBelow('native-tests', /\.(md|py|sh)$/),
	...['debian', 'man', 'systemd'].flatMap(folder => filesBelow(`packaging/${folder}`, /./)),
];
const markdown = citingFiles.filter(({path}) => path.endsWith('.md'));
const exists = (path: string): boolean => existsSync(join(root, path));

test('finds the source files', t => {
	for (const path of [
		'src/system/errors.ts',
		'src/daemon/hekafsd.ts',
		'test/unit/tidy.test.ts',
		'native-tests/lab/lab.test.ts',
	])
		t.true(
			sources.some(file => file.path === path),
			path,
		);
});

const RULES: ReadonlyArray<readonly [string, Rule, readonly SourceFile[]]> = [
	['every file starts with a header comment', missingHeader, sources],
	['type names in src/ are unique', sharedTypeNames(product), product],
	['no file re-exports an import', reExports, sources],
	['no file contains a machine-specific path', machinePaths, texts],
	[
		'files that comments name exist',
		missingInComments(texts.map(({path}) => path)),
		// The samples below contain comments.
		sources.filter(({path}) => path !== 'test/unit/tidy.test.ts'),
	],
	['files that the docs name exist', missingPaths(exists), citingFiles],
	['cited ADRs exist', missingAdrs(texts.map(({path}) => path)), citingFiles],
	[
		'cited GlusterFS defects exist',
		missingDefects(readFileSync(join(root, 'docs/design/GLUSTER.md'), 'utf8')),
		citingFiles,
	],
	['relative links in Markdown resolve', brokenLinks(exists, markdown), markdown],
];
for (const [title, rule, files] of RULES) {
	test(title, t => {
		t.deepEqual(files.flatMap(rule), []);
	});
}

// Offending samples are assembled at run time, so that the rules do not match this file.
const home = ['', 'home', 'alice', 'clone'].join('/');
const sampleLinks = brokenLinks(
	path => path === 'docs/b.md',
	[{path: 'docs/b.md', text: '# The `a.b` file\n## Usage\n## Usage\n```sh\n# comment\n```\n'}],
);
const PLANTED: ReadonlyArray<readonly [string, Rule, string, string]> = [
	['a missing header', missingHeader, 'src/heal/a.ts', "import {b} from './b.ts';"],
	['a duplicate type name', sharedTypeNames(product), 'src/heal/a.ts', 'interface Entry {}'],
	['a re-export', reExports, 'src/heal/a.ts', "export {b} from './b.ts';"],
	['a home directory', machinePaths, 'docs/a.md', `cd ${home}`],
	['a missing file in a document', missingPaths(() => false), 'docs/a.md', 'see `src/heal/gone.ts:12`'],
	[
		'a missing file in a comment',
		missingInComments(['src/a.ts']),
		'src/heal/a.ts',
		'// As b.ts does, and a.ts.',
	],
	['a missing document in a comment', missingPaths(() => false), 'src/heal/a.ts', '/** See docs/GONE.md. */'],
	['a missing ADR', missingAdrs(['docs/design/adr/0001-a.md']), 'src/a.ts', '// ADR-0001, ADR-0002'],
	['a missing defect', missingDefects('\n| G1 |'), 'src/a.ts', '// GLUSTER.md G1, G2'],
	['a link to a missing file', sampleLinks, 'docs/a.md', '[c](c.md)'],
	['a link to a missing heading', sampleLinks, 'docs/a.md', '[b](b.md#comment)'],
	['a link to a missing heading in the same file', sampleLinks, 'docs/a.md', '# A\n[b](#b)'],
];
for (const [title, rule, path, text] of PLANTED) {
	test(`detects ${title}`, t => {
		t.is(rule({path, text}).length, 1);
	});
}

const CLEAN: ReadonlyArray<readonly [string, Rule, string, string]> = [
	['a header after the shebang', missingHeader, 'src/main/a.ts', '#!/usr/bin/env node\n/** Ends. */'],
	['a path in a variable', machinePaths, 'scripts/a.sh', 'mkdir "$directory/work/upper"'],
	[
		'a comment that names existing files',
		missingInComments(['src/heal/b.ts', 'README.md']),
		'src/heal/a.ts',
		"/** As heal/b.ts\n * and README.md */ const a = 'c.ts';",
	],
	['a file that exists', missingPaths(path => path === 'src/heal'), 'docs/a.md', 'see `src/heal/`'],
	['valid links', sampleLinks, 'docs/adr/a.md', '# A\n[a](#a) [b](../b.md#the-ab-file) [b](../b.md#usage-1)'],
	['external links and links in code', sampleLinks, 'docs/a.md', '[a](https://example.org/a) `[c](c.md)`'],
];
for (const [title, rule, path, text] of CLEAN) {
	test(`accepts ${title}`, t => {
		t.deepEqual(rule({path, text}), []);
	});
}
