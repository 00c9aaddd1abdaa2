/** Creates real archives of local directories: file modes, races and missing programs. */
import {execFileSync} from 'node:child_process';
import {
	chmodSync,
	mkdirSync,
	mkdtempSync,
	readdirSync,
	readFileSync,
	rmSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {describeError} from '../../../src/errors.ts';
import {type BackupResult, createBackup} from '../../../src/backup/create.ts';

const createTestDirectory = (t: ExecutionContext): string => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-take-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	mkdirSync(path.join(directory, 'tree'));
	return directory;
};

const backUp = async (
	directory: string,
	name: string,
	{
		anyMoment = false,
		progress = () => undefined,
	}: {readonly anyMoment?: boolean; readonly progress?: () => void} = {},
): Promise<BackupResult> =>
	createBackup({
		root: path.join(directory, 'tree'),
		file: path.join(directory, name),
		waitMs: 0,
		anyMoment,
		signal: new AbortController().signal,
		progress,
	});

test('preserves file modes', async t => {
	const directory = createTestDirectory(t);
	const at = (name: string): string => path.join(directory, 'tree', name);
	const long = `${'d'.repeat(90)}/${'f'.repeat(200)}`;
	const odd = 'zürich \n x';
	mkdirSync(at('tenants'));
	mkdirSync(path.dirname(at(long)));
	for (const name of ['tenants/key', 'read-only', 'open', long, odd])
		writeFileSync(at(name), 'x'.repeat(700));
	symlinkSync('key', at('tenants/link'));
	chmodSync(at('tenants/key'), 0o600);
	chmodSync(at(long), 0o4770);
	chmodSync(at(odd), 0o622);
	chmodSync(at('tenants'), 0o2775);
	chmodSync(at('read-only'), 0o444);
	chmodSync(at('open'), 0o640);
	await backUp(directory, 'all.tar');
	const out = path.join(directory, 'out');
	mkdirSync(out);
	execFileSync('tar', ['-C', out, '-xpf', path.join(directory, 'all.tar')]);
	const listing = execFileSync('find', ['.', '-mindepth', '1', '-printf', '%m %P\\0'], {
		cwd: out,
		encoding: 'utf8',
	});
	t.deepEqual(
		listing.split('\0').filter(Boolean).toSorted(),
		[
			`2775 tenants`,
			'600 tenants/key',
			'777 tenants/link',
			'444 read-only',
			'640 open',
			`755 ${path.dirname(long)}`,
			`4770 ${long}`,
			`622 ${odd}`,
		].toSorted(),
	);
});

test('does not overwrite a target that appears during the backup, and removes the partial file', async t => {
	const directory = createTestDirectory(t);
	const file = path.join(directory, 'all.tar');
	const progress = (): void => writeFileSync(file, 'theirs');
	await t.throwsAsync(backUp(directory, 'all.tar', {progress}), {code: 'HEKAFS_REFUSED', message: /exists/});
	t.is(readFileSync(file, 'utf8'), 'theirs');
	t.deepEqual(readdirSync(directory).toSorted(), ['all.tar', 'tree']);
});

test.serial('fails on a read error of tar instead of treating it as a concurrent change', async t => {
	const directory = createTestDirectory(t);
	const before = process.env['PATH'];
	t.teardown(() => (process.env['PATH'] = before));
	const programs = path.join(directory, 'bin');
	mkdirSync(programs);
	const stubTar = (message: string): void =>
		writeFileSync(
			path.join(programs, 'tar'),
			`#!/bin/sh\n/bin/cat >/dev/null; echo x >>'${directory}/tree/other'; echo "tar: ./key: ${message}" >&2; exit 2\n`,
			{mode: 0o755},
		);
	process.env['PATH'] = programs;
	let count = 0;
	const backUpNext = async (): Promise<unknown> => backUp(directory, `${count++}.tar`, {anyMoment: true});
	stubTar('Cannot open: Input/output error');
	await t.throwsAsync(backUpNext(), {code: 'HEKAFS_PROGRAM_FAILED', message: /Input\/output error/});
	for (const change of ['No such file or directory', 'Not a directory']) {
		stubTar(`Cannot stat: ${change}`);
		await t.notThrowsAsync(backUpNext());
	}
});

test.serial('explains how to install a missing zstd, which the Debian package depends on', async t => {
	const directory = createTestDirectory(t);
	const before = process.env['PATH'];
	t.teardown(() => (process.env['PATH'] = before));
	const programs = path.join(directory, 'bin');
	mkdirSync(programs);
	symlinkSync(
		execFileSync('sh', ['-c', 'command -v tar'], {encoding: 'utf8'}).trim(),
		path.join(programs, 'tar'),
	);
	process.env['PATH'] = programs;
	const error = await t.throwsAsync(backUp(directory, 'all.tar.zst'), {code: 'HEKAFS_PROGRAM_MISSING'});
	t.is(
		describeError(error),
		'the program zstd is not installed\n  Install it with `apt-get install zstd`, or use FILE.tar.gz instead.',
	);
	t.deepEqual(readdirSync(directory).toSorted(), ['bin', 'tree']);
	const control = readFileSync(new URL('../../../../packaging/debian/control', import.meta.url), 'utf8');
	t.regex(control, /^Depends:.* zstd,/m);
});
