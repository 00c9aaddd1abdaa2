/** The quota of the tree, enforced by the whole pipeline over a local directory. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {deserialize, serialize} from 'node:v8';
import test, {type ExecutionContext} from 'ava';
import {type Caller, type Entry} from '../../../src/fuse/filesystem.ts';
import {Gate} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {statDescriptor} from '../../../src/overlay/inode-resolver.ts';
import {sendResult} from '../../../src/overlay/main-thread-call.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {Saves} from '../../../src/overlay/stages/saves.ts';
import {withQuota} from '../../../src/overlay/stages/enforce-quota.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {EMPTY_SETATTR} from '../../../src/overlay/validation/restorer.ts';
import {Errno, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {monotonicMs} from '../../../src/system/util/steady-clock.ts';

const {EDQUOT} = Errno;
const MIB = 1 << 20;
const LIMIT = 8 * MIB;
const ENTRIES = 20;
const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
const USER: Caller = {...CALLER, uid: 1000};
const GENERATION = 1 as Generation;

const toStatus = (result: unknown): number => (isErrno(result) ? result : 0);

/** Creates the operations on a directory with files of these sizes. A `*.conf` file must end with `x`. */
const setUp = (t: ExecutionContext, sizes: Readonly<Record<string, number>>, limitBytes = LIMIT) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-quota-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	fs.chmodSync(directory, 0o777);
	const gate = new Gate();
	const shared = createSharedState(gate.buffer, 64);
	const tables = openTables(shared);
	const {quota} = tables;
	quota.setLimits(limitBytes, ENTRIES);
	quota.setUsageKnown(true);
	tables.patterns.publish(['*.conf']);
	for (const [name, size] of Object.entries(sizes)) {
		fs.writeFileSync(join(directory, name), '');
		fs.truncateSync(join(directory, name), size);
		quota.add(size, 1);
	}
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
		history: {fileLimitBytes: MIB, send: noop},
		leaseChannel: undefined,
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => false,
		mirrorDirectory: undefined,
		onControl: noop,
		onDisconnect: noop,
		onValidation: message => {
			const isRejected = message.kind === 'check' && message.request.content.at(-1) !== 'x'.charCodeAt(0);
			if ('replyBuffer' in message) sendResult(message.replyBuffer, isRejected ? Errno.ECANCELED : 0);
		},
	});
	const find = (name: string): number => (ops.lookup(CALLER, ROOT_NODEID, cstring(name)) as Entry).nodeid;
	const truncate = (name: string, size: number, fh?: number): number =>
		toStatus(ops.setattr(CALLER, find(name), {...EMPTY_SETATTR, fh, size: BigInt(size)}));
	/** Returns the handle, or a negative errno. */
	const open = (name: string, flags: number, caller = CALLER): number => {
		const reply =
			(flags & O.CREAT) === 0
				? ops.open(caller, find(name), O.RDWR | flags, false)
				: ops.create(caller, ROOT_NODEID, cstring(name), O.RDWR | flags, 0o600);
		if (isErrno(reply)) return reply;
		const {fh} = 'open' in reply ? reply.open : reply;
		t.teardown(() => ops.undo({fh}));
		return fh;
	};
	/** Writes the last byte of a file of this size. */
	const writeUpTo = (name: string, fh: number, size: number, flags = 0, caller = CALLER): number =>
		toStatus(ops.write(caller, find(name), fh, BigInt(size - 1), flags, Buffer.from('x'), false));
	const sizeOf = (name: string): number => fs.statSync(join(directory, name)).size;
	const close = (name: string, fh: number): number => {
		const nodeid = find(name);
		const result = ops.flush(CALLER, nodeid, fh, 0n);
		ops.release(CALLER, nodeid, fh, undefined);
		return result;
	};
	/** Replaces a file as install(1) does. Returns 0 or the first error. */
	const replace = (name: string, size: number, caller = CALLER): number => {
		find(name);
		const fh = ops.unlink(caller, ROOT_NODEID, cstring(name)) || open(name, O.CREAT | O.EXCL, caller);
		return isErrno(fh) ? fh : writeUpTo(name, fh, size, 0, caller);
	};
	return {directory, replace, ops, tables, gate, quota, find, truncate, open, writeUpTo, close, sizeOf};
};

test('refuses every way to grow beyond the quota, including holes', t => {
	const {ops, quota, find, truncate, open, writeUpTo, sizeOf} = setUp(t, {large: 5 * MIB, f: 1});
	const [source, file] = ['large', 'f'].map(name => ({nodeid: find(name), fh: open(name, 0), offset: 0n}));
	const results = [
		truncate('f', 4 * MIB),
		truncate('f', 4 * MIB, file!.fh),
		writeUpTo('f', file!.fh, 4 * MIB),
		ops.fallocate(CALLER, file!.nodeid, file!.fh, 0, 0n, BigInt(4 * MIB)),
		ops.copyFileRange(CALLER, source!, file!, BigInt(5 * MIB)),
		ops.link(CALLER, source!.nodeid, ROOT_NODEID, cstring('link')),
	];
	t.deepEqual(new Set(results), new Set([EDQUOT]));
	t.deepEqual([sizeOf('f'), quota.usedBytes], [1, 5 * MIB + 1]);
	t.is(truncate('f', 3 * MIB), 0);
	t.is(writeUpTo('f', open('f', O.APPEND), 1, O.APPEND), EDQUOT);
	t.like(ops.statfs(CALLER, ROOT_NODEID), {bfree: 0n, bavail: 0n});
});

test('at a full quota, refuses a save before it truncates, and counts freed space at once', t => {
	const {ops, quota, truncate, open, writeUpTo, sizeOf} = setUp(t, {a: LIMIT, b: MIB, c: MIB, f: 3});
	t.deepEqual([open('f', O.TRUNC), open('new', O.CREAT), sizeOf('f')], [EDQUOT, EDQUOT, 3]);
	t.is(writeUpTo('f', open('f', 0), 3), 0, 'an overwrite needs no space');
	t.is(ops.rename(CALLER, ROOT_NODEID, cstring('b'), ROOT_NODEID, cstring('c'), 0), 0);
	t.is(ops.unlink(CALLER, ROOT_NODEID, cstring('c')), 0);
	t.is(truncate('a', LIMIT - 4), 0);
	t.is(quota.usedBytes, LIMIT - 1);
	const fh = open('f', O.TRUNC);
	t.deepEqual(
		[writeUpTo('f', fh, MIB + 3), writeUpTo('f', fh, MIB + 4)],
		[0, EDQUOT],
		'a small save completes',
	);
});

test('far beyond the quota, a large file can be rewritten, and grow by 1 MiB', t => {
	const {truncate, open, writeUpTo} = setUp(t, {huge: 2 * LIMIT, a: 3 * MIB, b: 3 * MIB});
	const [a, b] = [open('a', O.TRUNC), open('b', 0)];
	t.is(truncate('b', 0, b), 0);
	t.deepEqual([writeUpTo('a', a, 4 * MIB), writeUpTo('a', a, 4 * MIB + 1)], [0, EDQUOT]);
	t.deepEqual([writeUpTo('b', b, 4 * MIB), writeUpTo('b', b, 4 * MIB + 1)], [0, EDQUOT]);
});

test('without a working mirror, limits only the size of each file', t => {
	const {quota, truncate} = setUp(t, {a: LIMIT, f: 0});
	quota.setUsageKnown(false);
	t.deepEqual([truncate('f', LIMIT + 1), truncate('f', LIMIT)], [EDQUOT, 0]);
});

test('a closed gate gives EROFS although the quota is full', t => {
	const {gate, truncate, open} = setUp(t, {a: LIMIT, f: 1});
	gate.set({...gate.view(), state: 'refusing'});
	t.deepEqual([truncate('f', 2), open('f', O.TRUNC)], [Errno.EROFS, Errno.EROFS]);
});

test('counts a change of size once for each hard link', t => {
	const {ops, quota, find, truncate, open, writeUpTo} = setUp(t, {f: MIB});
	for (const name of ['a', 'b', 'c']) ops.link(CALLER, find('f'), ROOT_NODEID, cstring(name));
	t.deepEqual([truncate('f', 3 * MIB), writeUpTo('f', open('f', 0), 3 * MIB)], [EDQUOT, EDQUOT]);
	t.deepEqual([truncate('f', 2 * MIB), quota.usedBytes], [0, LIMIT]);
	open('a', O.TRUNC);
	t.is(quota.usedBytes, 0);
});

test('at a full quota, overwrites and shrinks a file that another node has extended', t => {
	const {ops, tables, find, open} = setUp(t, {f: LIMIT});
	// Cast: a partial fake, whose cached attributes stay those of an empty file.
	const ctx = {
		guard: {isResent: () => false},
		handles: tables.handles,
		reopener: {unpinAfter: () => 0},
		statx: Buffer.alloc(STATX_SIZE),
	} as unknown as ThreadContext;
	const [stale, nodeid, fh] = [withQuota(ops, ctx, tables, new Saves(tables)), find('f'), open('f', 0)];
	const writeAt = (offset: number): number =>
		stale.write(CALLER, nodeid, fh, BigInt(offset), 0, Buffer.from('x'), false);
	t.deepEqual([writeAt(MIB), writeAt(LIMIT)], [1, EDQUOT]);
	t.is(toStatus(stale.setattr(CALLER, nodeid, {...EMPTY_SETATTR, fh, size: BigInt(MIB)})), 0);
});

test('applies the quota to staged content, and counts a commit once', t => {
	const {quota, open, writeUpTo, close, sizeOf} = setUp(t, {a: LIMIT - 3 * MIB, 'f.conf': MIB});
	const fh = open('f.conf', O.TRUNC);
	const results = [2 * MIB, 4 * MIB, 3 * MIB].map(size => writeUpTo('f.conf', fh, size));
	t.deepEqual([results, sizeOf('f.conf')], [[0, EDQUOT, 0], MIB]);
	t.deepEqual([close('f.conf', fh), sizeOf('f.conf'), quota.usedBytes], [0, 3 * MIB, LIMIT]);
});

test('has the mirror correct the usage after rejected content', t => {
	const {tables, truncate, open, close, sizeOf} = setUp(t, {'f.conf': 1});
	const {head} = tables.dirtyQueue;
	const fh = open('f.conf', 0);
	t.deepEqual([truncate('f.conf', MIB, fh), close('f.conf', fh), sizeOf('f.conf')], [0, Errno.ECANCELED, 1]);
	const paths = tables.dirtyQueue.readFrom(head)?.changes.map(({path}) => String(path));
	t.deepEqual(paths, ['f.conf']);
});

test('beyond the quota, a name that was just removed can be created again, once and by the same user', t => {
	const {ops, open, replace, sizeOf} = setUp(t, {
		huge: 2 * LIMIT,
		small: 3,
		large: 3 * MIB,
		link: 1,
		gone: 1,
	});
	for (const caller of [CALLER, USER])
		t.deepEqual([replace('small', 5000, caller), replace('large', sizeOf('large') + 9, caller)], [0, 0]);
	t.deepEqual([sizeOf('small'), sizeOf('large')], [5000, 3 * MIB + 18]);
	for (const name of ['link', 'gone']) ops.unlink(CALLER, ROOT_NODEID, cstring(name));
	t.deepEqual([open('new', O.CREAT), open('gone', O.CREAT, USER)], [EDQUOT, EDQUOT]);
	t.is(toStatus(ops.symlink(CALLER, ROOT_NODEID, cstring('link'), cstring('small'))), 0);
	ops.rename(CALLER, ROOT_NODEID, cstring('link'), ROOT_NODEID, cstring('moved'), 0);
	t.is(open('link', O.CREAT), EDQUOT);
});

test('at a full quota, root can replace a file by one that is larger by 5 % of the quota', t => {
	const {replace} = setUp(t, {a: 100 * MIB, f: 1, g: 1}, 100 * MIB);
	t.deepEqual([replace('f', 4 * MIB), replace('g', 2 * MIB)], [0, EDQUOT]);
});

test("a user's saves and replacements leave a reserve of bytes for root", t => {
	const small = Object.fromEntries(['b', 'c', 'd', 'e'].map(name => [name, 1]));
	const {open, replace, writeUpTo} = setUp(t, {a: 95 * MIB, ...small}, 100 * MIB);
	t.is(open('new', O.CREAT, USER), EDQUOT);
	t.deepEqual(
		Object.keys(small).map(name => replace(name, MIB, USER)),
		[0, 0, EDQUOT, EDQUOT],
	);
	t.is(replace('b', MIB, USER), 0, 'the former size always fits');
	t.is(writeUpTo('new', open('new', O.CREAT), 2 * MIB), 0);
});

test('limits every kind of name, and leaves a reserve of entries for root', t => {
	const sizes = Object.fromEntries(Array.from({length: ENTRIES - 1}, (_, i) => [`f${i}`, 0]));
	const {ops, quota, find, open, replace} = setUp(t, sizes);
	const addEach = (caller: Caller): number[] =>
		[
			open('new', O.CREAT, caller),
			ops.mkdir(caller, ROOT_NODEID, cstring('new'), 0o755),
			ops.mknod(caller, ROOT_NODEID, cstring('new'), fs.constants.S_IFIFO | 0o644, 0),
			ops.symlink(caller, ROOT_NODEID, cstring('new'), cstring('f0')),
			ops.link(caller, find('f0'), ROOT_NODEID, cstring('new')),
		].map(toStatus);
	t.deepEqual(new Set(addEach(USER)), new Set([EDQUOT]));
	t.is(toStatus(ops.mkdir(CALLER, ROOT_NODEID, cstring('d'), 0o755)), 0);
	t.deepEqual(new Set(addEach(CALLER)), new Set([EDQUOT]));
	t.like(ops.statfs(CALLER, ROOT_NODEID), {files: BigInt(ENTRIES), ffree: 0n});
	t.is(replace('f1', 9, USER), 0);
	ops.rmdir(CALLER, ROOT_NODEID, cstring('d'));
	ops.rename(CALLER, ROOT_NODEID, cstring('f2'), ROOT_NODEID, cstring('f3'), 0);
	ops.rename(CALLER, ROOT_NODEID, cstring('f3'), ROOT_NODEID, cstring('f2'), 0);
	t.is(quota.report()?.usedEntries, ENTRIES - 2);
});

const OLD = Buffer.concat([Buffer.from('head'), Buffer.alloc(2 * MIB), Buffer.from('tail')]);

/** Adds the file `f`, which is too large for the history unless its content is given. */
const setUpSave = (t: ExecutionContext, usedBytes: number, content = OLD) => {
	const parts = setUp(t, {other: usedBytes - content.length, f: content.length});
	const {ops, find, open, directory} = parts;
	const file = join(directory, 'f');
	fs.writeFileSync(file, content);
	fs.chmodSync(file, 0o640);
	fs.utimesSync(file, 99, 99);
	const remove = (caller = CALLER): number => find('f') && ops.unlink(caller, ROOT_NODEID, cstring('f'));
	/** The ways to discard the content. Each returns the handle for the new content. */
	const starts = {
		O_TRUNC: () => open('f', O.TRUNC),
		ftruncate() {
			const fh = open('f', 0);
			return parts.truncate('f', 0, fh) || fh;
		},
		create: () => remove() || open('f', O.CREAT | O.EXCL),
		mknod: () =>
			remove() ||
			toStatus(ops.mknod(CALLER, ROOT_NODEID, cstring('f'), fs.constants.S_IFREG | 0o600, 0)) ||
			open('f', 0),
	};
	const isIntact = (): boolean => {
		const {mode, mtimeMs} = fs.statSync(file);
		return fs.readFileSync(file).equals(content) && (mode & 0o777) === 0o640 && mtimeMs === 99_000;
	};
	return {...parts, file, remove, starts, isIntact};
};

for (const start of ['O_TRUNC', 'ftruncate', 'create', 'mknod'] as const)
	test(`undoes a save that begins with ${start} and is cut short by the quota`, t => {
		for (const [usedBytes, content] of [
			[LIMIT, OLD],
			[2 * LIMIT, OLD],
			[OLD.length, OLD],
			[LIMIT - 1, Buffer.from('small')],
		] as const) {
			const {starts, writeUpTo, close, isIntact, quota, tables} = setUpSave(t, usedBytes, content);
			const fh = starts[start]();
			t.deepEqual(
				[writeUpTo('f', fh, 2), writeUpTo('f', fh, 2 * LIMIT), close('f', fh)],
				[0, EDQUOT, EDQUOT],
			);
			t.deepEqual([isIntact(), quota.usedBytes, tables.handles.pinKind('former')], [true, usedBytes, []]);
		}
	});

test('undoes a save whichever request the quota refuses', t => {
	const {starts, ops, find, open, truncate, close, isIntact} = setUpSave(t, LIMIT);
	const from = {nodeid: find('other'), fh: open('other', 0), offset: 0n};
	for (const request of [
		(fh: number) => truncate('f', LIMIT, fh),
		(fh: number) => ops.fallocate(CALLER, find('f'), fh, 0, 0n, BigInt(LIMIT)),
		(fh: number) => ops.copyFileRange(CALLER, from, {nodeid: find('f'), fh, offset: 0n}, BigInt(LIMIT)),
	]) {
		const fh = starts.O_TRUNC();
		t.deepEqual([request(fh), close('f', fh), isIntact()], [EDQUOT, EDQUOT, true]);
	}
});

test('at a full quota, empties a large file, and completes a save that fits or gets its space later', t => {
	const {starts, truncate, writeUpTo, close, sizeOf} = setUpSave(t, LIMIT);
	const fitting = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', fitting, 2 * MIB), close('f', fitting), sizeOf('f')], [0, 0, 2 * MIB]);
	const retried = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', retried, 4 * MIB), truncate('other', 4 * MIB)], [EDQUOT, 0]);
	t.deepEqual([writeUpTo('f', retried, 4 * MIB), close('f', retried), sizeOf('f')], [0, 0, 4 * MIB]);
	t.deepEqual([close('f', starts.O_TRUNC()), sizeOf('f')], [0, 0]);
});

test("after an undo, neither the save's handle nor the program's cleanup changes the file", t => {
	const {starts, ops, find, remove, truncate, writeUpTo, close, isIntact} = setUpSave(t, LIMIT);
	const fh = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', fh, LIMIT), ops.flush(CALLER, find('f'), fh, 0n)], [EDQUOT, EDQUOT]);
	t.deepEqual([writeUpTo('f', fh, 1), truncate('f', 0, fh), close('f', fh)], [EDQUOT, EDQUOT, EDQUOT]);
	t.deepEqual([remove(), isIntact()], [Errno.ECANCELED, true]);
	const created = starts.create();
	t.deepEqual([writeUpTo('f', created, LIMIT), close('f', created)], [EDQUOT, EDQUOT]);
	t.deepEqual([remove(), isIntact()], [Errno.ECANCELED, true]);
	const [early, nodeid] = [starts.create(), find('f')];
	t.deepEqual([writeUpTo('f', early, LIMIT), remove()], [EDQUOT, 0]);
	t.deepEqual([ops.flush(CALLER, nodeid, early, 0n), isIntact()], [EDQUOT, true]);
});

test("an undo reverts neither synced content nor another client's save", t => {
	const {starts, ops, file, find, writeUpTo, close, sizeOf} = setUpSave(t, LIMIT);
	const synced = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', synced, 2 * MIB), ops.fsync(CALLER, find('f'), synced, false)], [0, 0]);
	t.deepEqual([writeUpTo('f', synced, LIMIT), close('f', synced), sizeOf('f')], [EDQUOT, 0, 2 * MIB]);
	const overtaken = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', overtaken, MIB), writeUpTo('f', overtaken, LIMIT)], [0, EDQUOT]);
	fs.writeFileSync(file, 'other');
	t.deepEqual([close('f', overtaken), sizeOf('f')], [0, 5]);
});

test("an undo does not revert another process's removal", t => {
	const {open, remove, writeUpTo, close, sizeOf} = setUpSave(t, LIMIT);
	const fh = remove({...CALLER, pid: process.pid}) || open('f', O.CREAT);
	t.deepEqual([writeUpTo('f', fh, LIMIT), close('f', fh), sizeOf('f')], [EDQUOT, 0, 0]);
});

test('near the quota, refuses O_TRUNC of a file that is too large to copy, but lets it be emptied', t => {
	const {open, truncate, sizeOf} = setUp(t, {f: 290 * MIB}, 300 * MIB);
	t.deepEqual([open('f', O.TRUNC), sizeOf('f')], [EDQUOT, 290 * MIB]);
	t.deepEqual([truncate('f', 0, open('f', 0)), sizeOf('f')], [0, 0]);
});

test('does not commit a validated save that the quota has cut short', t => {
	const {open, writeUpTo, close, sizeOf} = setUp(t, {a: LIMIT - 3 * MIB, 'f.conf': MIB});
	const fh = open('f.conf', O.TRUNC);
	t.deepEqual([writeUpTo('f.conf', fh, 9), writeUpTo('f.conf', fh, 4 * MIB)], [0, EDQUOT]);
	t.deepEqual([close('f.conf', fh), sizeOf('f.conf')], [Errno.ECANCELED, MIB]);
});

test('does not undo a save that has lasted as long as a log', t => {
	const {starts, tables, writeUpTo, close, sizeOf} = setUpSave(t, LIMIT);
	const fh = starts.O_TRUNC();
	t.deepEqual([writeUpTo('f', fh, 1), writeUpTo('f', fh, LIMIT)], [0, EDQUOT]);
	const copy = tables.handles.pinKind('former')[0]!.fh;
	const save: unknown = deserialize(tables.handles.getPayload(copy));
	tables.handles.setPayload(copy, serialize(Object.assign({}, save, {startMs: monotonicMs() - 3_600_000})));
	tables.handles.unpin(copy);
	t.deepEqual([close('f', fh), sizeOf('f')], [0, 1]);
});
