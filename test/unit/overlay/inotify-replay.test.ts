/** The replies to the replay process, and what other clients see of placeholder inodes. */
import test from 'ava';
import {type Caller, type Entry, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {type ReplayMode, encodeReplayCommand, NO_INO} from '../../../src/overlay/inotify/protocol.ts';
import {createInodeBuffer, ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {InodeTable} from '../../../src/overlay/tables/inode-table.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {
	registerReplayProcess,
	createReplayBuffer,
	withReplay,
} from '../../../src/overlay/stages/inotify-replay.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {STATX, S_IFREG} from '../../../src/system/posix/statx.ts';

const {EALREADY, ENOENT, ESTALE} = Errno;
const caller = (pid: number): Caller => ({unique: 1n, uid: 0, gid: 0, pid, suppGroup: undefined});
const [REPLAYER, WATCHER] = [caller(10), caller(20)];
const INO = 7;

const setUp = () => {
	const inodes = new InodeTable({nodes: createInodeBuffer(256), names: createSlabBuffer(4096)});
	const identity = {inoLow: INO, inoHigh: 0, birth: 0, type: S_IFREG};
	const file = inodes.reference(identity, ROOT_NODEID, Buffer.from('f'));
	/** The file is deleted. No other operation may be called for an inode that is not in the table. */
	const gone: Partial<FilesystemOps> = {lookup: () => ENOENT, getattr: () => ESTALE};
	const buffer = createReplayBuffer();
	registerReplayProcess(buffer, REPLAYER.pid);
	const ops = withReplay(gone as FilesystemOps, {
		shared: buffer,
		inodes,
		inoOf: () => BigInt(INO),
	});
	/** Sends a command as the replay process, then looks up the file. */
	const find = (kind: ReplayMode, ino = NO_INO): Entry => {
		const command = encodeReplayCommand({kind, isDirectory: false, ino, from: 0});
		if (ops.lookup(REPLAYER, ROOT_NODEID, cstring(command)) !== EALREADY)
			throw new Error('command not acknowledged');
		return ops.lookup(REPLAYER, ROOT_NODEID, cstring('f')) as Entry;
	};
	return {file, find, ops};
};

test('a placeholder opens as an empty file', t => {
	const {find, ops} = setUp();
	const {nodeid} = find('see');
	const opened = ops.open(WATCHER, nodeid, O.RDONLY, false);
	if (typeof opened === 'number') return t.fail(`open: ${opened}`);
	const {fh} = opened;
	t.is(ops.read(WATCHER, nodeid, fh, 0n, Buffer.alloc(10)), 0);
	t.is(ops.write(WATCHER, nodeid, fh, 0n, 0, Buffer.alloc(10), false), ESTALE);
	t.is(ops.getxattr(WATCHER, nodeid, cstring('user.a'), Buffer.alloc(0)), ESTALE);
	t.is(ops.flush(WATCHER, nodeid, fh, 0n), 0);
	t.notThrows(() => ops.release(WATCHER, nodeid, fh, undefined));
	return undefined;
});

test('resolves a removed name to its inode, so that the kernel notifies the watchers of the file', t => {
	const {file, find} = setUp();
	const found = find('vanish', INO.toString(16).padStart(16, '0'));
	t.is(found.nodeid, file);
	t.is(found.statx.readUInt32LE(STATX.nlink), 1, 'the kernel will report the deletion');
});
