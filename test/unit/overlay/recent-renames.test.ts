/** Names that files have left by a rename, and what is found there afterwards. */
import test from 'ava';
import {type Dentry} from '../../../src/overlay/tables/inode-layout.ts';
import {createLeftCells, RenamedAway} from '../../../src/overlay/tables/recent-renames.ts';

/** Directories have their node number as inode number here. */
const setUp = () => {
	const cells = createLeftCells();
	const make = (): RenamedAway => new RenamedAway(cells, nodeid => BigInt(nodeid) << 20n);
	return {left: make(), other: make()};
};
const at = (parent: number, name: string): Dentry => ({parent, name: Buffer.from(name)});

test('a name that was left is known to all threads, until the file gets it again', t => {
	const {left, other} = setUp();
	const [from, to] = [at(1, 'f.new'), at(1, 'f')];
	const ino = 0xf234_5678_9abc_def0n;
	t.false(left.has(ino, from, 0));
	left.moved(ino, from, to);
	t.true(other.has(ino, from, 0));
	t.false(other.has(ino, to, 0));
	t.false(other.has(ino + (1n << 40n), from, 0), 'another file');
	other.given(ino, to);
	t.true(left.has(ino, from, 0));
	other.given(ino, from);
	t.false(left.has(ino, from, 0));
	left.moved(ino, from, to);
	left.moved(ino, to, from);
	t.false(left.has(ino, from, 0), 'renamed back');
	t.true(left.has(ino, to, 0));
});

test('the same name in another directory is another one, also when that directory has the path of the first one', t => {
	const {left} = setUp();
	left.moved(7n, at(2, 'f'), at(3, 'f'));
	t.true(left.has(7n, at(2, 'f'), 0));
	t.false(left.has(7n, at(3, 'f'), 0));
	t.false(left.has(7n, at(4, 'f'), 0));
});

test('who gives a file a name on another node may mean one that it has left here', t => {
	const {left} = setUp();
	left.moved(7n, at(1, 'a'), at(1, 'b'));
	left.moved(8n, at(1, 'a'), at(1, 'd'));
	left.givenElsewhere(7n, Buffer.from('dir/done'));
	t.true(left.has(7n, at(1, 'a'), 0), 'that was another name');
	left.givenElsewhere(7n, Buffer.from('dir/a'));
	t.false(left.has(7n, at(1, 'a'), 0));
	t.true(left.has(8n, at(1, 'a'), 0), 'that is another file');
});

test('a rename long before a server went is everywhere: who has the name again was given it', t => {
	const {left} = setUp();
	const [from, to] = [at(1, 'a'), at(1, 'b')];
	left.moved(7n, from, to, 1000);
	t.true(left.has(7n, from, 1000), 'the server went just then');
	t.true(left.has(7n, from, 1060), 'it was not noticed at once');
	t.false(left.has(7n, from, 1061));
});
