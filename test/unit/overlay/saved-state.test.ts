/** Saving and restoring the overlay's tables across a reload. */
import test from 'ava';
import {openSync} from 'node:fs';
import {createGateBuffer} from '../../../src/membership/gate.ts';
import {type FileIdentity} from '../../../src/overlay/tables/identity.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {restoreTables, type OverlayHandover, saveTables} from '../../../src/overlay/handover/saved-state.ts';
import {listLocks} from '../../../src/overlay/locks/list-locks.ts';
import {decodeLocks, encodeLocks} from '../../../src/overlay/locks/lock-ranges.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {F, LOCK} from '../../../src/system/posix/locks.ts';
import {S_IFDIR, S_IFREG} from '../../../src/system/posix/statx.ts';

const identity = (ino: number, type = S_IFREG): FileIdentity => ({inoLow: ino, inoHigh: -7, birth: 5, type});
const named = (name: string): Buffer => Buffer.from(name, 'latin1');

const setUp = () => {
	const state = createSharedState(createGateBuffer(), 64);
	const tables = openTables(state);
	tables.root.detach();
	return {state, tables};
};

/** Restores the tables into a new state through JSON, as a reload does. */
const handOver = (before: ReturnType<typeof setUp>): ReturnType<typeof setUp> => {
	const records = saveTables(before.state, before.tables);
	const session = {fd: 3, connection: 1, waiting: []};
	const handover = JSON.parse(JSON.stringify({session, ...records})) as OverlayHandover;
	const after = setUp();
	restoreTables(after.state, after.tables, handover);
	return after;
};

test('restores inodes with their node IDs, names, references and free slots', t => {
	const before = setUp();
	const {inodes} = before.tables;
	const directory = inodes.reference(identity(10, S_IFDIR), ROOT_NODEID, named('d'));
	const gone = inodes.reference(identity(11), directory, named('gone'));
	const file = inodes.reference(identity(12), directory, named('\xe9\n'));
	inodes.reference(identity(12), directory, named('\xe9\n'));
	const unnamed = inodes.referenceUnnamed(identity(13));
	const removed = inodes.reference(identity(14), ROOT_NODEID, named('removed'));
	inodes.recordUnlink(removed, ROOT_NODEID, named('removed'), true);
	inodes.forget(gone, 1);
	const inodeGeneration = inodes.getInodeGeneration(file);

	const {tables} = handOver(before);
	const after = tables.inodes;
	t.is(after.used, 4);
	t.is(after.getInodeGeneration(file), inodeGeneration);
	t.deepEqual(after.getDentry(file), {parent: directory, name: named('\xe9\n')});
	t.is(after.getType(directory), S_IFDIR);
	t.is(after.find(identity(12)), file);
	t.is(after.find(identity(13)), unnamed);
	t.is(after.find(identity(14)), 0, 'another file may have its inode number by now');
	t.true(after.isSameFile(removed, identity(14)));
	t.is(tables.inoOf(file), before.tables.inoOf(file));
	t.is(after.reference(identity(20), ROOT_NODEID, named('new')), gone, 'reuses the free node ID');
	t.true(after.getInodeGeneration(gone) > inodeGeneration);
	t.deepEqual(after.forget(file, 1), []);
	t.is(after.find(identity(12)), file, 'one more reference');
	t.deepEqual(after.forget(directory, 1), [], 'its child keeps the directory alive');
	t.deepEqual(after.forget(file, 1), [directory]);
});

test('restores handles with their numbers, descriptors, locks and texts', t => {
	const before = setUp();
	const {handles, held} = before.tables;
	const fd = openSync('/dev/null', 'r');
	const open = (nodeid: number, kind: 'file' | 'directory' = 'file', handleFd = fd): number =>
		handles.open({kind, nodeid, fd: handleFd, generation: 3, flags: 2});
	const closed = open(70);
	const file = open(71);
	const late = open(72, 'file', -1);
	const directory = open(73, 'directory');
	const text = handles.openText(5, 0, named('content'));
	const copy = handles.openWith({kind: 'copy', nodeid: 74, fd, generation: 0, flags: 0}, named('record'));
	const ranges = [{type: F.WRLCK, start: 5n, end: 0x7fff_ffff_ffff_ffffn, pid: 9}];
	const owner = 0xffff_ffff_0000_0001n;
	const lock = handles.openLock(
		{kind: 'lock', nodeid: 71, fd, generation: 3, flags: 2, owner},
		encodeLocks({via: file, ranges}),
	)!;
	handles.unpin(lock.fh);
	handles.pin(file);
	held.setFlock(file, LOCK.EX);
	held.markAcquired(file, 4);
	held.setLockedBy(file, 77);
	held.setOpener(file, 41);
	held.setLocker(file, 42, 1000);
	handles.unpin(file);
	handles.close(closed);

	const {state, tables} = handOver(before);
	const after = tables.handles;
	t.is(after.used, 6);
	t.like(listLocks(state, [], () => null)[0], {kind: 'flock', pids: [41, 42], uid: 1000});
	t.like(after.pin(file), {fh: file, kind: 'file', nodeid: 71, fd, generation: 3, flags: 2, flock: LOCK.EX});
	t.deepEqual([tables.held.lockEpoch(file), tables.held.lockedBy(file)], [4, 77]);
	t.like(after.pin(directory), {kind: 'directory', nodeid: 73});
	t.deepEqual(after.takeDeferred(), [late]);
	t.like(after.pinAll(74, 'copy')[0], {fh: copy, fd});
	t.is(after.getPayload(copy).toString(), 'record');
	t.true(tables.held.mayHaveLocks);
	const into = Buffer.alloc(20);
	t.is(into.toString('latin1', 0, after.readText(text, 3, into)), 'tent');
	t.is(after.pinLockHandle(71, owner)?.fh, lock.fh);
	t.deepEqual(decodeLocks(after.getPayload(lock.fh)), {via: file, ranges});
	t.is(after.pin(closed), undefined);
	const next = after.open({kind: 'file', nodeid: 71, fd, generation: 3, flags: 0});
	t.false([file, late, directory, text, lock.fh].includes(next));
	t.is(after.pin(next)?.nodeid, 71);
});

test('assumes that the kernel may have outdated pages of an open file', t => {
	const before = setUp();
	before.tables.handles.open({kind: 'file', nodeid: 70, fd: -1, generation: 3, flags: 0});
	const {pages} = handOver(before).tables;
	t.deepEqual([pages.areSuspect(70), pages.areSuspect(71)], [true, false]);
});

test('lets a save in progress keep its allowance beyond the quota', t => {
	const before = setUp();
	const fh = before.tables.handles.open({kind: 'file', nodeid: 70, fd: -1, generation: 3, flags: 1});
	before.tables.handles.setPayload(fh, Buffer.from('2097152'));
	t.is(handOver(before).tables.handles.getPayload(fh).toString(), '2097152');
});
