/** Lock quorum, moving locks between descriptors, and detecting and reclaiming lost locks. */
import {once} from 'node:events';
import {mkdirSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {type AddressInfo, createConnection, createServer, type Socket} from 'node:net';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {type HandleReopenerParts, HandleReopener} from '../../../src/overlay/reopen-handles.ts';
import {
	BrickConnections,
	createConnectionBuffer,
	hasLockQuorum,
} from '../../../src/overlay/locks/brick-connections.ts';
import {ClientSockets} from '../../../src/gluster/client-sockets.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {HeldLocks} from '../../../src/overlay/tables/held-locks.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {LockReclaimer, type LockReclaimerParts} from '../../../src/overlay/generations/lock-reclaim.ts';
import {releaseLocks, type LockSet, moveLocks, acquireLocks} from '../../../src/overlay/locks/take-locks.ts';
import {close, O, openat} from '../../../src/system/posix/files.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {F, LOCK} from '../../../src/system/posix/locks.ts';

test('identifies each established connection by its socket inode', async t => {
	const server = createServer().listen(0, '127.0.0.1');
	await once(server, 'listening');
	const sockets = new ClientSockets();
	const before = sockets.listConnected(process.pid)!;
	const connect = async (): Promise<Socket> => {
		const socket = createConnection((server.address() as AddressInfo).port, '127.0.0.1');
		await Promise.all([once(socket, 'connect'), once(server, 'connection')]);
		return socket;
	};
	const first = await connect();
	const withFirst = sockets.listConnected(process.pid)!;
	// This process owns both ends.
	t.is(withFirst.length, before.length + 2);
	t.deepEqual(sockets.listConnected(process.pid), withFirst);
	first.destroy();
	await once(first, 'close');
	const second = await connect();
	const isNew = (inode: number): boolean => !withFirst.includes(inode);
	t.true(sockets.listConnected(process.pid)!.some(isNew));
	second.destroy();
	server.close();
	t.is(sockets.listConnected(2 ** 30), undefined);
});

test('loses lock quorum when a holding brick restarts and another was never reached', t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-connections-'));
	const replicate = path.join(directory, '.meta/graphs/active/afr');
	mkdirSync(replicate, {recursive: true});
	const up = (...bricks: ReadonlyArray<0 | 1>): void =>
		writeFileSync(
			path.join(replicate, 'private'),
			`child_count = 3\n${bricks.map((isUp, i) => `child_up[${i}] = ${isUp}\n`).join('')}up = 1\n`,
		);
	up(0, 1, 1);
	const fd = openat(AT_FDCWD, cstring(directory), O.PATH | O.CLOEXEC);
	let sockets = [11, 12];
	const connections = new BrickConnections(
		createConnectionBuffer(),
		{getClientPid: generation => (generation === 1 ? 77 : undefined)},
		{inDirectory: (_nodeid, _generation, use) => use(fd)},
		{listConnected: () => sockets},
	);
	const since = connections.poll(1);
	t.deepEqual(connections.getLockQuorum(1, since), {
		hasLockQuorum: true,
		isMajority: true,
		allReady: true,
		allUp: false,
	});
	t.is(connections.poll(1), since);
	sockets = [11];
	t.is(connections.poll(1), since, 'no brick has reconnected');
	sockets = [11, 13];
	t.true(connections.poll(1) > since);
	t.deepEqual(connections.getLockQuorum(1, since), {
		hasLockQuorum: false,
		isMajority: false,
		allReady: true,
		allUp: false,
	});
	up(0, 1, 0);
	t.false(connections.getLockQuorum(1, since)!.allReady, 'the brick is not up yet');
	t.true(connections.poll(2) < 0);
	t.is(connections.getLockQuorum(2, since), undefined);
	close(fd);
	rmSync(directory, {recursive: true});
});

test('has lock quorum while the holding bricks exclude every other quorum', t => {
	const quorumByHolders = (bricks: number): boolean[] =>
		Array.from({length: bricks + 1}, (_, known) => hasLockQuorum(known, bricks));
	t.deepEqual(quorumByHolders(1), [false, true]);
	t.deepEqual(quorumByHolders(2), [false, true, true]);
	t.deepEqual(quorumByHolders(3), [false, false, true, true]);
	t.deepEqual(quorumByHolders(4), [false, false, false, true, true]);
});

test('a lock survives a remount only while a quorum of its original connections is open', t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-connections-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const replicate = path.join(directory, '.meta/graphs/active/afr');
	mkdirSync(replicate, {recursive: true});
	writeFileSync(
		path.join(replicate, 'private'),
		'child_up[0] = 1\nchild_up[1] = 1\nchild_up[2] = 1\nup = 1\n',
	);
	const fd = openat(AT_FDCWD, cstring(directory), O.PATH | O.CLOEXEC);
	t.teardown(() => void close(fd));
	const socketsByClient = new Map([
		[101, [11, 12, 13]],
		[102, [21, 22, 23]],
	]);
	const connections = new BrickConnections(
		createConnectionBuffer(),
		{getClientPid: generation => 100 + generation},
		{inDirectory: (_nodeid, _generation, use) => use(fd)},
		{listConnected: client => socketsByClient.get(client)},
	);
	const epoch = connections.poll(1);
	connections.poll(2);
	const survivesWith = (...sockets: number[]): boolean => {
		socketsByClient.set(101, sockets);
		return connections.previousMountHeldLock(1, 2, epoch);
	};
	t.true(survivesWith(11, 12, 13));
	t.false(connections.previousMountHeldLock(1, 2, epoch - 1), 'the lock is older than the connections');
	t.true(survivesWith(11, 12, 14), 'one brick was restarted');
	t.false(survivesWith(11, 14, 15), 'the old client has reconnected after a partition');
	socketsByClient.delete(101);
	t.false(connections.previousMountHeldLock(1, 2, epoch), 'the old client has exited');
});

const RANGE = {start: 10n, end: 19n, pid: 1};
const LOCKED: Readonly<Record<string, LockSet>> = {
	flock: {flock: LOCK.EX, ranges: []},
	'shared flock': {flock: LOCK.SH, ranges: []},
	range: {flock: 0, ranges: [{...RANGE, type: F.WRLCK}]},
	'shared range': {flock: 0, ranges: [{...RANGE, type: F.RDLCK}]},
};
for (const [kind, locked] of Object.entries(LOCKED))
	test(`moves a lock to another descriptor or reports that it was lost: ${kind}`, t => {
		const directory = mkdtempSync(path.join(tmpdir(), 'locks-'));
		const file = path.join(directory, 'file');
		writeFileSync(file, '');
		const [old, next, other] = [1, 2, 3].map(() => openat(AT_FDCWD, cstring(file), O.RDWR | O.CLOEXEC));
		const exclusive = {
			flock: locked.flock && LOCK.EX,
			ranges: locked.ranges.map(r => ({...r, type: F.WRLCK})),
		};
		t.is(acquireLocks(old!, locked), 0);
		const isProtected = (): number => 1;
		const isUnprotected = (): number => 0;
		const uninterrupted = (): boolean => true;
		t.is(
			moveLocks(old!, next!, locked, isUnprotected, uninterrupted),
			1,
			'the old descriptor held it throughout',
		);
		t.true(acquireLocks(other!, exclusive) < 0, 'the new descriptor holds it');
		t.true(acquireLocks(old!, exclusive) < 0, 'the old descriptor does not');
		close(next!);
		t.is(moveLocks(old!, other!, locked, isUnprotected, uninterrupted), 0, 'the lock had been dropped');
		t.is(
			moveLocks(old!, other!, locked, isProtected, uninterrupted),
			1,
			'the lock had been dropped, but the grace period protected it',
		);
		close(other!);
		const [contender, late] = [4, 5].map(() => openat(AT_FDCWD, cstring(file), O.RDWR | O.CLOEXEC));
		t.is(acquireLocks(contender!, exclusive), 0);
		t.is(moveLocks(old!, late!, locked, isProtected, uninterrupted), 0);
		releaseLocks(contender!, exclusive);
		t.is(acquireLocks(old!, locked), 0);
		t.is(
			moveLocks(old!, late!, locked, isUnprotected, () => false),
			0,
			'the old mount has reconnected',
		);
		for (const fd of [old!, contender!, late!]) close(fd);
		rmSync(directory, {recursive: true});
	});

test('reports a lost lock once, and clears it on unlock or handle reuse', t => {
	const buffers = {handles: createHandleBuffer(8), texts: createSlabBuffer(4096)};
	const [table, held] = [new HandleTable(buffers), new HeldLocks(buffers)];
	const open = (): number => table.open({kind: 'file', nodeid: 1, fd: 7, generation: 1, flags: 2});
	const fh = open();
	t.deepEqual(held.holders(), []);
	t.true(held.startMonitoring());
	held.setFlock(fh, LOCK.EX);
	held.markAcquired(fh, 3);
	held.markAcquired(fh, 5);
	t.is(held.lockEpoch(fh), 3, 'the earliest epoch is kept');
	t.deepEqual(held.holders(), [fh]);
	t.true(held.mayHaveLocks);
	t.false(held.startMonitoring());
	held.markLost(fh);
	t.true(held.isLost(fh));
	t.deepEqual([held.markLossReported(fh), held.markLossReported(fh)], [true, false]);
	held.markHeld(fh, 7);
	held.markReleased(fh);
	t.true(held.isLost(fh), 'stays lost while the flock is held');
	held.setFlock(fh, 0);
	held.markReleased(fh);
	t.false(held.isLost(fh));
	table.close(fh);
	const next = open();
	held.markLost(fh);
	t.false(held.isLost(next));
});

test('a full reclaim is incomplete while a brick is disconnected', t => {
	let allUp = false;
	// Cast: only these parts decide whether the reclaim is complete.
	const reclaimer = new LockReclaimer({
		generation: 1,
		held: {holders: () => [1]},
		reopener: {withHandle: () => 1},
		connections: {pollCached: () => 1, getLockQuorum: () => ({hasLockQuorum: true, allReady: true, allUp})},
		onLost: () => undefined,
	} as unknown as LockReclaimerParts);
	t.deepEqual([reclaimer.reclaim(), reclaimer.reclaim(true)], [true, false]);
	allUp = true;
	t.true(reclaimer.reclaim(true));
});

test('a reclaim is incomplete while a lock gets a transient error', t => {
	let reply = 1;
	let reacquired = 0;
	// Cast: only these parts decide whether the reclaim is complete.
	const reclaimer = new LockReclaimer({
		generation: 1,
		held: {holders: () => [1]},
		reopener: {withHandle: () => reply, withHandleUnchecked: () => (reacquired++, 0)},
		connections: {
			pollCached: () => 1,
			getLockQuorum: () => ({hasLockQuorum: true, allReady: true, allUp: true}),
		},
		onLost: () => undefined,
	} as unknown as LockReclaimerParts);
	const reclaim = (result: number): boolean => {
		reply = result;
		return reclaimer.reclaim(true);
	};
	t.deepEqual([1, 0].map(reclaim), [true, false]);
	t.deepEqual([Errno.ENOTCONN, Errno.EIO].map(reclaim), [false, false]);
	t.deepEqual(
		[Errno.EBADF, Errno.EBADFD, Errno.ESTALE].map(reclaim),
		[true, true, true],
		'released, lost, removed',
	);
	t.true(reclaim(Errno.EBADFD));
	t.is(reacquired, 1, 'a lost lock is reacquired once per connection epoch');
});

test('retries a locked file that a server has not reopened yet', t => {
	let reply = 0;
	const handle = {fh: 1, fd: 5, generation: 1, kind: 'directory'};
	// Cast: reopening a handle needs no other part.
	const parts = {
		handles: {pin: () => handle, unpin: () => -1, rebind: () => true},
		resolver: {open: () => reply, openOrSearch: () => reply},
	} as unknown as HandleReopenerParts;
	const reopener = new HandleReopener(parts);
	const isBound = (result: number): boolean => {
		reply = result;
		return reopener.reopenAll([1], 2, {check: false});
	};
	t.false(isBound(Errno.EBADFD));
	t.is(
		reopener.withHandleUnchecked(1, 2, () => 0),
		Errno.ENOTCONN,
		'EBADFD would signal a lost lock',
	);
	t.false(isBound(Errno.EIO));
	t.true(isBound(Errno.ESTALE), 'the file was removed');
	t.true(isBound(6));
});

test('with two servers, gives up and releases a lock after a permanent conflict', t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'locks-'));
	const file = path.join(directory, 'file');
	writeFileSync(file, '');
	const [mine, contender] = [1, 2].map(() => openat(AT_FDCWD, cstring(file), O.RDWR | O.CLOEXEC));
	const handle = {fh: 1, fd: mine!, kind: 'file'};
	/** Returns how often the lock is marked lost if a contender holds it for `contendedMs`. */
	const lostAfter = (contendedMs: number, isMajority: boolean): number => {
		let lost = 0;
		let nowMs = 0;
		const reclaimer = new LockReclaimer({
			generation: 1,
			held: {
				holders: () => [1],
				exclusively: (_fh: number, run: () => unknown) => run(),
				isOpen: () => true,
				lockEpoch: () => 1,
			},
			reopener: {
				withHandle: (_fh: number, _generation: number, use: (found: typeof handle) => unknown) => use(handle),
				getLocks: () => ({flock: LOCK.EX, ranges: []}),
				markHeld: () => undefined,
				markLost: () => lost++,
			},
			connections: {
				pollCached: () => 2,
				getLockQuorum: () => ({hasLockQuorum: true, isMajority, allReady: true, allUp: true}),
			},
			onLost: () => undefined,
			now: () => nowMs,
			// Cast: only these parts are needed to reacquire a lock.
		} as unknown as LockReclaimerParts);
		acquireLocks(contender!, {flock: LOCK.EX, ranges: []});
		for (; nowMs < 15_000 && lost === 0; nowMs += 50) {
			if (nowMs >= contendedMs) releaseLocks(contender!, {flock: LOCK.EX, ranges: []});
			reclaimer.reclaim(true);
		}
		for (const fd of [mine!, contender!]) releaseLocks(fd, {flock: LOCK.EX, ranges: []});
		return lost;
	};
	t.is(lostAfter(60_000, false), 1);
	t.is(lostAfter(60_000, true), 0, 'a majority of bricks holds the lock');
	t.is(lostAfter(3000, false), 0, 'a brief conflict with try-locks');
	for (const fd of [mine!, contender!]) close(fd);
	rmSync(directory, {recursive: true});
});
