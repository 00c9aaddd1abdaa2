/** Reading the source directory of `apply` and `init --from`. */
import {execFileSync} from 'node:child_process';
import {mkdirSync, mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {scanSource} from '../../../../src/cli/files/apply-plan.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

const {signal} = new AbortController();

const directory = (t: ExecutionContext): string => {
	const path = mkdtempSync(join(tmpdir(), 'hekafs-tree-'));
	t.teardown(() => rmSync(path, {recursive: true, force: true}));
	return path;
};

test('rejects a special file and a missing directory', async t => {
	const source = directory(t);
	execFileSync('mkfifo', [join(source, 'grün')]);
	await t.throwsAsync(scanSource(source, '', signal), {
		code: 'HEKAFS_REFUSED',
		message: /grün is not a regular file/,
	});
	await t.throwsAsync(scanSource(join(source, 'missing'), '', signal), {code: 'HEKAFS_USAGE'});
});

for (const name of ['.hekafs', '.meta', '.glusterfs'])
	test(`rejects ${name} only at the top level of the filesystem`, async t => {
		const source = directory(t);
		mkdirSync(join(source, name));
		await t.throwsAsync(scanSource(source, '', signal), {code: 'HEKAFS_REFUSED', message: /reserved name/});
		t.true((await scanSource(source, assumeBytePath('sub'), signal)).entries.has(assumeBytePath(name)));
	});
