/** Which operations the mirror serves, and how reads follow a switch to it. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {
	COPY_SERVES,
	copyGeneration,
	createRootCells,
	CurrentRoot,
} from '../../../src/overlay/tables/current-root.ts';
import {type CopyOperations, withCopy} from '../../../src/overlay/stages/mirror-reads.ts';
import {ROOT_NODE} from '../../../src/overlay/tables/inode-layout.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {O} from '../../../src/posix/files.ts';
import {F} from '../../../src/posix/locks.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';

const NODE = 70;
const MOUNT = 3;
const caller = {uid: 0, gid: 0, pid: 1} as Caller;

/** Creates operations that record where they were called. */
const saying = (said: string[], where: string, result: () => number): FilesystemOps =>
	new Proxy({} as FilesystemOps, {
		get: (_target, name: string) => () => {
			said.push(`${where} ${name}`);
			return result();
		},
		ownKeys: () => ['write', 'unlink', 'release'],
		getOwnPropertyDescriptor: () => ({enumerable: true, configurable: true}),
	});

const build = (mountResult: (root: CurrentRoot) => number) => {
	const said: string[] = [];
	const root = new CurrentRoot(createRootCells());
	root.attach(MOUNT, Buffer.alloc(STATX_SIZE), false);
	const mount = saying(said, 'mount', () => mountResult(root));
	// Cast: the proxy provides every operation, which a literal of that type could not.
	const copy = saying(said, 'mirror', () => 7) as unknown as CopyOperations;
	return {said, root, ops: withCopy(mount, copy, root)};
};

const serveCopy = (root: CurrentRoot) => root.attach(copyGeneration(4), Buffer.alloc(STATX_SIZE), false);

test('sends reads to the mount or the mirror, whichever is current', t => {
	const {said, root, ops} = build(() => 5);
	t.is(ops.read(caller, NODE, 1, 0n, 0, Buffer.alloc(1)), 5);
	serveCopy(root);
	t.is(ops.read(caller, NODE, 1, 0n, 0, Buffer.alloc(1)), 7);
	t.is(ops.lookup(caller, NODE, Buffer.from('x')), 7);
	root.attach(MOUNT, Buffer.alloc(STATX_SIZE), false);
	t.is(ops.read(caller, NODE, 1, 0n, 0, Buffer.alloc(1)), 5);
	t.deepEqual(said, ['mount read', 'mirror read', 'mirror lookup', 'mount read']);
});

test('retries a read on the mirror if it becomes current meanwhile', t => {
	const {said, ops} = build(root => {
		serveCopy(root);
		return COPY_SERVES;
	});
	t.is(ops.getattr(caller, NODE, 0), 7);
	t.deepEqual(said, ['mount getattr', 'mirror getattr']);
});

test('keeps mutations, write opens, the root and FLUSH on the mount', t => {
	const {said, root, ops} = build(() => -30);
	serveCopy(root);
	t.is(ops.unlink(caller, NODE, Buffer.from('x')), -30);
	t.is(ops.open(caller, NODE, O.WRONLY, false), -30);
	t.is(ops.open(caller, NODE, O.RDONLY, false), 7);
	ops.getattr(caller, ROOT_NODE, 0);
	t.is(ops.flush(caller, NODE, 1, 9n), -30);
	t.deepEqual(said, ['mount unlink', 'mount open', 'mirror open', 'mount getattr', 'mount flush']);
});

test('FLUSH succeeds while the mirror is current', t => {
	const {root, ops} = build(() => COPY_SERVES);
	serveCopy(root);
	t.is(ops.flush(caller, NODE, 1, 9n), 0);
});

test('releases a lock through the mirror while the servers are down', t => {
	const {said, ops} = build(() => -ERRNO.ENOTCONN);
	const lock = {fh: 1, owner: 9n, start: 0n, end: 9n, pid: 1, flock: false, request: 1};
	t.is(ops.setlk(caller, NODE, {...lock, type: F.WRLCK}), -ERRNO.ENOTCONN);
	t.is(ops.setlk(caller, NODE, {...lock, type: F.UNLCK}), 7);
	t.deepEqual(said, ['mount setlk', 'mount setlk', 'mirror setlk']);
});
