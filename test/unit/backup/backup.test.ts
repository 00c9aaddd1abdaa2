/** The pure parts of backup and restore: names of archives, what an archive may hold, what a restore changes. */
import test from 'ava';
import {compressionOf, membersProblems} from '../../../src/backup/archive.ts';
import {type DigestedFile, planRestore, type Tree} from '../../../src/backup/restore-plan.ts';
import {differing, innermost, type FileKind} from '../../../src/backup/scan.ts';
import {STATX, STATX_SIZE} from '../../../src/posix/statx.ts';

test('the name of an archive tells how it is compressed, and a version of a file is none', t => {
	t.is(compressionOf('/x/a.tar.zst'), 'zstd');
	t.is(compressionOf('a.tar.gz'), 'gzip');
	t.is(compressionOf('a.tgz'), 'gzip');
	t.is(compressionOf('a.tar'), 'none');
	for (const other of ['a.conf@3f2a', 'a.zip', 'tar', 'a.tar.zst@3f2a91'])
		t.is(compressionOf(other), undefined);
});

test('members that lead out of the tree, into .hekafs, or are no files are named', t => {
	const line = (type: string, rest: string, size = '12'): string =>
		`${type}rw-r--r-- 0/0 ${size.padStart(12)} 2026-01-02 03:04:05.678901234 ${rest}`;
	t.deepEqual(
		membersProblems([
			line('d', './'),
			line('-', './a b -> c'),
			line('-', './x..y/..z'),
			line('l', './to -> /etc/../passwd'),
			line('h', './h link to ./a'),
			line('-', './sub/.hekafs'),
			line('-', './sub/.meta'),
			line('-', './.metadata'),
			line('-', './whole seconds').replace('.678901234', ''),
		]),
		[],
	);
	for (const [member, says] of [
		[line('-', '../a'), /leads out/],
		[line('-', './a/../../b'), /leads out/],
		[line('-', '/etc/a'), /leads out/],
		[line('-', ''), /leads out/],
		[line('d', './.hekafs/'), /\.hekafs/],
		[line('d', '.hekafs/markers'), /\.hekafs/],
		[line('d', './.meta/'), /reserved by GlusterFS/],
		[line('-', '.meta'), /reserved by GlusterFS/],
		[line('l', './.meta -> a'), /reserved by GlusterFS/],
		[line('h', './.meta link to ./a'), /reserved by GlusterFS/],
		[line('l', '../a -> b'), /leads out/],
		[line('h', './a link to ../b'), /leads out/],
		[line('h', './a link to /etc/shadow'), /leads out/],
		[line('c', './null', '1,3'), /character device/],
		[line('b', './sda', '8,0'), /block device/],
		[line('p', './pipe'), /FIFO/],
		[line('s', './socket'), /socket/],
		[line('?', './x'), /unknown kind/],
		['nonsense', /unknown kind/],
		[line('-', './fine link/x'), /behind a symbolic link/],
	] as const) {
		const problems = membersProblems([line('l', './fine link -> /etc'), member]);
		t.is(problems.length, 1, member);
		t.regex(problems[0]!, says);
	}
});

const entry = (ino: number, over: Partial<DigestedFile> = {}): DigestedFile => ({
	kind: 'file',
	mode: 0o644,
	uid: 0,
	gid: 0,
	size: 1,
	ino: BigInt(ino),
	mtime: {sec: 1n, nsec: 5},
	stamp: Buffer.alloc(0),
	digest: 'x',
	...over,
});
const directory = (ino: number, over: Partial<DigestedFile> = {}): DigestedFile =>
	entry(ino, {kind: 'directory', digest: 'd', ...over});
const tree = (entries: Readonly<Record<string, DigestedFile>>): Tree =>
	new Map(Object.entries({'': directory(1), ...entries}));

const lines = (archive: Tree, now: Tree, remove = false): readonly string[] =>
	planRestore(archive, now, remove).changes.map(
		({what, path, linkOf}) => `${what} ${path}${linkOf === undefined ? '' : ` = ${linkOf}`}`,
	);

test('what is the same stays, whatever differs is replaced, what is missing is made', t => {
	const archive = tree({d: directory(2), 'd/f': entry(3), s: entry(4, {kind: 'symlink'})});
	const same = planRestore(archive, archive, true);
	t.deepEqual(same.changes, []);
	t.is(same.same, 4);
	t.deepEqual(lines(archive, tree({})), ['make d', 'make d/f', 'make s']);
	for (const different of [
		{mode: 0o600},
		{uid: 5},
		{gid: 5},
		{mtime: {sec: 2n, nsec: 5}},
		{mtime: {sec: 1n, nsec: 6}},
		{digest: 'y'},
		{kind: 'symlink' as FileKind},
	]) {
		const now = tree({
			'': directory(1, {mtime: {sec: 9n, nsec: 9}}),
			d: directory(2),
			'd/f': entry(3, different),
			s: entry(4, {kind: 'symlink'}),
		});
		t.deepEqual(lines(archive, now), ['replace d/f']);
	}
	const adjusted = tree({d: directory(2, {mode: 0o700}), 'd/f': entry(3), s: entry(4, {kind: 'symlink'})});
	t.deepEqual(lines(archive, adjusted), ['adjust d']);
});

test('what the archive has not stays, or goes deepest first', t => {
	const archive = tree({a: entry(2)});
	const now = tree({a: entry(2), d: directory(3), 'd/e': directory(4), 'd/e/f': entry(5)});
	const staying = planRestore(archive, now, false);
	t.deepEqual(staying.changes, []);
	t.deepEqual(staying.extra, ['d', 'd/e', 'd/e/f']);
	t.deepEqual(lines(archive, now, true), ['remove d/e/f', 'remove d/e', 'remove d']);
});

test('a directory in the place of a file goes only with what is not in the archive, and first', t => {
	const archive = tree({a: entry(2), b: directory(3), 'b/f': entry(4)});
	const now = tree({a: directory(2), 'a/x': entry(8), b: entry(9)});
	t.deepEqual(planRestore(archive, now, false).inTheWay, ['a']);
	const plan = planRestore(archive, now, true);
	t.deepEqual(plan.inTheWay, []);
	t.deepEqual(lines(archive, now, true), ['remove a/x', 'remove a', 'replace b', 'replace a', 'make b/f']);
});

test('hard links: the same names are the same file afterwards, and no others', t => {
	const archive = tree({a: entry(2), b: entry(2), c: entry(3)});
	t.deepEqual(lines(archive, tree({})), ['make a', 'make b = a', 'make c']);
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(7), c: entry(8)})), []);
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(6), c: entry(8)})), ['replace b = a']);
	// a is put in anew, so what was its other name has to follow.
	t.deepEqual(lines(archive, tree({a: entry(7, {mode: 0}), b: entry(7, {mode: 0}), c: entry(8)})), [
		'replace a',
		'replace b = a',
	]);
	// Three names of one file, of which the archive knows two as one.
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(7), c: entry(7)})), ['replace c']);
});

test('two looks differ in what appeared, vanished or has another change time', t => {
	const stamped = (ctime: number): DigestedFile => {
		const stamp = Buffer.alloc(STATX_SIZE);
		stamp.writeUInt32LE(ctime, STATX.ctimeNsec);
		return entry(1, {stamp});
	};
	const before = new Map([
		['same', stamped(1)],
		['changed', stamped(1)],
		['gone', stamped(1)],
	]);
	const after = new Map([
		['same', stamped(1)],
		['changed', stamped(2)],
		['new', stamped(1)],
	]);
	t.deepEqual(differing(before, after), ['changed', 'gone', 'new']);
	t.deepEqual(differing(before, before), []);
});

test('what changed is named without the directories that changed with it', t => {
	t.deepEqual(innermost(['', 'a', 'a/b', 'a/b/c', 'a.d', 'e']), ['a/b/c', 'a.d', 'e']);
	t.deepEqual(innermost(['']), ['']);
	t.deepEqual(innermost([]), []);
});
