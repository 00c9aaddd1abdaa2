/** Sources beyond the limits are refused from their names and sizes. */
import {execFileSync} from 'node:child_process';
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {extractSource} from '../../../../src/cli/files/apply-source.ts';
import {scanSource} from '../../../../src/deploy/plan/apply-scan.ts';
import {readExclusions} from '../../../../src/deploy/plan/exclusions.ts';
import {copyEntry} from '../../../../src/store/backup/copy-entry.ts';
import {addDigests} from '../../../../src/store/backup/restore.ts';
import {scanTree} from '../../../../src/store/tree/scan.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

const {signal} = new AbortController();
const WHOLE = {root: '/etc/hekafs', top: ''} as const;
const LIMITS = {bytes: 1000, entries: 5, depth: 3};

/** Runs a script in a new directory `src`, archives that as `a`, and returns their parent. */
const prepare = (t: ExecutionContext, script: string): string => {
	const cwd = mkdtempSync(join(tmpdir(), 'hekafs-limits-'));
	t.teardown(() => rmSync(cwd, {recursive: true}));
	execFileSync('sh', ['-ec', `mkdir src; cd src; ${script}; tar -cSf ../a .`], {cwd});
	return cwd;
};

test.serial('accepts a directory and an archive at the limits of a source', async t => {
	const cwd = prepare(t, 'mkdir -p a/b; truncate -s 500 a/b/c d; ln -s /1/2/3/4 e');
	t.is((await scanSource(join(cwd, 'src'), WHOLE, signal, LIMITS)).entries.size, 6);
	using extracted = await extractSource(join(cwd, 'a'), signal, false, LIMITS);
	t.is((await scanTree(extracted.tree, {signal})).size, 6);
});

for (const [what, script, message] of [
	[
		'a sparse file of 1 TiB',
		'truncate -s 1T f',
		/exceeds the quota: with f \(1.0 TiB\), it has more than 1000 B/,
	],
	['too many bytes in all', 'truncate -s 501 f g', /it has more than 1000 B/],
	['too many entries', 'touch 1 2 3 4 5 6', /it has more than 5 entries/],
	['too many levels', 'mkdir -p a/b/c/d', /too deep: a\/b\/c\/d/],
] as const)
	test.serial(`refuses a directory and an archive with ${what}`, async t => {
		const cwd = prepare(t, script);
		await t.throwsAsync(scanSource(join(cwd, 'src'), WHOLE, signal, LIMITS), {message});
		await t.throwsAsync(extractSource(join(cwd, 'a'), signal, false, LIMITS), {message});
	});

test.serial('refuses an archive that is too long, before or after its decompression', async t => {
	const cwd = prepare(t, 'truncate -s 1T ../sparse; head -c 1M /dev/zero | gzip >../zeros');
	for (const file of [join(cwd, 'sparse'), join(cwd, 'zeros'), '/dev/zero'])
		await t.throwsAsync(extractSource(file, signal, false, LIMITS), {message: /it is longer than/});
});

test.serial('does not count what apply skips', async t => {
	const cwd = prepare(t, 'mkdir .git; truncate -s 1T .git/pack excluded');
	const exclusions = await readExclusions(['excluded'], WHOLE.root, '');
	const {entries} = await scanSource(join(cwd, 'src'), {...WHOLE, exclusions}, signal, LIMITS);
	t.is(entries.size, 1);
});

test.serial('an interruption ends the reading of one large file', async t => {
	const cwd = prepare(t, 'truncate -s 1T f');
	const [root, path] = [join(cwd, 'src'), assumeBytePath('f')];
	const scan = await scanTree(root, {signal});
	const expected = {message: 'interrupted'};
	const interruptSoon = (): AbortSignal => {
		const controller = new AbortController();
		setImmediate(() => controller.abort(new Error('interrupted')));
		return controller.signal;
	};
	await t.throwsAsync(
		addDigests(root, scan, () => true, interruptSoon()),
		expected,
	);
	const target = Buffer.from(join(cwd, 'copy'));
	await t.throwsAsync(copyEntry(root, path, target, scan.get(path)!, [], interruptSoon()), expected);
});
