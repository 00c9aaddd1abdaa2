/** Reads from the mirror never go back in time, and a file opened from it keeps its content. */
import * as fs from 'node:fs';
import {dirname} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {
	type AttrReply,
	type Caller,
	type Entry,
	type FilesystemOps,
	type OpenReply,
} from '../../../src/fuse/filesystem.ts';
import {FOPEN} from '../../../src/fuse/wire/abi.ts';
import {EMPTY_SETATTR} from '../../../src/overlay/validation/restorer.ts';
import {computeTreeVersion, decodeWritersState} from '../../../src/store/lease/protocol.ts';
import {type JournalRecord} from '../../../src/store/journal/format.ts';
import {PendingCommits, readPendingCommits} from '../../../src/store/mirror/pending-commits.ts';
import {SeenMarks} from '../../../src/store/mirror/seen-marks.ts';
import {Gate} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {pause} from '../../../src/overlay/guard.ts';
import {statAt, statDescriptor} from '../../../src/overlay/inode-resolver.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {type InodeFate} from '../../../src/store/history/find-inode.ts';
import {encodeFileRecord, getIno, normalizeStatx} from '../../../src/store/mirror/record.ts';
import {MIRROR_OPEN_MAX_BYTES} from '../../../src/overlay/stages/mirror-reads.ts';
import {mirrorGeneration} from '../../../src/overlay/tables/current-root.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {findSentinelNodeid} from '../../../src/overlay/virtual/sentinels.ts';
import {Errno, errnoName, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {countDescriptors} from '../../support/descriptors.ts';
import {monotonicMs} from '../../../src/system/util/steady-clock.ts';
import {ScratchMirror, until} from '../../support/scratch-mirror.ts';

const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
// Cast: the test has only one mount.
const VIEW = {generation: 1 as Generation, epoch: 1, degraded: false, unhealed: false};
const WRITERS = '.hekafs/writers';

/** Creates the overlay's operations on a directory with a mirror of `files`. The mirror is not proved current. */
const setUp = async (t: ExecutionContext, files: Readonly<Record<string, string>>) => {
	const mirror = new ScratchMirror(t);
	fs.mkdirSync(mirror.at(`${WRITERS}/scopes`), {recursive: true});
	for (const [name, text] of Object.entries(files)) mirror.write(name, text);
	await mirror.scan();
	const fixture = start(mirror);
	/** Returns the operations after a reboot without quorum. */
	const reboot = async (): Promise<FilesystemOps> => {
		await fixture.marks.save();
		const next = start(mirror);
		next.loseQuorum();
		return next.ops;
	};
	return {...fixture, reboot};
};

/** Creates the overlay's operations with new shared memory, as after a reboot. */
const start = (mirror: ScratchMirror) => {
	const gate = new Gate();
	const shared = createSharedState(gate.buffer, 64);
	const tables = openTables(shared);
	const {root, directories, leases, dirtyQueue} = tables;
	const fd = fs.openSync(mirror.tree, 'r');
	const statx = Buffer.alloc(STATX_SIZE);
	statDescriptor(fd, statx);
	root.attach(1, statx, false);
	directories.unpin(directories.add({nodeid: ROOT_NODEID, inodeGeneration: 0, generation: 1}, fd));
	gate.set({...VIEW, state: 'open'});
	// Each request makes its own check, so that no result depends on the time.
	leases.getLease = () => undefined;
	const noop = (): undefined => undefined;
	/** Stands for the history. */
	const fates = new Map<bigint, InodeFate>();
	/** The node IDs whose pages were invalidated. */
	const dropped: number[] = [];
	const marks = new SeenMarks(mirror.directory, dirtyQueue, {hasMirrored: () => false}, mirror.tasks);
	marks.stop();
	const journals = {read: (): 0 | Errno => 0};
	const ops = createFilesystem({
		dropPages: nodeid => dropped.push(nodeid),
		// Only the marks that a request has waited for count.
		seenChannel: request => () => {
			if (request.kind === 'commits') return journals.read();
			marks.add(request.marks);
			return 0;
		},
		findInode: ino => fates.get(ino),
		tables,
		checkLinkedWrite: undefined,
		history: undefined,
		leaseChannel: {post: noop, call: () => 0},
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => false,
		mirrorDirectory: mirror.directory,
		onControl: noop,
		onDisconnect: noop,
		onValidation: undefined,
	});
	return {
		mirror,
		ops,
		leases,
		dropped,
		recent: tables.recent,
		dirtyQueue,
		marks,
		journals,
		/** Replaces a file as another node would, whose history records the last state. */
		replace: (name: string, text: string): void => {
			const last = Buffer.alloc(STATX_SIZE);
			statAt(fd, cstring(name), last);
			const record = encodeFileRecord({statx: normalizeStatx(last), crc: 0, xattrs: []});
			fates.set(getIno(last), {record, content: fs.readFileSync(mirror.at(name))});
			mirror.write('temporary', text);
			fs.renameSync(mirror.at('temporary'), mirror.at(name));
		},
		/** Moves a file to another directory as another node would. */
		move: (name: string, path: string): void => {
			fates.set(fs.statSync(mirror.at(name), {bigint: true}).ino, {path: assumeBytePath(path)});
			fs.mkdirSync(dirname(mirror.at(path)));
			fs.renameSync(mirror.at(name), mirror.at(path));
		},
		loseQuorum: (): void => {
			root.attach(mirrorGeneration(1), statx, false);
			gate.set({...VIEW, state: 'refusing'});
		},
		update: async (): Promise<void> => {
			await mirror.scan();
			dirtyQueue.markModified();
			dirtyQueue.markApplied(dirtyQueue.head);
		},
		prove: (): void => {
			gate.set({...VIEW, state: 'open'});
			const writers = Buffer.alloc(STATX_SIZE);
			statAt(fd, cstring(WRITERS), writers);
			const version = computeTreeVersion(decodeWritersState(writers), gate.syncEpoch);
			leases.setCoverage({version, layout: 1, foreign: [], outdated: []});
		},
		announceOtherNode: (): void => fs.mkdirSync(mirror.at(`${WRITERS}/other`)),
	};
};

/** Opens a file in the root. Returns a function that reads it, and yields the content or the errno name. */
const open = (ops: FilesystemOps, name: string): (() => string) => {
	const entry = ops.lookup(CALLER, ROOT_NODEID, cstring(name));
	if (isErrno(entry) || entry.nodeid === 0) return () => errnoName(isErrno(entry) ? entry : Errno.ENOENT);
	const opened = ops.open(CALLER, entry.nodeid, O.RDONLY, false);
	if (isErrno(opened)) return () => errnoName(opened);
	return () => {
		const into = Buffer.alloc(16);
		const count = ops.read(CALLER, entry.nodeid, opened.fh, 0n, into);
		return count < 0 ? errnoName(count) : into.toString('latin1', 0, count);
	};
};

const readAll = (ops: FilesystemOps, names: readonly string[]): string[] =>
	names.map(name => open(ops, name)());

test('without quorum, serves the newer files that a client has read completely, and refuses those read in part', async t => {
	const files = {changed: 'old', replaced: 'old', removed: 'old', same: 'old', unseen: 'old'};
	const {mirror, ops, loseQuorum, update} = await setUp(t, files);
	for (const name of ['changed', 'created', 'temporary', 'unseen']) mirror.write(name, 'newer');
	fs.renameSync(mirror.at('temporary'), mirror.at('replaced'));
	fs.rmSync(mirror.at('removed'));
	const names = ['changed', 'created', 'replaced', 'removed', 'same'];
	const current = ['newer', 'newer', 'newer', 'ENOENT', 'old'];
	t.deepEqual(readAll(ops, names), current);
	for (const text of ['short', 'longer than one read']) {
		mirror.write('grown', text);
		open(ops, 'grown')();
	}
	loseQuorum();
	t.deepEqual(readAll(ops, [...names, 'unseen', 'grown']), [...current, 'old', 'EROFS']);
	await update();
	t.deepEqual(readAll(ops, names), current);
	t.is(countDescriptors(mirror.directory), 0, 'no descriptor stays open, because worker threads come and go');
});

/** Opens or creates a file in the root. Returns a function that writes the parts from its start, and closes it. */
const openToWrite = (ops: FilesystemOps, name: string, flags: number = O.TRUNC) => {
	const created = ops.create(CALLER, ROOT_NODEID, cstring(name), O.WRONLY | flags, 0o644);
	if (isErrno(created)) throw new Error(errnoName(created));
	const [{nodeid}, {fh}] = [created.entry, created.open];
	return (...parts: readonly string[]): void => {
		for (const [i, part] of parts.entries())
			ops.write(CALLER, nodeid, fh, BigInt(parts.slice(0, i).join('').length), 0, Buffer.from(part), false);
		ops.release(CALLER, nodeid, fh, undefined);
	};
};

test('without quorum, serves the version that a client has last written completely', async t => {
	const names = ['rewritten', 'replaced', 'interrupted', 'patched', 'emptied'];
	const {ops, loseQuorum} = await setUp(t, Object.fromEntries(names.map(name => [name, 'old'])));
	for (const name of names) openToWrite(ops, name)('one ', 'two');
	openToWrite(ops, 'temporary')('three');
	ops.rename(CALLER, ROOT_NODEID, cstring('temporary'), ROOT_NODEID, cstring('replaced'), 0);
	openToWrite(ops, 'patched', 0)('ONE');
	openToWrite(ops, 'emptied')();
	const finish = openToWrite(ops, 'interrupted');
	loseQuorum();
	finish('refused');
	t.deepEqual(readAll(ops, names), ['one two', 'three', 'one two', 'EROFS', 'EROFS']);
});

test('without quorum, does not serve a version that the mirror, a replacement or a chmod has superseded', async t => {
	const names = ['mirrored', 'replaced', 'restricted'];
	const {mirror, ops, loseQuorum, update, prove, announceOtherNode} = await setUp(
		t,
		Object.fromEntries(names.map(name => [name, 'one'])),
	);
	readAll(ops, names);
	const readReplaced = open(ops, 'replaced');
	mirror.write('mirrored', 'second');
	await update();
	prove();
	t.is(open(ops, 'mirrored')(), 'second');
	announceOtherNode();
	for (const name of ['mirrored', 'temporary']) mirror.write(name, 'third');
	fs.linkSync(mirror.at('replaced'), mirror.at('former'));
	fs.renameSync(mirror.at('temporary'), mirror.at('replaced'));
	fs.chmodSync(mirror.at('restricted'), 0o400);
	t.deepEqual([open(ops, 'replaced')(), readReplaced()], ['third', 'one']);
	for (const name of names) ops.lookup(CALLER, ROOT_NODEID, cstring(name));
	loseQuorum();
	t.deepEqual(readAll(ops, names), ['EROFS', 'EROFS', 'EROFS']);
});

test('without quorum, does not serve a file that the mirror has only under its temporary name', async t => {
	const {ops, loseQuorum} = await setUp(t, {conf: 'old', 'conf.new': 'half'});
	// Cast: the file exists.
	const {nodeid} = ops.lookup(CALLER, ROOT_NODEID, cstring('conf.new')) as Entry;
	t.is(ops.rename(CALLER, ROOT_NODEID, cstring('conf.new'), ROOT_NODEID, cstring('conf'), 0), 0);
	loseQuorum();
	t.deepEqual(readAll(ops, ['conf', 'conf.new']), ['EROFS', 'ENOENT']);
	t.is(ops.open(CALLER, nodeid, O.RDONLY, false), Errno.EROFS);
});

test('a file opened from the mirror shows all later writes, even if it is then replaced or moved', async t => {
	const files = {log: 'one', conf: 'one', moved: 'one'};
	const {mirror, ops, leases, prove, announceOtherNode, update, replace, move} = await setUp(t, files);
	prove();
	// No root thread runs, so these handles get no descriptor, as on an overloaded node.
	const handles = Object.keys(files).map(name => open(ops, name));
	const read = (): string[] => handles.map(each => each());
	t.deepEqual(read(), ['one', 'one', 'one']);
	t.is(leases.getReadCount('lease') + leases.getReadCount('uncached'), 0);
	announceOtherNode();
	for (const name of Object.keys(files)) fs.appendFileSync(mirror.at(name), ' two');
	replace('conf', 'newer');
	move('moved', 'other/moved');
	t.deepEqual(read(), ['one two', 'one two', 'one two'], 'from the servers');
	fs.rmdirSync(mirror.at(`${WRITERS}/other`));
	await update();
	prove();
	t.deepEqual(read(), ['one two', 'one two', 'one two'], 'from the mirror');
	t.is(open(ops, 'conf')(), 'newer');
});

test("users' copies of removed files leave the reserved handles to root", async t => {
	const {mirror, ops, replace} = await setUp(t, {});
	const statRemoved = (uid: number, name: string): unknown => {
		mirror.write(name, 'old');
		// Cast: the file exists.
		const {nodeid} = ops.lookup(CALLER, ROOT_NODEID, cstring(name)) as Entry;
		replace(name, 'new');
		// Another thread, whose call is no path walk.
		return ops.getattr({...CALLER, uid, pid: 2}, nodeid, undefined);
	};
	const results = Array.from({length: 64}, (_, i) => statRemoved(1000, `user-${i}`));
	t.false(isErrno(results[0]));
	t.is(results.at(-1), Errno.ESTALE);
	t.false(isErrno(statRemoved(0, 'root')));
});

test('a path walk that loses its file twice gets the second one, which cannot be written', async t => {
	const {mirror, ops} = await setUp(t, {conf: 'first'});
	const walk = (next: string): number => {
		// Cast: the file exists.
		const {nodeid} = ops.lookup(CALLER, ROOT_NODEID, cstring('conf')) as Entry;
		fs.appendFileSync(mirror.at('conf'), '!');
		mirror.write('temporary', next);
		fs.renameSync(mirror.at('temporary'), mirror.at('conf'));
		return nodeid;
	};
	t.is(ops.getattr(CALLER, walk('second'), undefined), Errno.ESTALE, 'the kernel repeats the walk');
	const nodeid = walk('third');
	t.false(isErrno(ops.getattr(CALLER, nodeid, undefined)));
	t.is(ops.open(CALLER, nodeid, O.WRONLY, false), Errno.ESTALE);
	const into = Buffer.alloc(16);
	// Cast: a failure shows in the read.
	const {fh} = ops.open(CALLER, nodeid, O.RDONLY, false) as OpenReply;
	t.is(into.toString('latin1', 0, ops.read(CALLER, nodeid, fh, 0n, into)), 'second!');
});

test('opens a large file on the servers', async t => {
	const {mirror, ops, prove} = await setUp(t, {
		large: 'x'.repeat(MIRROR_OPEN_MAX_BYTES + 1),
		fits: 'x'.repeat(MIRROR_OPEN_MAX_BYTES),
	});
	prove();
	for (const name of ['large', 'fits']) {
		// Casts: the files exist.
		const {nodeid} = ops.lookup(CALLER, ROOT_NODEID, cstring(name)) as Entry;
		t.true((ops.open(CALLER, nodeid, O.RDONLY, false) as OpenReply).fh > 0);
		t.is(countDescriptors(mirror.at(name)), Number(name === 'large'), name);
	}
});

test('without quorum, serves no earlier content under new permissions, or after a purge', async t => {
	const {ops, recent, loseQuorum} = await setUp(t, {opened: 'old', purged: 'old'});
	for (const name of ['opened', 'purged']) openToWrite(ops, name)('secret');
	openToWrite(ops, 'opened');
	// Cast: the file exists.
	const {nodeid} = ops.lookup(CALLER, ROOT_NODEID, cstring('opened')) as Entry;
	ops.setattr(CALLER, nodeid, {...EMPTY_SETATTR, mode: 0o777});
	loseQuorum();
	t.deepEqual(readAll(ops, ['opened', 'purged']), ['EROFS', 'secret']);
	recent.clear();
	t.is(open(ops, 'purged')(), 'EROFS');
});

test('without quorum, refuses the paths of a transaction until the mirror has their new state', async t => {
	const {mirror, ops, loseQuorum} = await setUp(t, {
		copied: 'new',
		replaced: 'old',
		removed: 'old',
		same: 'old',
	});
	for (const name of ['created', 'temporary']) mirror.write(name, 'new');
	fs.renameSync(mirror.at('temporary'), mirror.at('replaced'));
	const names = ['copied', 'created', 'replaced', 'removed'].map(assumeBytePath);
	let [isCaughtUp, outdated] = [false, names.slice(1)];
	const pending = new PendingCommits(
		mirror.directory,
		{
			catchUp: () => () => isCaughtUp,
			listOutdatedPaths: () => outdated,
			flush: async () => Promise.resolve(),
		},
		mirror.tasks,
	);
	t.teardown(() => pending.stop());
	pending.add(
		names.map(name => {
			const {mode, uid, gid} = fs.statSync(mirror.at(name));
			const after = {ino: mirror.inoAt(name).toString(16).padStart(16, '0'), mode, uid, gid};
			// Cast: the list uses only these fields.
			return {
				operation: name === 'removed' ? 'unlink' : 'create',
				path: Buffer.from(name),
				after,
				// The cast is safe because `PendingCommits` reads only these fields.
			} as unknown as JournalRecord;
		}),
	);
	await pending.save();
	loseQuorum();
	t.deepEqual(readAll(ops, [...names, 'same']), ['new', 'EROFS', 'EROFS', 'EROFS', 'old']);
	const {fh} = ops.opendir(CALLER, ROOT_NODEID, O.RDONLY) as OpenReply;
	t.is(ops.readdir(CALLER, ROOT_NODEID, fh, 0n, {add: () => true, addRecord: () => true}), Errno.EROFS);

	const listPending = (): string[] => [...readPendingCommits(mirror.directory).keys()];
	isCaughtUp = true;
	await until('the copied path leaves the list', () => !listPending().includes('copied'));
	t.deepEqual(listPending(), outdated);
	outdated = [];
	await until('the list is empty', () => listPending().length === 0);
});

test('reports reading-mirror from the moment at which the mirror replaces the mount', async t => {
	const {ops, loseQuorum} = await setUp(t, {});
	const readReason = (): string => {
		const [nodeid, into] = [findSentinelNodeid(Buffer.from('reason'))!, Buffer.alloc(4096)];
		// Cast: the sentinel always exists.
		const {fh} = ops.open(CALLER, nodeid, O.RDONLY, false) as OpenReply;
		return into.toString('utf8', 0, ops.read(CALLER, nodeid, fh, 0n, into));
	};
	t.is(readReason(), '');
	loseQuorum();
	t.regex(readReason(), /^reading-mirror\treads are served from this node's mirror\t/m);
});

const lookUpNodeid = (ops: FilesystemOps, name: string): number =>
	// Cast: the file exists.
	(ops.lookup(CALLER, ROOT_NODEID, cstring(name)) as Entry).nodeid;

test('after a reboot without quorum, refuses exactly the files that clients had changed or seen changed', async t => {
	const own = ['saved', 'rewritten', 'appended', 'restricted', 'unlinked'];
	const seen = ['changed', 'replaced', 'removed'];
	const others = ['same', 'unseen', 'refused'];
	const files = Object.fromEntries([...own, ...seen, ...others].map(name => [name, 'old']));
	const {mirror, ops, replace, update, loseQuorum, reboot} = await setUp(t, files);
	fs.linkSync(mirror.at('appended'), mirror.at('link'));
	await update();
	const refused = lookUpNodeid(ops, 'refused');
	openToWrite(ops, 'temporary')('new');
	ops.rename(CALLER, ROOT_NODEID, cstring('temporary'), ROOT_NODEID, cstring('saved'), 0);
	ops.open(CALLER, lookUpNodeid(ops, 'rewritten'), O.WRONLY | O.TRUNC, false);
	const appended = lookUpNodeid(ops, 'appended');
	// Cast: the file exists.
	const {fh} = ops.open(CALLER, appended, O.WRONLY, false) as OpenReply;
	ops.write(CALLER, appended, fh, 3n, 0, Buffer.from('er'), false);
	ops.setattr(CALLER, lookUpNodeid(ops, 'restricted'), {...EMPTY_SETATTR, mode: 0o600});
	ops.unlink(CALLER, ROOT_NODEID, cstring('unlinked'));
	openToWrite(ops, 'created')();
	for (const name of ['changed', 'unseen']) mirror.write(name, 'newer');
	replace('replaced', 'newer');
	fs.rmSync(mirror.at('removed'));
	t.deepEqual(readAll(ops, [...seen, 'same', 'never']), ['newer', 'newer', 'ENOENT', 'old', 'ENOENT']);
	loseQuorum();
	t.is(ops.setattr(CALLER, refused, {...EMPTY_SETATTR, size: 0n}), Errno.EROFS);

	const rebooted = await reboot();
	for (const name of [...own, ...seen, 'link', 'created']) t.is(open(rebooted, name)(), 'EROFS', name);
	t.deepEqual(readAll(rebooted, [...others, 'never']), ['old', 'old', 'old', 'ENOENT']);
});

test('without quorum, refuses a changed file after the queue has lost its change', async t => {
	const {ops, marks, recent, dirtyQueue, loseQuorum} = await setUp(t, {first: 'old', same: 'old'});
	openToWrite(ops, 'first')('new');
	for (let i = 0; i < 5000; i++) dirtyQueue.noteName(Buffer.from(`other-${i}`));
	recent.clear();
	await marks.save();
	loseQuorum();
	t.deepEqual(readAll(ops, ['first', 'same']), ['EROFS', 'old']);
});

test('requests a mark again once its epoch has ended', async t => {
	const {ops, marks, dirtyQueue} = await setUp(t, {conf: 'old'});
	const nodeid = lookUpNodeid(ops, 'conf');
	const requests: unknown[] = [];
	marks.add = added => void requests.push(added);
	const change = (): unknown => ops.setattr(CALLER, nodeid, {...EMPTY_SETATTR, mode: 0o600});
	change();
	change();
	t.is(requests.length, 1);
	// This ends the epoch while the change runs.
	marks.add = added => {
		if (requests.push(added) === 2) dirtyQueue.endMarkEpoch();
	};
	dirtyQueue.endMarkEpoch();
	change();
	t.is(requests.length, 3);
});

test('lets the kernel cache no attributes if the lease has ended during the wait for a mark', async t => {
	const {mirror, ops, leases, marks, dirtyQueue} = await setUp(t, {same: 'old', changed: 'old'});
	const nodeid = lookUpNodeid(ops, 'changed');
	mirror.write('changed', 'newer');
	fs.mkdirSync(mirror.at('directory'));
	let remainingMs = 60_000;
	leases.getLease = () => ({source: 'lease', endMs: monotonicMs() + remainingMs, period: 0});
	// Cast: the file exists.
	t.true((ops.getattr(CALLER, lookUpNodeid(ops, 'same'), undefined) as AttrReply).attrTimeoutMs > 0);
	remainingMs = 30;
	marks.add = () => pause(remainingMs);
	for (const request of [
		() => ops.lookup(CALLER, ROOT_NODEID, cstring('directory')),
		() => ops.getattr(CALLER, nodeid, undefined),
		() => ops.setattr(CALLER, nodeid, {...EMPTY_SETATTR, mode: 0o600}),
	]) {
		dirtyQueue.endMarkEpoch();
		t.like(request(), {attrTimeoutMs: 0});
	}
});

/** Sets up a node whose mirror and journal reader have missed a commit that replaces `a` and `b`, and removes `c`. */
const missCommit = async (t: ExecutionContext) => {
	const fixture = await setUp(t, {a: 'old', b: 'old', c: 'old', same: 'old'});
	const {mirror, replace, journals, dirtyQueue} = fixture;
	for (const name of ['a', 'b']) replace(name, 'new');
	fs.rmSync(mirror.at('c'));
	const reads = {count: 0};
	journals.read = () => {
		reads.count++;
		for (const name of ['a', 'b', 'c']) dirtyQueue.noteName(Buffer.from(name), {seen: 'committed'});
		return 0;
	};
	return {...fixture, reads};
};

for (const [shown, result] of [
	['a', 'new'],
	['c', 'ENOENT'],
] as const)
	test(`shows no old file of a missed commit after the servers have given ${result} for one`, async t => {
		const {ops, reads, loseQuorum} = await missCommit(t);
		openToWrite(ops, 'own')('text');
		t.deepEqual([...readAll(ops, ['same', 'own']), reads.count], ['old', 'text', 0]);
		t.deepEqual([...readAll(ops, [shown, shown]), reads.count], [result, result, 1]);
		loseQuorum();
		t.deepEqual(readAll(ops, ['b', 'same']), ['EROFS', 'old']);
	});

test('shows only the old release of a missed commit if quorum is lost while the journals are read', async t => {
	for (const result of [Errno.ENOTCONN, 0] as const) {
		const {ops, journals, loseQuorum} = await missCommit(t);
		journals.read = () => {
			loseQuorum();
			return result;
		};
		t.deepEqual(readAll(ops, ['a', 'b', 'c']), ['old', 'old', 'old']);
	}
});

/** Sets up a proved mirror with one file, and the requests that the kernel sends for it. */
const setUpPages = async (t: ExecutionContext) => {
	const fixture = await setUp(t, {conf: 'one'});
	const {ops, leases, prove} = fixture;
	prove();
	const lease = {remainingMs: 60_000};
	const check = leases.check.bind(leases);
	leases.check = (...args) => ({...check(...args), endMs: monotonicMs() + lease.remainingMs});
	// Casts: the file exists.
	const lookUp = (): Entry => ops.lookup(CALLER, ROOT_NODEID, cstring('conf')) as Entry;
	const {nodeid} = lookUp();
	const openFile = (flags: number = O.RDONLY) => {
		const {fh, openFlags} = ops.open(CALLER, nodeid, flags, false) as OpenReply;
		return {
			fh,
			isKept: (openFlags & FOPEN.KEEP_CACHE) !== 0,
			read: () => t.true(ops.read(CALLER, nodeid, fh, 0n, Buffer.alloc(16)) > 0),
			close: () => ops.release(CALLER, nodeid, fh, undefined),
		};
	};
	/** Opens, reads and closes the file. Returns whether the kernel has kept its pages. */
	const cat = (): boolean => {
		const {isKept, read, close} = openFile();
		if (!isKept) read();
		close();
		return isKept;
	};
	return {...fixture, lease, nodeid, lookUp, openFile, cat};
};

test('keeps the pages of a file until the mirror changes, and only under a lease', async t => {
	const {mirror, lease, cat, update, loseQuorum} = await setUpPages(t);
	t.deepEqual([cat(), cat(), cat()], [false, true, true]);
	mirror.write('conf', 'other');
	await update();
	t.deepEqual([cat(), cat()], [false, true]);
	lease.remainingMs = 0;
	t.false(cat(), 'the lease has ended during the request');
	lease.remainingMs = 60_000;
	t.true(cat());
	loseQuorum();
	t.deepEqual([cat(), cat()], [false, false]);
});

test('keeps no pages until a read shows that the kernel has dropped the earlier ones', async t => {
	const {openFile, cat} = await setUpPages(t);
	const earlier = openFile();
	const unread = openFile();
	earlier.read();
	for (const file of [earlier, unread]) file.close();
	openFile().close();
	t.deepEqual([cat(), cat()], [false, true]);
});

test('keeps no pages that the servers have filled, or that a writer may have changed', async t => {
	const {leases, openFile, cat, prove} = await setUpPages(t);
	cat();
	const reader = openFile();
	leases.excludeMirror();
	reader.read();
	prove();
	reader.read();
	reader.close();
	t.deepEqual([cat(), cat()], [false, true]);
	const writer = openFile(O.RDWR);
	t.deepEqual([writer.isKept, cat(), cat()], [false, false, false]);
	writer.close();
	t.deepEqual([cat(), cat()], [false, true]);
});

test('drops kept pages with the next attributes, since a change may preserve the size and the mtime', async t => {
	const {ops, nodeid, lookUp, openFile, cat} = await setUpPages(t);
	// Cast: the file exists.
	const getattr = (fh?: number): AttrReply => ops.getattr(CALLER, nodeid, fh) as AttrReply;
	cat();
	cat();
	t.true(lookUp().attrTimeoutMs > 0);
	const {fh, read} = openFile();
	t.is(lookUp().attrTimeoutMs, 0);
	t.like(getattr(), {attrTimeoutMs: 0, invalidatesPages: undefined});
	t.like(ops.setattr(CALLER, nodeid, {...EMPTY_SETATTR, mode: 0o600}), {attrTimeoutMs: 0});
	t.like(getattr(fh), {attrTimeoutMs: 0, invalidatesPages: true});
	t.true(getattr(fh).invalidatesPages, 'the kernel may have ignored the first reply');
	read();
	t.not(getattr(fh).invalidatesPages, true);
	t.true(getattr().attrTimeoutMs > 0);
});

test('drops the pages of an overwritten file before a read, unless the kernel may lack its size', async t => {
	const {mirror, ops, nodeid, dropped, lookUp, openFile, update} = await setUpPages(t);
	const {fh, read} = openFile(O.RDWR);
	let seconds = 0;
	const overwrite = async (text: string): Promise<void> => {
		fs.writeFileSync(mirror.at('conf'), text);
		fs.utimesSync(mirror.at('conf'), 0, ++seconds);
		await update();
	};
	/** Sends the GETATTR of two reads. Returns the number of drops. */
	const countDrops = (): number => {
		for (let i = 0; i < 2; i++) ops.getattr(CALLER, nodeid, fh);
		return dropped.splice(0).length;
	};
	t.is(countDrops(), 0);
	await overwrite('two');
	t.is(lookUp().attrTimeoutMs, 0, 'every reader must ask first');
	t.is(countDrops(), 1);
	t.true(lookUp().attrTimeoutMs > 0);
	await overwrite('longer');
	t.is(countDrops(), 0);
	const shrinkInKernel = {
		'a short READ': async () => overwrite('x').then(read),
		O_TRUNC: () => openFile(O.WRONLY | O.TRUNC).close(),
		CREATE: () => openToWrite(ops, 'conf')(),
	};
	for (const [cause, shrink] of Object.entries(shrinkInKernel)) {
		await shrink();
		await overwrite('longer');
		t.is(countDrops(), 0, cause);
	}
});
