/** The pure parts of backup and restore: archive names, member validation and restore plans. */
import test from 'ava';
import {detectCompression, findUnsafeMembers} from '../../../../src/store/backup/archive.ts';
import {
	type DigestedFile,
	planRestore,
	type DigestedTree,
} from '../../../../src/store/backup/restore-plan.ts';
import {type FileKind} from '../../../../src/store/tree/scan.ts';
import {pathMap} from '../../../support/path-map.ts';

test('derives the compression from the extension, and rejects file@version', t => {
	t.is(detectCompression('/x/a.tar.zst'), 'zstd');
	t.is(detectCompression('a.tar.gz'), 'gzip');
	t.is(detectCompression('a.tgz'), 'gzip');
	t.is(detectCompression('a.tar'), 'none');
	t.is(detectCompression('a.tar.zst.age'), 'zstd');
	for (const other of ['a.conf@3f2a', 'a.zip', 'a.age', 'tar', 'a.tar.zst@3f2a91'])
		t.is(detectCompression(other), undefined);
});

test('rejects members that escape the root, use reserved names or are special files', t => {
	const line = (type: string, rest: string, size = '12'): string =>
		`${type}rw-r--r-- 0/0 ${size.padStart(12)} 2026-01-02 03:04:05.678901234 ${rest}`;
	t.deepEqual(
		findUnsafeMembers([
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
	for (const [member, expected] of [
		[line('-', '../a'), /outside the filesystem/],
		[line('-', './a/../../b'), /outside the filesystem/],
		[line('-', '/etc/a'), /outside the filesystem/],
		[line('-', ''), /outside the filesystem/],
		[line('d', './.hekafs/'), /\.hekafs/],
		[line('d', '.hekafs/markers'), /\.hekafs/],
		[line('d', './.meta/'), /reserved by GlusterFS/],
		[line('-', '.meta'), /reserved by GlusterFS/],
		[line('l', './.meta -> a'), /reserved by GlusterFS/],
		[line('h', './.meta link to ./a'), /reserved by GlusterFS/],
		[line('l', '../a -> b'), /outside the filesystem/],
		[line('h', './a link to ../b'), /outside the filesystem/],
		[line('h', './a link to /etc/shadow'), /outside the filesystem/],
		[line('c', './null', '1,3'), /character device/],
		[line('b', './sda', '8,0'), /block device/],
		[line('p', './pipe'), /FIFO/],
		[line('s', './socket'), /socket/],
		[line('?', './x'), /unknown type/],
		['nonsense', /unknown type/],
		[line('-', './fine link/x'), /through a symbolic link/],
	] as const) {
		const problems = findUnsafeMembers([line('l', './fine link -> /etc'), member]);
		t.is(problems.length, 1, member);
		t.regex(problems[0]!, expected);
	}
});

const entry = (ino: number, overrides: Partial<DigestedFile> = {}): DigestedFile => ({
	kind: 'file',
	mode: 0o644,
	uid: 0,
	gid: 0,
	size: 1,
	ino: BigInt(ino),
	mtime: {sec: 1n, nsec: 5},
	digest: 'x',
	...overrides,
});
const directory = (ino: number, overrides: Partial<DigestedFile> = {}): DigestedFile =>
	entry(ino, {kind: 'directory', digest: 'd', ...overrides});
const tree = (entries: Readonly<Record<string, DigestedFile>>): DigestedTree =>
	pathMap(Object.entries({'': directory(1), ...entries}));

const lines = (archive: DigestedTree, current: DigestedTree, remove = false): readonly string[] =>
	planRestore(archive, current, remove).changes.map(
		({what, path, linkOf}) => `${what} ${path}${linkOf === undefined ? '' : ` = ${linkOf}`}`,
	);

test('skips equal entries, replaces different ones and creates missing ones', t => {
	const archive = tree({d: directory(2), 'd/f': entry(3), s: entry(4, {kind: 'symlink'})});
	const same = planRestore(archive, archive, true);
	t.deepEqual(same.changes, []);
	t.is(same.same, 4);
	t.deepEqual(lines(archive, tree({})), ['make d', 'make d/f', 'make s']);
	for (const different of [{mode: 0o600}, {uid: 5}, {gid: 5}, {digest: 'y'}, {kind: 'symlink' as FileKind}]) {
		const current = tree({
			'': directory(1, {mtime: {sec: 9n, nsec: 9}}),
			d: directory(2),
			'd/f': entry(3, different),
			s: entry(4, {kind: 'symlink'}),
		});
		t.deepEqual(lines(archive, current), ['replace d/f']);
	}
	const adjusted = tree({d: directory(2, {mode: 0o700}), 'd/f': entry(3), s: entry(4, {kind: 'symlink'})});
	t.deepEqual(lines(archive, adjusted), ['adjust d']);
	const mtime = {sec: 1n, nsec: 6};
	const touched = tree({d: directory(2, {mtime}), 'd/f': entry(3, {mtime}), s: entry(4, {kind: 'symlink'})});
	t.deepEqual(lines(archive, touched), ['adjust d'], 'a file is not replaced for its mtime alone');
});

test('preserves extra entries by default, and otherwise removes them deepest first', t => {
	const archive = tree({a: entry(2)});
	const current = tree({a: entry(2), d: directory(3), 'd/e': directory(4), 'd/e/f': entry(5)});
	const preserving = planRestore(archive, current, false);
	t.deepEqual(preserving.changes, []);
	t.deepEqual(preserving.extra, ['d', 'd/e', 'd/e/f']);
	t.deepEqual(lines(archive, current, true), ['remove d/e/f', 'remove d/e', 'remove d']);
});

test('replaces a directory with a file only if removal is enabled, and removes it first', t => {
	const archive = tree({a: entry(2), b: directory(3), 'b/f': entry(4)});
	const current = tree({a: directory(2), 'a/x': entry(8), b: entry(9)});
	t.deepEqual(planRestore(archive, current, false).inTheWay, ['a']);
	const plan = planRestore(archive, current, true);
	t.deepEqual(plan.inTheWay, []);
	t.deepEqual(lines(archive, current, true), [
		'remove a/x',
		'remove a',
		'replace b',
		'replace a',
		'make b/f',
	]);
});

test('reproduces exactly the hard links of the archive', t => {
	const archive = tree({a: entry(2), b: entry(2), c: entry(3)});
	t.deepEqual(lines(archive, tree({})), ['make a', 'make b = a', 'make c']);
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(7), c: entry(8)})), []);
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(6), c: entry(8)})), ['replace b = a']);
	// `a` gets a new inode, so its other link must be replaced too.
	t.deepEqual(lines(archive, tree({a: entry(7, {mode: 0}), b: entry(7, {mode: 0}), c: entry(8)})), [
		'replace a',
		'replace b = a',
	]);
	// Three links to one inode, of which only two are linked in the archive.
	t.deepEqual(lines(archive, tree({a: entry(7), b: entry(7), c: entry(7)})), ['replace c']);
});
