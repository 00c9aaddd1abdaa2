/** Creates real archives of a local directory and of its mirror: attributes, damage, races and missing programs. */
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import path from 'node:path';
import {crc32} from 'node:zlib';
import test from 'ava';
import {
	createBackup,
	type CreateBackupOptions,
	type WrittenBackup,
} from '../../../../src/store/backup/create.ts';
import {readDirectory, readMirror, readTree} from '../../../../src/store/tree/read-tree.ts';
import {DirectoryReader, ProvedTree, type TreeEntry} from '../../../../src/store/tree/reader.ts';
import {describeError} from '../../../../src/system/errors.ts';
import {type FileRecord, RECORD_XATTR} from '../../../../src/store/mirror/record.ts';
import {readRecordAt, setRecord} from '../../../../src/store/mirror/store.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {fsetxattr, lsetxattr} from '../../../../src/system/posix/xattr.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';
import {describeInstallation} from '../../../../src/system/packages.ts';

const fail = (problem: string): never => {
	throw new Error(problem);
};

/** Returns a path next to the tree and its mirror. */
const beside = ({tree}: ScratchMirror, name: string): string => path.join(path.dirname(tree), name);

const listArchives = (mirror: ScratchMirror): string[] =>
	fs.readdirSync(beside(mirror, '')).filter(name => name.includes('.tar'));

/** Reads a tree as `hfs_config backup` does. */
const readSnapshot = ({tree, directory}: ScratchMirror, isFrozen: boolean): AsyncGenerator<TreeEntry> =>
	readTree(new ProvedTree(new DirectoryReader(tree, fail), {directory, covers: () => isFrozen}), {
		onChanged: fail,
		isFrozen,
		verifies: true,
	});

const backUp = async (
	mirror: ScratchMirror,
	name: string,
	options: Partial<CreateBackupOptions> = {},
): Promise<WrittenBackup> =>
	createBackup({
		file: beside(mirror, name),
		tree: readSnapshot(mirror, false),
		confirm: async () => Promise.resolve(),
		signal: new AbortController().signal,
		progress: () => undefined,
		...options,
	});

const changeRecord = async (
	mirror: ScratchMirror,
	name: string,
	change: Partial<FileRecord>,
): Promise<void> => {
	const fd = fs.openSync(mirror.onDisk(name), 'r');
	await setRecord(fd, {...(await readRecordAt(fd, ''))!, ...change});
	fs.closeSync(fd);
};

const FILL = String.raw`long=$(printf '%090d/%0200d' 1 2); odd=$(printf 'z\374 \n=')
mkdir -m 2775 tenants && mkdir "$(dirname "$long")" empty && mkfifo pipe
for name in tenants/key read-only "$long" "$odd" "$long$odd"; do printf %0700d 1 >"$name"; done
printf %0512d 1 >block && : >nothing && head -c 2700000 /dev/urandom >large
ln -s key tenants/link && ln -s "$long" far && ln tenants/key second && ln "$long" third
chmod 600 tenants/key && chmod 4770 "$long" && chmod 444 read-only
touch -d '1960-01-01 00:00:00.25' block && touch -d 2001-02-03 nothing
[ "$(id -u)" != 0 ] || chown 4000000000:3000000 large`;

/** Has GNU tar archive a tree, which gives the same bytes for equal trees. */
const describeTree = (root: string): string =>
	execFileSync(
		'tar',
		[
			'-C',
			root,
			'-c',
			'--format=pax',
			'--sort=name',
			'--xattrs',
			'--exclude=./pipe',
			'--pax-option=delete=atime,delete=ctime,exthdr.name=x',
			'.',
		],
		{encoding: 'latin1', maxBuffer: 1 << 24},
	);

test('GNU tar extracts the original tree from a backup of the mirror and of the mount', async t => {
	const mirror = new ScratchMirror(t);
	execFileSync('sh', ['-ec', FILL], {cwd: mirror.tree});
	for (const name of ['tenants', 'large']) {
		const fd = fs.openSync(mirror.at(name), 'r');
		// These lengths make the size field of a pax record grow from two digits to three.
		for (let length = 68; length < 80; length++)
			t.is(fsetxattr(fd, cstring(`user.${length}`), Buffer.alloc(length, length)), 0);
		t.is(fsetxattr(fd, cstring('user.a=b%3D'), Buffer.from([0, 255, 10, 61])), 0);
		fs.closeSync(fd);
	}
	await mirror.scan();
	const sources = {
		mirror: readMirror(mirror.directory, fail),
		mount: readDirectory(mirror.tree, fail),
		frozen: readSnapshot(mirror, true),
	};
	for (const [name, tree] of Object.entries(sources)) {
		const {file, ...written} = await backUp(mirror, `${name}.tar`, {tree});
		t.like(written, {entries: 16, bytes: 5 * 700 + 512 + 2_700_000, leftOut: ['pipe']});
		const out = beside(mirror, `from-${name}`);
		fs.mkdirSync(out);
		execFileSync('tar', ['-C', out, '--xattrs', '--warning=no-timestamp', '-xpf', file]);
		t.true(describeTree(out) === describeTree(mirror.tree), name);
	}
});

test('reports damaged content and missing extended attributes in the mirror, and reads the rest', async t => {
	const mirror = new ScratchMirror(t);
	for (const name of ['a', 'b', 'c']) mirror.write(name, 'right');
	await mirror.scan();
	fs.writeFileSync(mirror.onDisk('a'), 'wrong');
	await changeRecord(mirror, 'b', {xattrs: undefined});
	await t.throwsAsync(backUp(mirror, 'all.tar.zst', {tree: readMirror(mirror.directory, fail)}), {
		message: '"a" is damaged',
	});
	t.deepEqual(listArchives(mirror), []);
	const problems: string[] = [];
	const paths: string[] = [];
	for await (const entry of readMirror(mirror.directory, problem => problems.push(problem)))
		paths.push(entry.path);
	t.deepEqual(paths, ['', 'b', 'c']);
	t.deepEqual(problems, ['"a" is damaged', 'the extended attributes of "b" are missing']);
});

test('takes what a frozen mirror lacks from the mount, but only in the same version', async t => {
	const mirror = new ScratchMirror(t);
	for (const name of ['a', 'b', 'c']) mirror.write(name, 'right');
	await mirror.scan();
	fs.writeFileSync(mirror.onDisk('a'), 'wrong');
	await changeRecord(mirror, 'b', {xattrs: undefined});
	mirror.write('c', 'later content');
	const {file} = await backUp(mirror, 'all.tar', {tree: readSnapshot(mirror, true)});
	t.is(execFileSync('tar', ['-xOf', file], {encoding: 'utf8'}), 'right'.repeat(3));
	t.is(lsetxattr(cstring(mirror.onDisk('c')), RECORD_XATTR, Buffer.from('damaged')), 0);
	await t.throwsAsync(backUp(mirror, 'no-record.tar', {tree: readSnapshot(mirror, true)}), {message: 'c'});
	mirror.write('a', 'later content');
	await t.throwsAsync(backUp(mirror, 'later.tar', {tree: readSnapshot(mirror, true)}), {message: 'a'});
});

test('reports the files that change or vanish while the mount is read, and keeps the archive valid', async t => {
	const mirror = new ScratchMirror(t);
	for (const name of ['a', 'b', 'c']) mirror.write(name, 'content');
	const size = 3 << 20;
	fs.truncateSync(mirror.at('a'), size);
	const changed = new Set<string>();
	async function* changeMeanwhile(): AsyncGenerator<TreeEntry> {
		for await (const entry of readDirectory(mirror.tree, each => changed.add(each))) {
			if (entry.path === 'a') {
				fs.truncateSync(mirror.at('a'), 3);
				fs.rmSync(mirror.at('b'));
			}
			yield entry;
		}
	}
	const {file} = await backUp(mirror, 'all.tar', {tree: changeMeanwhile()});
	t.deepEqual([...changed], ['a', 'b']);
	t.true(
		execFileSync('tar', ['-xOf', file], {encoding: 'utf8', maxBuffer: 2 * size}) ===
			`${'content'.padEnd(size, '\0')}content`,
	);
});

test("refuses content that contradicts the mirror's checksum of the same version, but not of an older one", async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('file', 'right');
	await mirror.scan();
	// A local file cannot be changed without a new ctime, so the record is changed instead.
	await changeRecord(mirror, 'file', {crc: crc32('other')});
	await t.throwsAsync(backUp(mirror, 'all.tar'), {
		code: 'HEKAFS_REFUSED',
		message: /"file" contradicts the checksum/,
	});
	t.deepEqual(listArchives(mirror), []);
	fs.appendFileSync(mirror.at('file'), ' and newer');
	t.like(await backUp(mirror, 'all.tar'), {entries: 2});
});

test('refuses a path that a restore could not create', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write(Array.from({length: 16}, () => 'd'.repeat(242)).join('/'), '');
	await t.throwsAsync(backUp(mirror, 'all.tar'), {
		code: 'HEKAFS_REFUSED',
		message: /too long to be restored/,
	});
});

test('does not overwrite a target that appears during the backup, and removes the partial file', async t => {
	const mirror = new ScratchMirror(t);
	const file = beside(mirror, 'all.tar');
	const progress = (): void => fs.writeFileSync(file, 'theirs');
	await t.throwsAsync(backUp(mirror, 'all.tar', {progress}), {code: 'HEKAFS_REFUSED', message: /exists/});
	t.is(fs.readFileSync(file, 'utf8'), 'theirs');
	t.deepEqual(listArchives(mirror), ['all.tar']);
});

test('a .tar.zst has a checksum of its content', async t => {
	const mirror = new ScratchMirror(t);
	await backUp(mirror, 'all.tar.zst');
	// Content_Checksum_Flag in the frame's header (RFC 8878, 3.1.1.1.1).
	t.is(fs.readFileSync(beside(mirror, 'all.tar.zst'))[4]! & 0b100, 0b100);
});

test.serial('explains how to install a missing age, which the Debian package asks for', async t => {
	const mirror = new ScratchMirror(t);
	const before = process.env['PATH'];
	t.teardown(() => (process.env['PATH'] = before));
	process.env['PATH'] = mirror.tree;
	const error = await t.throwsAsync(backUp(mirror, 'all.tar.zst.age', {recipients: {recipient: ['age1']}}), {
		code: 'HEKAFS_PROGRAM_MISSING',
	});
	t.is(describeError(error), `the program age is not installed\n  ${describeInstallation('age')}`);
	t.deepEqual(listArchives(mirror), []);
	const control = fs.readFileSync(
		new URL('../../../../../packaging/debian/control', import.meta.url),
		'utf8',
	);
	t.regex(control, /^Recommends: age,/m);
});
