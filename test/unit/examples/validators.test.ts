/** The example validators: what they accept and reject, and their messages. */
import {execFileSync, spawnSync} from 'node:child_process';
import {mkdirSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import {checkPatterns, compileGlobs} from '../../../src/system/util/globs.ts';

interface Example {
	readonly paths: readonly string[];
	readonly default: (file: {path: string; text: string; root: string}) => void;
}

// This file runs as dist/test/unit/examples/validators.test.js.
const locate = (name: string): string =>
	fileURLToPath(new URL(`../../../../examples/hekafs.d/${name}`, import.meta.url));
const load = async (name: string): Promise<Example> => (await import(locate(name))) as Example;

test('syntax.mjs validates JSON and INI files', async t => {
	const {paths, default: validate} = await load('syntax.mjs');
	t.deepEqual(checkPatterns(paths), paths);
	t.true(compileGlobs(paths)('d/a.json') && compileGlobs(paths)('a.ini') && !compileGlobs(paths)('a.conf'));
	const check = (path: string, text: string) => (): void => validate({path, text, root: '/'});
	t.notThrows(check('a.json', '{"a": [1, 2]}\n'));
	for (const text of ['', '{', '{"a": }', '[1,]']) t.throws(check('a.json', text));
	for (const line of ['"password": hunter2,', '"password": "hunter2" "b",', '"password": "hunter2,'])
		t.throws(check('a.json', `{\n"a": [1,\n2],\n${line}\n"c": 3\n}\n`), {
			message: 'line 4 is not valid JSON',
		});
	t.notThrows(check('a.ini', '; c\n# c\n\n[s] ; c\nkey = value\nother: value = 1\n empty =\n'));
	for (const text of ['[open\n', 'word\n', '= value\n', '[]\n', 'a = 1\n\nb\n'])
		t.throws(check('a.ini', text), {message: /^line \d is not a section/});
	t.throws(check('a.ini', 'a = 1\n\nb\n'), {message: /^line 3 /});
});

test('tenant-ranges.mjs rejects invalid ranges and overlaps with other tenants', async t => {
	const {paths, default: validate} = await load('tenant-ranges.mjs');
	t.deepEqual(checkPatterns(paths), paths);
	const root = mkdtempSync(join(tmpdir(), 'hekafs-tenants-'));
	t.teardown(() => rmSync(root, {recursive: true}));
	for (const [tenant, range] of [
		['one', '1000 1999\n'],
		['two', '3000 3999\n'],
	] as const) {
		mkdirSync(join(root, 'tenants', tenant), {recursive: true});
		writeFileSync(join(root, 'tenants', tenant, 'uid_range'), range);
	}
	mkdirSync(join(root, 'tenants', 'without'));
	writeFileSync(join(root, 'tenants', 'file'), '');
	const check = (tenant: string, text: string) => (): void =>
		validate({path: `tenants/${tenant}/uid_range`, text, root});
	t.notThrows(check('new', '2000 2999\n'));
	t.notThrows(check('one', '500 2999\n'));
	for (const text of ['1500 1600\n', '1 9999\n', '1999 2000\n', '3999 3999\n'])
		t.throws(check('new', text), {message: /overlaps with .* of tenant '(one|two)'/});
	t.throws(check('new', '1000 1999\n'), {message: /'one'; to rename a tenant, move it out/});
	for (const text of ['', '1000', '5 4\n', '0 4\n', '1 4294967295\n', '1 2 3\n', ' 1 2\n'])
		t.throws(check('new', text), {message: /tenants\/new\/uid_range is not a valid range/});
	writeFileSync(join(root, 'tenants', 'two', 'uid_range'), 'broken');
	t.throws(check('new', '7000 7999\n'), {message: /tenants\/two\/uid_range is not a valid range/});
	t.notThrows(check('two', '3000 3999\n'));
});

test('nginx reports errors in the files, and ignores missing privileges', t => {
	const cwd = mkdtempSync(join(tmpdir(), 'hekafs-nginx-'));
	t.teardown(() => rmSync(cwd, {recursive: true}));
	// Like nginx without privileges, the stub exits with 1 even after it has parsed the files.
	const stub = `#!/bin/sh
! grep -h typo "$5" && [ -r "$5" ] && echo "nginx: the configuration file $5 syntax is ok"; exit 1`;
	writeFileSync(join(cwd, 'nginx'), stub, {mode: 0o755});
	const check = (script: string) => {
		execFileSync('sh', ['-ec', script], {cwd});
		const env = {PATH: `${cwd}:/usr/bin:/bin`, HEKAFS_ROOT: join(cwd, 'root')};
		return spawnSync(locate('nginx'), {env, encoding: 'utf8'});
	};
	t.like(check('mkdir root'), {status: 0});
	t.like(check('mkdir root/nginx'), {status: 1});
	t.like(check('touch root/nginx/nginx.conf'), {status: 0});
	t.like(check('echo typo >root/nginx/nginx.conf'), {status: 1, stdout: 'typo\n'});
});
