/** Requests that are resent after a crash, and may already have been executed, never take effect twice. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller, type Entry, type OpenReply} from '../../../src/fuse/filesystem.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Gate} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {statDescriptor} from '../../../src/overlay/inode-resolver.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {RENAME} from '../../../src/system/posix/names.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';

const CALLER: Caller = {
	unique: 1n,
	uid: process.getuid!(),
	gid: process.getgid!(),
	pid: 1,
	suppGroup: undefined,
};
const GENERATION = 1 as Generation;

/** Creates the operations on a directory with these files, already looked up. Every request counts as resent. */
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
	tables.directories.unpin(
		tables.directories.add({nodeid: ROOT_NODEID, inodeGeneration: 0, generation: GENERATION}, fd),
	);
	gate.set({state: 'open', generation: GENERATION, epoch: 1, degraded: false, unhealed: false});
	const noop = (): undefined => undefined;
	const ops = createFilesystem({
		tables,
		checkLinkedWrite: undefined,
		history: undefined,
		leaseChannel: undefined,
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => true,
		mirrorDirectory: undefined,
		onControl: noop,
		onDisconnect: noop,
		onValidation: undefined,
	});
	const nodeids = new Map(
		Object.keys(files).map(name => [name, (ops.lookup(CALLER, ROOT_NODEID, cstring(name)) as Entry).nodeid]),
	);
	return {
		directory,
		gate,
		ops,
		tables,
		getNodeid: (name: string) => nodeids.get(name)!,
		rename: (from: string, to: string, flags = 0) =>
			ops.rename(CALLER, ROOT_NODEID, cstring(from), ROOT_NODEID, cstring(to), flags),
		read: (name: string) => fs.readFileSync(join(directory, name), 'utf8'),
		names: () => fs.readdirSync(directory).sort(),
	};
};

test('a resent rename takes effect once, whether or not it was done or recorded', t => {
	const missing = setUp(t, {new: 'new', old: 'old'});
	t.is(missing.rename('new', 'old'), 0);
	t.deepEqual([missing.names(), missing.read('old')], [['old'], 'new']);

	const done = setUp(t, {new: 'new', old: 'old'});
	fs.renameSync(join(done.directory, 'new'), join(done.directory, 'old'));
	t.is(done.rename('new', 'old'), 0);
	t.deepEqual([done.names(), done.read('old')], [['old'], 'new']);
	t.is(done.rename('new', 'old'), 0, 'recorded by the previous call');
	t.deepEqual([done.names(), done.read('old')], [['old'], 'new']);
});

test('returns EIO instead of EROFS for a change that may have happened', t => {
	const {gate, ops, rename} = setUp(t, {new: 'new', old: 'old'});
	gate.set({...gate.view(), state: 'refusing'});
	t.is(rename('new', 'old'), Errno.EIO);
	t.true(ops.isLocal(OPCODE.RENAME, ROOT_NODEID, 0, cstring('new')));
	t.is(rename('new', 'old'), Errno.EIO, 'answered from memory');
});

test('does not repeat RENAME_EXCHANGE', t => {
	const {rename, read} = setUp(t, {one: '1', two: '2'});
	t.is(rename('one', 'two', RENAME.EXCHANGE), Errno.EIO);
	t.deepEqual([read('one'), read('two')], ['1', '2']);
});

test('unlinks a name only if it still refers to the same file', t => {
	const {ops, names, directory, tables, getNodeid} = setUp(t, {a: '', b: '', c: ''});
	const unlink = (name: string): number => ops.unlink(CALLER, ROOT_NODEID, cstring(name));
	t.is(unlink('a'), 0);
	t.is(unlink('a'), 0, 'done and recorded');
	fs.renameSync(join(directory, 'c'), join(directory, 'b'));
	t.is(unlink('b'), Errno.EIO, 'another node has replaced it');
	t.deepEqual(names(), ['b']);
	t.true(tables.inodes.getDentry(getNodeid('b')) !== undefined);
});

test('only one exclusive create of a name succeeds', t => {
	const {ops, names} = setUp(t, {});
	const mkdir = (): Entry | number => ops.mkdir(CALLER, ROOT_NODEID, cstring('lock'), 0o755);
	t.is(typeof mkdir(), 'object');
	t.is(mkdir(), Errno.EIO);
	t.deepEqual(names(), ['lock']);
	const create = (flags: number): unknown =>
		ops.create(CALLER, ROOT_NODEID, cstring('file'), O.WRONLY | O.CREAT | flags, 0o644);
	t.is(typeof create(O.EXCL), 'object');
	t.is(create(O.EXCL), Errno.EIO);
	t.is(typeof create(0), 'object');
});

test('appends a line once, even if others have appended since', t => {
	const {ops, read, directory, getNodeid} = setUp(t, {log: 'one\n'});
	const flags = O.WRONLY | O.APPEND;
	const {fh} = ops.open(CALLER, getNodeid('log'), flags, false) as OpenReply;
	const append = (text: string, offset: bigint): number =>
		ops.write(CALLER, getNodeid('log'), fh, offset, flags, Buffer.from(text), false);
	t.is(append('two\n', 4n), 4);
	t.is(append('two\n', 4n), 4, 'the line is already there');
	fs.appendFileSync(join(directory, 'log'), 'other\n');
	t.is(append('two\n', 4n), Errno.EIO, 'another node may have appended the same');
	t.is(append('three\n', 8n), 6, 'only others have appended');
	t.is(append('three\nfour\n', 14n), Errno.EIO, 'a partial append is there');
	t.is(read('log'), 'one\ntwo\nother\nthree\n');
	t.is(append('four\n', 100n), Errno.EIO, 'the file was truncated');
	fs.appendFileSync(join(directory, 'log'), 'same\n');
	t.is(append('same\n', 20n), Errno.EIO, 'the bytes are there, but not through this descriptor');
});

test('does not repeat a mutation without an outcome check', t => {
	const {ops, getNodeid} = setUp(t, {a: ''});
	t.is(ops.removexattr(CALLER, getNodeid('a'), cstring('user.name')), Errno.EIO);
});
