/** Scanning a plugin folder: which files are plugins, and which are reported as unusable. */
import {chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {scanPluginFolder} from '../../../../src/deploy/plugins/folder.ts';
import {parseCommandPatterns} from '../../../../src/deploy/plugins/header.ts';

test('loads modules and executables, ignores other files, and reports group-writable ones', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-folder-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const file = (name: string, mode: number, text = ''): void => {
		writeFileSync(join(directory, name), text);
		chmodSync(join(directory, name), mode);
	};
	chmodSync(directory, 0o755);
	for (const name of ['a.js', 'b.mjs', 'c.cjs', '.hidden.js', 'd.js~']) file(name, 0o644);
	file('README', 0o644);
	file('run', 0o755, '#!/bin/sh\n# hekafs-paths: x/* straße/*\n');
	file('open.js', 0o664);
	mkdirSync(join(directory, 'hooks.d'));
	const {files, problems} = await scanPluginFolder(directory);
	t.deepEqual(
		files.map(({name, kind}) => [name, kind]),
		[
			['a.js', 'module'],
			['b.mjs', 'module'],
			['c.cjs', 'module'],
			['run', 'command'],
		],
	);
	t.deepEqual(parseCommandPatterns(files[3]!.settings), ['x/*', 'straße/*']);
	t.deepEqual(
		problems.map(({name}) => name),
		['open.js'],
	);
	const before = files[0]!.stamp;
	file('a.js', 0o644, 'another');
	t.not((await scanPluginFolder(directory)).files[0]!.stamp, before);
	chmodSync(directory, 0o777);
	t.regex(
		(await scanPluginFolder(directory)).problems[0]!.problem,
		/is writable by its group or by all users/,
	);
	t.deepEqual(await scanPluginFolder(join(directory, 'absent')), {files: [], problems: []});
});

test('reports plugins that are not executable, but not documentation, data or backups', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-folder-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const header = '// hekafs-paths: *\n';
	for (const [name, text] of Object.entries({
		script: '#!/bin/sh\n',
		'module.js': header,
		'script~': '#!/bin/sh\n',
		README: header,
		'notes.md': header,
		'schema.json': '{}',
	}))
		writeFileSync(join(directory, name), text, {mode: 0o644});
	const asValidators = await scanPluginFolder(directory);
	t.deepEqual(
		asValidators.problems.map(({name}) => name),
		['script'],
	);
	t.regex(asValidators.problems[0]!.problem, /^not executable\..*chmod \+x \/.*\/script$/);
	const asHooks = await scanPluginFolder(directory, false);
	t.deepEqual([asHooks.files, asHooks.problems.map(({name}) => name)], [[], ['module.js', 'script']]);
});

test('names the cause if a script cannot be started', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-folder-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const script = '#!/bin/sh\n# hekafs-paths: a\n';
	for (const [name, content] of Object.entries({
		binary: '\u007FELF\0\r\n',
		bom: `\uFEFF${script}`,
		crlf: script.replaceAll('\n', '\r\n'),
		data: `${script}cat <<END\r\n`,
		missing: script.replace('/bin/sh', ' /no/\u001Bsh -e'),
		utf16: Buffer.from(`\uFEFF${script}`, 'utf16le'),
	}))
		writeFileSync(join(directory, name), content, {mode: 0o755});
	const {files, problems} = await scanPluginFolder(directory);
	t.deepEqual(
		files.map(({name}) => name),
		['binary', 'data'],
	);
	t.deepEqual(
		problems.map(({name, problem}) => `${name}: ${problem.split(';')[0]!}`),
		[
			'bom: it begins with a byte order mark (BOM)',
			'crlf: it has Windows line ends (CRLF)',
			String.raw`missing: its interpreter /no/\x1bsh is not installed`,
			'utf16: it begins with a byte order mark (BOM)',
		],
	);
});
