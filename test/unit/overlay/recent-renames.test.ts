/** The table of old names of recently renamed files. */
import test from 'ava';
import {type Dentry} from '../../../src/overlay/tables/inode-layout.ts';
import {createRecentRenamesBuffer, RecentRenames} from '../../../src/overlay/tables/recent-renames.ts';

/** The inode number of a directory is derived from its node ID. */
const setUp = () => {
	const buffer = createRecentRenamesBuffer();
	const make = (): RecentRenames => new RecentRenames(buffer, nodeid => BigInt(nodeid) << 20n);
	return {recentRenames: make(), other: make()};
};
const at = (parent: number, name: string): Dentry => ({parent, name: Buffer.from(name)});

test('all threads see an old name until the file gets it again', t => {
	const {recentRenames, other} = setUp();
	const [from, to] = [at(1, 'f.new'), at(1, 'f')];
	const ino = 0xf234_5678_9abc_def0n;
	t.false(recentRenames.has(ino, from, 0));
	recentRenames.recordRename(ino, from, to);
	t.true(other.has(ino, from, 0));
	t.false(other.has(ino, to, 0));
	t.false(other.has(ino + (1n << 40n), from, 0), 'another file');
	other.recordLink(ino, to);
	t.true(recentRenames.has(ino, from, 0));
	other.recordLink(ino, from);
	t.false(recentRenames.has(ino, from, 0));
	recentRenames.recordRename(ino, from, to);
	recentRenames.recordRename(ino, to, from);
	t.false(recentRenames.has(ino, from, 0), 'renamed back');
	t.true(recentRenames.has(ino, to, 0));
});

test('distinguishes the same name in different directories', t => {
	const {recentRenames} = setUp();
	recentRenames.recordRename(7n, at(2, 'f'), at(3, 'f'));
	t.true(recentRenames.has(7n, at(2, 'f'), 0));
	t.false(recentRenames.has(7n, at(3, 'f'), 0));
	t.false(recentRenames.has(7n, at(4, 'f'), 0));
});

test('forgets an old name that another node assigns again', t => {
	const {recentRenames} = setUp();
	recentRenames.recordRename(7n, at(1, 'a'), at(1, 'b'));
	recentRenames.recordRename(8n, at(1, 'a'), at(1, 'd'));
	recentRenames.recordRemoteLink(7n, Buffer.from('dir/done'));
	t.true(recentRenames.has(7n, at(1, 'a'), 0), 'a different name');
	recentRenames.recordRemoteLink(7n, Buffer.from('dir/a'));
	t.false(recentRenames.has(7n, at(1, 'a'), 0));
	t.true(recentRenames.has(8n, at(1, 'a'), 0), 'a different file');
});

test('ignores renames from long before a server failed', t => {
	const {recentRenames} = setUp();
	const [from, to] = [at(1, 'a'), at(1, 'b')];
	recentRenames.recordRename(7n, from, to, 1000);
	t.true(recentRenames.has(7n, from, 1000), 'the server failed at that moment');
	t.true(recentRenames.has(7n, from, 1060), 'the failure was detected late');
	t.false(recentRenames.has(7n, from, 1061));
});

test('retains renames whose hashes collide, and evicts the oldest when a bucket is full', t => {
	const {recentRenames} = setUp();
	const [from, to] = [at(1, 'f.new'), at(1, 'f')];
	const inodes = [1n, 2n, 3n, 4n, 5n].map(i => 7n + (i << 16n));
	for (const [i, ino] of inodes.entries()) recentRenames.recordRename(ino, from, to, 100 + i);
	t.deepEqual(
		inodes.map(ino => recentRenames.has(ino, from, 0)),
		[false, true, true, true, true],
	);
});
