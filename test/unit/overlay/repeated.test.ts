/** Changes for which a killed hekafsd was asked, and that it may have made: the next one is asked again, and nothing happens twice. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller, type Entry, type OpenReply} from '../../../src/fuse/filesystem.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Gate} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {Freshness} from '../../../src/overlay/caches/freshness.ts';
import {ROOT_NODE} from '../../../src/overlay/tables/inode-layout.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {statDescriptor} from '../../../src/overlay/inode-resolver.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {O} from '../../../src/posix/files.ts';
import {cstring} from '../../../src/posix/libc.ts';
import {RENAME} from '../../../src/posix/names.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';

const CALLER: Caller = {
	unique: 1n,
	uid: process.getuid!(),
	gid: process.getgid!(),
	pid: 1,
	suppGroup: undefined,
};
const GENERATION = 1 as Generation;

/** The operations on a directory that has these files, which the kernel has looked up; each request is a repeated one. */
const setUp = (t: ExecutionContext, files: Readonly<Record<string, string>>) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-repeated-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	for (const [name, text] of Object.entries(files)) fs.writeFileSync(join(directory, name), text);
	const gate = new Gate();
	const shared = createSharedState(gate.buffer, 64);
	const tables = openTables(shared);
	const fd = fs.openSync(directory, fs.constants.O_DIRECTORY);
	const attributes = Buffer.alloc(STATX_SIZE);
	statDescriptor(fd, attributes);
	tables.root.attach(GENERATION, attributes, false);
	tables.directories.unpin(tables.directories.add({nodeid: ROOT_NODE, reuse: 0, generation: GENERATION}, fd));
	gate.set({state: 'open', generation: GENERATION, epoch: 1, degraded: false, unhealed: false});
	const nothing = (): undefined => undefined;
	const ops = createFilesystem({
		tables,
		freshness: new Freshness(shared.freshness, {isShared: () => false, nodes: () => [], drop: () => true}),
		connections: shared.connections,
		echo: shared.echo,
		dropAttributes: nothing,
		times: {attrTimeoutMs: 0, entryTimeoutMs: 0},
		writeWaitMs: 100,
		isAnswered: () => false,
		isRepeated: () => true,
		copyDirectory: undefined,
		onControl: nothing,
		onCutOff: nothing,
		onValidation: undefined,
	});
	const nodes = new Map(
		Object.keys(files).map(name => [name, (ops.lookup(CALLER, ROOT_NODE, cstring(name)) as Entry).nodeid]),
	);
	return {
		directory,
		gate,
		ops,
		tables,
		nodeOf: (name: string) => nodes.get(name)!,
		rename: (from: string, to: string, flags = 0) =>
			ops.rename(CALLER, ROOT_NODE, cstring(from), ROOT_NODE, cstring(to), flags),
		read: (name: string) => fs.readFileSync(join(directory, name), 'utf8'),
		names: () => fs.readdirSync(directory).sort(),
	};
};

test('a rename happens once, whether it was not done, done, or done and noted', t => {
	const missing = setUp(t, {new: 'new', old: 'old'});
	t.is(missing.rename('new', 'old'), 0);
	t.deepEqual([missing.names(), missing.read('old')], [['old'], 'new']);

	const done = setUp(t, {new: 'new', old: 'old'});
	fs.renameSync(join(done.directory, 'new'), join(done.directory, 'old'));
	t.is(done.rename('new', 'old'), 0);
	t.deepEqual([done.names(), done.read('old')], [['old'], 'new']);
	t.is(done.rename('new', 'old'), 0, 'noted by the call before');
	t.deepEqual([done.names(), done.read('old')], [['old'], 'new']);
});

test('a change that may have been made is not said to be refused', t => {
	const {gate, ops, rename} = setUp(t, {new: 'new', old: 'old'});
	gate.set({...gate.view(), state: 'refusing'});
	t.is(rename('new', 'old'), -ERRNO.EIO);
	t.true(ops.isLocal(OPCODE.RENAME, ROOT_NODE, 0, cstring('new')));
	t.is(rename('new', 'old'), -ERRNO.EIO, 'answered from memory');
});

test('an exchange of names is not repeated', t => {
	const {rename, read} = setUp(t, {one: '1', two: '2'});
	t.is(rename('one', 'two', RENAME.EXCHANGE), -ERRNO.EIO);
	t.deepEqual([read('one'), read('two')], ['1', '2']);
});

test('a file is removed if it is still the one that was to go', t => {
	const {ops, names, directory, tables, nodeOf} = setUp(t, {a: '', b: '', c: ''});
	const unlink = (name: string): number => ops.unlink(CALLER, ROOT_NODE, cstring(name));
	t.is(unlink('a'), 0);
	t.is(unlink('a'), 0, 'done and noted');
	fs.renameSync(join(directory, 'c'), join(directory, 'b'));
	t.is(unlink('b'), -ERRNO.EIO, 'another node has replaced it');
	t.deepEqual(names(), ['b']);
	t.true(tables.inodes.placeOf(nodeOf('b')) !== undefined);
});

test('of several who make one name only one hears that he did', t => {
	const {ops, names} = setUp(t, {});
	const mkdir = (): Entry | number => ops.mkdir(CALLER, ROOT_NODE, cstring('lock'), 0o755, 0);
	t.is(typeof mkdir(), 'object');
	t.is(mkdir(), -ERRNO.EIO);
	t.deepEqual(names(), ['lock']);
	const create = (flags: number): unknown =>
		ops.create(CALLER, ROOT_NODE, cstring('file'), O.WRONLY | O.CREAT | flags, 0o644, 0);
	t.is(typeof create(O.EXCL), 'object');
	t.is(create(O.EXCL), -ERRNO.EIO);
	t.is(typeof create(0), 'object');
});

test('a line is appended once, also when others have appended since', t => {
	const {ops, read, directory, nodeOf} = setUp(t, {log: 'one\n'});
	const flags = O.WRONLY | O.APPEND;
	const {fh} = ops.open(CALLER, nodeOf('log'), flags, false) as OpenReply;
	const append = (text: string, offset: bigint): number =>
		ops.write(CALLER, nodeOf('log'), fh, offset, flags, Buffer.from(text), false);
	t.is(append('two\n', 4n), 4);
	t.is(append('two\n', 4n), 4, 'it stands there');
	fs.appendFileSync(join(directory, 'log'), 'other\n');
	t.is(append('two\n', 4n), -ERRNO.EIO, 'another node may have appended the same');
	t.is(append('three\n', 8n), 6, 'only others have appended');
	t.is(append('three\nfour\n', 14n), -ERRNO.EIO, 'a part stands there');
	t.is(read('log'), 'one\ntwo\nother\nthree\n');
	t.is(append('four\n', 100n), -ERRNO.EIO, 'somebody has cut the file');
	fs.appendFileSync(join(directory, 'log'), 'same\n');
	t.is(append('same\n', 20n), -ERRNO.EIO, 'the bytes are there, but not through this descriptor');
});

test('what can not be looked into is not repeated', t => {
	const {ops, nodeOf} = setUp(t, {a: ''});
	t.is(ops.removexattr(CALLER, nodeOf('a'), cstring('user.name')), -ERRNO.EIO);
});
