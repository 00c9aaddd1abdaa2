/** Which operations the mirror serves, and how reads follow a switch to it. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {
	USE_MIRROR,
	mirrorGeneration,
	createRootBuffer,
	CurrentRoot,
} from '../../../src/overlay/tables/current-root.ts';
import {type ReadSource} from '../../../src/store/lease/table.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {type MirrorOperations} from '../../../src/overlay/stages/mirror-reads.ts';
import {withReadSource} from '../../../src/overlay/stages/read-source.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {F} from '../../../src/system/posix/locks.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';

const NODEID = 70;
const MOUNT = 3;
/** The result of every operation on the mirror. */
const FROM_MIRROR = Errno.EDOM;
const caller = {uid: 0, gid: 0, pid: 1} as Caller;

/** Creates operations that record where they were called. */
const createRecordingOps = (calls: string[], side: string, result: () => number): FilesystemOps =>
	new Proxy({} as FilesystemOps, {
		get: (_target, name: string) => () => {
			calls.push(`${side} ${name}`);
			return result();
		},
		ownKeys: () => ['write', 'unlink', 'release'],
		getOwnPropertyDescriptor: () => ({enumerable: true, configurable: true}),
	});

const build = (
	mountResult: (root: CurrentRoot) => number,
	source: ReadSource = 'uncached',
	mirrorResult: number = FROM_MIRROR,
) => {
	const calls: string[] = [];
	const counted: ReadSource[] = [];
	/** The number of earlier calls at each `noteOpen`. */
	const opens: number[] = [];
	const root = new CurrentRoot(createRootBuffer());
	root.attach(MOUNT, Buffer.alloc(STATX_SIZE), false);
	const mount = createRecordingOps(calls, 'mount', () => mountResult(root));
	// Cast: the proxy provides every operation, which a literal of that type could not.
	const mirror = createRecordingOps(calls, 'mirror', () => mirrorResult) as unknown as MirrorOperations;
	// Cast: the stage uses no other part of the overlay.
	const ctx = {root, lease: {acquire: () => source}, guard: {memoryOnly: false}} as unknown as ThreadContext;
	return {
		calls,
		root,
		ops: withReadSource(mount, mirror, ctx, {
			countRead: each => void counted.push(each),
			noteOpen: () => void opens.push(calls.length),
		}),
		counted,
		opens,
	};
};

const serveMirror = (root: CurrentRoot) => root.attach(mirrorGeneration(4), Buffer.alloc(STATX_SIZE), false);

test('sends reads to the mount or the mirror, whichever is current', t => {
	const {calls, root, ops} = build(() => 5);
	t.is(ops.read(caller, NODEID, 1, 0n, Buffer.alloc(1)), 5);
	serveMirror(root);
	t.is(ops.read(caller, NODEID, 1, 0n, Buffer.alloc(1)), FROM_MIRROR);
	t.is(ops.lookup(caller, NODEID, Buffer.from('x')), FROM_MIRROR);
	root.attach(MOUNT, Buffer.alloc(STATX_SIZE), false);
	t.is(ops.read(caller, NODEID, 1, 0n, Buffer.alloc(1)), 5);
	t.deepEqual(calls, ['mount read', 'mirror read', 'mirror lookup', 'mount read']);
});

test('notes each open before the mirror can serve it', t => {
	const {ops, opens} = build(() => 0, 'mirror', 0);
	ops.open(caller, NODEID, O.WRONLY, false);
	ops.open(caller, NODEID, O.RDONLY, false);
	ops.opendir(caller, NODEID, O.RDONLY);
	t.deepEqual(opens, [1, 2]);
});

test('retries a read on the mirror if it becomes current meanwhile', t => {
	const {calls, ops} = build(root => {
		serveMirror(root);
		return USE_MIRROR;
	});
	t.is(ops.getattr(caller, NODEID, 0), FROM_MIRROR);
	t.deepEqual(calls, ['mount getattr', 'mirror getattr']);
});

test('keeps mutations, write opens, the root and FLUSH on the mount', t => {
	const {calls, root, ops} = build(() => Errno.EROFS);
	serveMirror(root);
	t.is(ops.unlink(caller, NODEID, Buffer.from('x')), Errno.EROFS);
	t.is(ops.open(caller, NODEID, O.WRONLY, false), Errno.EROFS);
	t.is(ops.open(caller, NODEID, O.RDONLY, false), FROM_MIRROR);
	ops.getattr(caller, ROOT_NODEID, 0);
	t.is(ops.flush(caller, NODEID, 1, 9n), Errno.EROFS);
	t.deepEqual(calls, ['mount unlink', 'mount open', 'mirror open', 'mount getattr', 'mount flush']);
});

test('FLUSH succeeds while the mirror is current', t => {
	const {root, ops} = build(() => USE_MIRROR);
	serveMirror(root);
	t.is(ops.flush(caller, NODEID, 1, 9n), 0);
});

test('releases a lock through the mirror while the servers are down', t => {
	const {calls, ops} = build(() => Errno.ENOTCONN);
	const lock = {fh: 1, owner: 9n, start: 0n, end: 9n, pid: 1, flock: false, request: 1};
	t.is(ops.setlk(caller, NODEID, {...lock, type: F.WRLCK}), Errno.ENOTCONN);
	t.is(ops.setlk(caller, NODEID, {...lock, type: F.UNLCK}), FROM_MIRROR);
	t.deepEqual(calls, ['mount setlk', 'mount setlk', 'mirror setlk']);
});

test('reads from the mirror only if it is proved current, and from the servers if it fails', t => {
	for (const [source, fromMirror, expected, counts] of [
		['uncached', 0, Errno.EACCES, 'uncached'],
		['lease', 0, Errno.EACCES, 'lease'],
		['mirror', 0, 0, 'mirror'],
		['mirror', Errno.ENOENT, Errno.ENOENT, 'mirror'],
		['mirror', Errno.EIO, Errno.EACCES, 'lease'],
	] as const) {
		const {ops, counted} = build(() => Errno.EACCES, source, fromMirror);
		t.is<unknown, unknown>(ops.lookup(caller, NODEID, Buffer.from('x')), expected);
		t.deepEqual(counted, [counts]);
	}
});
