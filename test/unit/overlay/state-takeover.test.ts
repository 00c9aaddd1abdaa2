/** Recovery of the overlay's tables after a crash. The test recovers its own memory through a state holder. */
import {closeSync, existsSync, fstatSync, mkdtempSync, openSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {createControlBuffer} from '../../../src/fuse/control.ts';
import {describeSessionLayout} from '../../../src/fuse/session-takeover.ts';
import {createQueueBuffers, RequestQueue} from '../../../src/fuse/queue.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {createGateBuffer} from '../../../src/membership/gate.ts';
import {SLOT_BITS} from '../../../src/overlay/tables/handle-layout.ts';
import {restoreHandles, saveHandles} from '../../../src/overlay/handover/saved-state.ts';
import {type FileIdentity} from '../../../src/overlay/tables/identity.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {takeOverOverlay, locateTables} from '../../../src/overlay/handover/state-takeover.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {registerReplayProcess} from '../../../src/overlay/stages/inotify-replay.ts';
import {startStateHolder, CrashedProcess, killStateHolder} from '../../../src/system/posix/state-holder.ts';
import {close} from '../../../src/system/posix/files.ts';
import {LOCK} from '../../../src/system/posix/locks.ts';
import {STATX_SIZE, S_IFDIR, S_IFREG} from '../../../src/system/posix/statx.ts';
import {testWith} from '../../support/privileged.ts';

const identity = (ino: number, type = S_IFREG): FileIdentity => ({inoLow: ino, inoHigh: 0, birth: 5, type});

// Containers forbid pidfd_getfd(2) without this capability.
testWith('CAP_SYS_PTRACE')('recovers inodes, names, locks and waiting requests with local descriptors', t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-killed-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const [device, file] = ['device', 'file'].map(name => openSync(path.join(directory, name), 'w+')) as [
		number,
		number,
	];
	const state = createSharedState(createGateBuffer(), 64);
	const tables = openTables(state);
	tables.root.attach(3, Buffer.alloc(STATX_SIZE, 1), true);
	tables.patterns.publish(['*.json', 'a/**']);
	registerReplayProcess(state.echo, 4711);
	const {inodes, handles, held} = tables;
	const parent = inodes.reference(identity(10, S_IFDIR), ROOT_NODEID, Buffer.from('d'));
	const nodeid = inodes.reference(identity(11), parent, Buffer.from('file'));
	// Simulate a crash while the name was being written.
	const torn = inodes.reference(identity(12), parent, Buffer.from('a/b'));
	const fh = handles.open({kind: 'file', nodeid, fd: file, generation: 3, flags: 2});
	held.setFlock(fh, LOCK.EX);
	const lost = handles.open({kind: 'file', nodeid, fd: 4000, generation: 3, flags: 0});
	const parked = createQueueBuffers(4, 0, 64);
	new RequestQueue(parked).push(Buffer.alloc(64, 7), 48, 33, 1, 0, 0);
	const queue = createQueueBuffers(4, 0, 64);
	const releasing = handles.open({kind: 'file', nodeid, fd: file, generation: 3, flags: 0});
	const release = Buffer.alloc(64);
	release.writeInt32LE(nodeid, 16);
	release.writeInt32LE(releasing, 40);
	new RequestQueue(queue).push(release, 64, OPCODE.RELEASE, 1, 0, 0);
	const requestLimits = {defaultS: 0, maxS: 20};
	const session = describeSessionLayout(
		{fd: device, connection: 9, requestLimits},
		createControlBuffer(2),
		queue,
		parked,
	);
	const layout = JSON.parse(JSON.stringify({session, tables: locateTables(state)})) as Parameters<
		typeof takeOverOverlay
	>[1];

	const holderPid = startStateHolder();
	t.true(holderPid > 0);
	let killed;
	try {
		using crashed = new CrashedProcess(holderPid);
		killed = takeOverOverlay(crashed, layout);
	} finally {
		killStateHolder(holderPid);
	}
	t.false(existsSync(`/proc/${holderPid}`), 'no zombie remains');
	if (typeof killed === 'string') return void t.fail(killed);
	t.like(killed, {generation: 3, patterns: ['*.json', 'a/**'], overlay: {echo: 4711}});
	const {overlay} = killed;
	t.deepEqual(
		overlay.nodes.map(({nodeid: id, name}) => [id, name]),
		[
			[parent, 'd'],
			[nodeid, 'file'],
			[torn, null],
		],
	);
	const [open, without, toRelease] = overlay.handles;
	t.is(toRelease!.fh, releasing, 'its RELEASE may have staged content to write');
	t.like(open, {fh, nodeid, generation: 3, flock: LOCK.EX});
	t.not(open!.fd, file);
	t.is(fstatSync(open!.fd).ino, fstatSync(file).ino);
	t.like(without, {fh: lost, fd: -1, generation: 0}, 'the file is reopened on first use');
	t.is(fstatSync(overlay.session.fd).ino, fstatSync(device).ino);
	t.like(overlay.session, {
		connection: 9,
		requestLimits,
		killed: {last: [], released: [{nodeid, fh: releasing}]},
	});
	t.deepEqual(overlay.session.waiting, [Buffer.alloc(48, 7).toString('base64')]);
	for (const fd of [device, file]) closeSync(fd);
	for (const fd of [open!.fd, toRelease!.fd, overlay.session.fd]) close(fd);
});

test('restores a handle with any sequence number', t => {
	const state = createSharedState(createGateBuffer(), 64);
	const file = {kind: 'file', nodeid: 5, fd: -1, generation: 1, flags: 0} as const;
	openTables(state).handles.open(file);
	const [record] = saveHandles(state);
	for (const sequence of [0, 1, 2]) {
		const next = createSharedState(createGateBuffer(), 64);
		const fh = (sequence << SLOT_BITS) | 1;
		restoreHandles(next, [{...record!, fh}]);
		t.is(openTables(next).handles.pin(fh)?.fh, fh);
	}
});
