/**
 * fcntl and flock locks on a local file, under concurrent opens, releases and locks, and while the mirror is current.
 */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller, type FilesystemOps, type LockRequest} from '../../../src/fuse/filesystem.ts';
import {type HandleReopenerParts, HandleReopener} from '../../../src/overlay/reopen-handles.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {mirrorOperations} from '../../../src/overlay/stages/mirror-reads.ts';
import {withExclusiveWalIndex} from '../../../src/overlay/stages/wal-index.ts';
import {MirrorReader} from '../../../src/store/mirror/reader.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {HeldLocks} from '../../../src/overlay/tables/held-locks.ts';
import {listLocks} from '../../../src/overlay/locks/list-locks.ts';
import {attributeOperations} from '../../../src/overlay/passthrough/attributes.ts';
import {fileOperations} from '../../../src/overlay/passthrough/files.ts';
import {lockOperations} from '../../../src/overlay/passthrough/locks.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {close, O, openat} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {F, LOCK, ofdGetLock, ofdSetLock} from '../../../src/system/posix/locks.ts';

const NODEID = 70;
const GENERATION = 1;
const caller = {} as Caller;

const setUp = (t: ExecutionContext, name = 'file') => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-locks-'));
	const file = path.join(directory, 'file');
	writeFileSync(file, '');
	const openFile = (): number => openat(AT_FDCWD, cstring(file), O.RDWR | O.CLOEXEC);
	const contender = openFile();
	t.teardown(() => {
		close(contender);
		rmSync(directory, {recursive: true});
	});
	const buffers = {handles: createHandleBuffer(16), texts: createSlabBuffer(4096)};
	const [handles, held] = [new HandleTable(buffers), new HeldLocks(buffers)];
	/** Actions of another thread, run while this one opens the file for its locks. */
	const meanwhile: (() => void)[] = [];
	const resolver = {
		open: () => {
			meanwhile.pop()?.();
			return openFile();
		},
	};
	const quorum = {hasLockQuorum: true, allReady: true, allUp: true};
	const connections = {poll: () => 5, pollCached: () => 5, getLockQuorum: () => quorum};
	const root = {isFuse: true, generation: GENERATION, awaitLocks: () => true, wake: () => undefined};
	const gate = {isOver: true};
	const guard = {
		read: (run: (generation: number) => unknown) => run(GENERATION),
		awaitSwitch: () => gate.isOver,
	};
	const inodes = {getDentry: () => ({name: Buffer.from(name)})};
	const parts = {inodes, handles, held, resolver, connections, root, guard};
	// Cast: the reopener needs no other part in these tests.
	const reopener = new HandleReopener(parts as unknown as HandleReopenerParts);
	// Cast: locks use no other part of the overlay.
	const ctx = {...parts, reopener} as unknown as ThreadContext;
	const open = (): number => {
		const fd = openFile();
		return handles.open({kind: 'file', nodeid: NODEID, fd, generation: GENERATION, flags: O.RDWR});
	};
	const lock = (fh: number, start: bigint, type: number = F.WRLCK): LockRequest => ({
		...{fh, owner: 9n, start, end: start + 9n, type, pid: 1, flock: false, request: 1},
	});
	return {
		list: () => listLocks(buffers, [], nodeid => Buffer.from(`inode-${nodeid}`)),
		ctx,
		contender,
		quorum,
		gate,
		handles,
		held,
		meanwhile,
		open,
		lock,
		locks: lockOperations(ctx),
		files: fileOperations(ctx),
		mirror: mirrorOperations(ctx, new MirrorReader(undefined)),
		isFree: (start: bigint): boolean => {
			const found = ofdGetLock(contender, F.WRLCK, start, start);
			return typeof found !== 'number' && found.type === F.UNLCK;
		},
	};
};

test('grants no lock through a handle that is released concurrently', t => {
	const {handles, meanwhile, open, lock, locks, files, isFree} = setUp(t);
	const first = open();
	meanwhile.push(() => files.release(caller, NODEID, first, undefined));
	t.is(locks.setlk(caller, NODEID, lock(first, 0n)), Errno.EBADF);
	t.is(handles.used, 0);

	const second = open();
	const pinAll = handles.pinAll.bind(handles);
	let late = 0;
	handles.pinAll = (nodeid, kind) => {
		const found = pinAll(nodeid, kind);
		late = locks.setlk(caller, NODEID, lock(second, 0n));
		return found;
	};
	files.release(caller, NODEID, second, undefined);
	t.is(late, Errno.EBADF, 'the release has already searched for locks');
	t.is(handles.used, 0);
	t.true(isFree(0n));
});

test("two threads that take an owner's first locks concurrently share one lock handle", t => {
	const {handles, meanwhile, open, lock, locks, isFree} = setUp(t);
	const fh = open();
	meanwhile.push(() => t.is(locks.setlk(caller, NODEID, lock(fh, 20n)), 0));
	t.is(locks.setlk(caller, NODEID, lock(fh, 0n)), 0);
	t.is(handles.used, 2);
	t.deepEqual([isFree(0n), isFree(20n)], [false, false]);
	for (const start of [0n, 20n]) t.true(locks.setlk(caller, NODEID, lock(fh, start, F.UNLCK)) >= 0);
	t.deepEqual([isFree(0n), isFree(20n)], [true, true]);
});

test('lists granted locks with their process and user until they are released', t => {
	const {held, open, lock, locks, files, list} = setUp(t);
	const [fh, refused] = [open(), open()];
	const user = {...caller, uid: 0xffff_fffe};
	held.setOpener(fh, 5);
	t.is(locks.setlk(user, NODEID, {...lock(fh, 0n), flock: true, pid: 6}), 0);
	t.is(locks.setlk(user, NODEID, {...lock(fh, 0n, F.RDLCK), pid: 7}), 0);
	t.is(locks.setlk(user, NODEID, {...lock(refused, 0n), flock: true}), Errno.EAGAIN);
	t.is(locks.setlk(user, NODEID, {...lock(refused, 0n), owner: 10n}), Errno.EAGAIN);
	const common = {path: Buffer.from(`inode-${NODEID}`), state: 'held', uid: user.uid};
	t.deepEqual(list(), [
		{...common, kind: 'flock', mode: 'exclusive', pids: [5, 6]},
		{...common, kind: 'posix', mode: 'shared', pids: [7]},
	]);
	held.markLost(fh);
	t.is(list()[0]?.state, 'lost');
	files.release(user, NODEID, fh, undefined);
	t.deepEqual(list(), []);
});

test('returns 1 when a lock replaces another of the same owner', t => {
	const {open, lock, locks} = setUp(t);
	const fh = open();
	const set = (start: bigint, type: number): number => locks.setlk(caller, NODEID, lock(fh, start, type));
	t.deepEqual([set(0n, F.RDLCK), set(10n, F.WRLCK), set(9n, F.WRLCK)], [0, 0, 1]);
});

test('undoing an abandoned request does not release a lock that was acquired again', t => {
	const {held, open, lock, locks, isFree} = setUp(t);
	const fh = open();
	const undo = (request: number) => ({type: F.UNLCK, request, undoes: true});
	for (const flock of [true, false]) {
		const taken = {...lock(fh, 0n), flock};
		t.is(locks.setlk(caller, NODEID, {...taken, request: 1}), 0);
		t.is(locks.setlk(caller, NODEID, {...taken, request: 2}), 1);
		t.is(locks.setlk(caller, NODEID, {...taken, ...undo(1)}), 0);
		t.is(flock ? held.getFlock(fh) : Number(!isFree(0n)) * LOCK.EX, LOCK.EX);
		t.is(locks.setlk(caller, NODEID, {...taken, ...undo(2)}), flock ? 0 : 1);
		t.deepEqual([held.getFlock(fh), isFree(0n)], [0, true]);
	}
});

test('without the mount, a new lock waits as long as a write', t => {
	const {gate, open, lock, mirror} = setUp(t);
	const fh = open();
	t.is(mirror.setlk(caller, NODEID, lock(fh, 0n)), Errno.ENOLCK);
	gate.isOver = false;
	t.is(mirror.setlk(caller, NODEID, lock(fh, 0n)), Errno.EAGAIN);
});

test("an unlock while the mirror is current clears that lock and keeps the owner's others", t => {
	const {handles, held, open, lock, locks, mirror, isFree} = setUp(t);
	const fh = open();
	const flock = (type: number): LockRequest => ({...lock(fh, 0n, type), flock: true});
	t.is(locks.setlk(caller, NODEID, flock(F.WRLCK)), 0);
	t.is(locks.setlk(caller, NODEID, flock(F.WRLCK)), 1, 'replaces the previous lock');
	t.is(held.getFlock(fh), LOCK.EX);
	t.is(held.lockEpoch(fh), 5);
	t.is(mirror.setlk(caller, NODEID, flock(F.UNLCK)), 0);
	t.is(held.lockEpoch(fh), 0);

	for (const start of [0n, 20n]) t.is(locks.setlk(caller, NODEID, lock(fh, start)), 0);
	t.is(mirror.setlk(caller, NODEID, lock(fh, 0n, F.UNLCK)), 0);
	t.deepEqual([isFree(0n), isFree(20n)], [true, false]);
	t.is(held.lockEpoch(fh), 5);
	held.markLost(handles.pinLockHandle(NODEID, 9n)!.fh);
	t.is(mirror.setlk(caller, NODEID, lock(fh, 20n, F.UNLCK)), Errno.EBADFD);
	t.is(held.lockEpoch(fh), 0);
});

test("open and stat map GlusterFS's transient EBADFD to ENOTCONN", t => {
	const run = (operation: (generation: number) => unknown) => operation(GENERATION);
	const ctx = {
		guard: {read: run, admit: run},
		resolver: {openFile: () => Errno.EBADFD, attributes: () => Errno.EBADFD},
		reopener: {backingFlags: (flags: number) => flags},
		inodes: {getType: () => 0},
	} as unknown as ThreadContext; // These operations use no other part of the overlay before they fail.
	for (const flags of [O.RDONLY, O.WRONLY])
		t.is(fileOperations(ctx).open(caller, NODEID, flags, false), Errno.ENOTCONN);
	t.is(attributeOperations(ctx).getattr(caller, NODEID, undefined), Errno.ENOTCONN);
});

/** Sets up the locks of SQLite's processes on a file. `contender` stands for another node. */
const setUpWalIndex = (t: ExecutionContext, name: string) => {
	const fixture = setUp(t, name);
	// Cast: the stage calls only `setlk`.
	const ops = withExclusiveWalIndex(fixture.locks as FilesystemOps, fixture.ctx);
	const fh = fixture.open();
	const request = (owner: bigint, type: number): number =>
		Math.min(0, ops.setlk(caller, NODEID, {...fixture.lock(fh, 128n, type), owner, end: 128n}));
	return {...fixture, request, exit: (owner: bigint) => fixture.files.flush(caller, NODEID, 0, owner)};
};

test('shares a WAL index only with processes on the same node', t => {
	const {contender, request} = setUpWalIndex(t, 'db-shm');
	ofdSetLock(contender, F.RDLCK, 128n, 128n);
	t.is(request(1n, F.RDLCK), Errno.EAGAIN);
	ofdSetLock(contender, F.UNLCK, 128n, 128n);
	t.is(request(1n, F.RDLCK), Errno.EAGAIN, 'the other node may have died, so the index must be reset');
	t.deepEqual([request(1n, F.WRLCK), request(1n, F.RDLCK), request(2n, F.RDLCK)], [0, 0, 0]);
	t.is(setUpWalIndex(t, 'db').request(1n, F.RDLCK), 0);
});

test('refuses a WAL index whose local holder exits meanwhile, or may have lost its lock', t => {
	const {meanwhile, quorum, request, exit, isFree} = setUpWalIndex(t, 'db-shm');
	const initialize = (): unknown => t.deepEqual([request(1n, F.WRLCK), request(1n, F.RDLCK)], [0, 0]);
	initialize();
	meanwhile.push(() => exit(1n));
	t.is(request(2n, F.RDLCK), Errno.EAGAIN);
	t.true(isFree(128n));
	initialize();
	quorum.hasLockQuorum = false;
	t.is(request(3n, F.RDLCK), Errno.EAGAIN);
});
