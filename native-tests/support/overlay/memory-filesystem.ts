/** A worker module with a minimal filesystem in shared memory, for testing the FUSE layer. */
import {workerData} from 'node:worker_threads';
import type {AttrReply, Entry, FilesystemOps, Name} from '../../../src/fuse/filesystem.ts';
import {serve} from '../../../src/fuse/serve.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {DT} from '../../../src/system/posix/names.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {close, O, openat} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {STATX, STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {SLOT, type MemoryState} from './memory-state.ts';

const {user} = workerData as {readonly user: MemoryState};
const slots = new Int32Array(user.slots);

const INODES = {root: 1, local: 2, plain: 3, counter: 4, appearing: 5, hang: 6} as const;
type InodeName = keyof typeof INODES;
const HOUR_MS = 3_600_000;
const attrTimeoutMs = (nodeid: number): number => (nodeid === INODES.counter ? HOUR_MS : 0);
const findInodeName = (nodeid: number): InodeName | undefined =>
	(Object.keys(INODES) as InodeName[]).find(name => INODES[name] === nodeid);

const readContent = (nodeid: number): Buffer =>
	Buffer.from(
		nodeid === INODES.counter
			? 'x'.repeat(Atomics.load(slots, SLOT.counter))
			: `${findInodeName(nodeid) ?? ''}\n`,
	);

const statx = Buffer.alloc(STATX_SIZE);
const attributes = (nodeid: number): AttrReply => {
	const directory = nodeid === INODES.root;
	statx.fill(0);
	statx.writeUInt16LE(directory ? 0o40755 : 0o100644, STATX.mode);
	statx.writeUInt32LE(1, STATX.nlink);
	statx.writeBigUInt64LE(BigInt(nodeid), STATX.ino);
	statx.writeUInt32LE(4096, STATX.blksize);
	if (!directory) statx.writeBigUInt64LE(BigInt(readContent(nodeid).length), STATX.size);
	return {statx, attrTimeoutMs: attrTimeoutMs(nodeid)};
};
const entry = (nodeid: number): Entry => ({
	...attributes(nodeid),
	nodeid,
	generation: 1,
	entryTimeoutMs: nodeid === INODES.counter ? HOUR_MS : 0,
});

/** Blocks like a system call on an unresponsive backing filesystem, until the test releases it. */
const hang = (): void => {
	Atomics.add(slots, SLOT.hung, 1);
	while (Atomics.load(slots, SLOT.hanging) === 1) Atomics.wait(slots, SLOT.hanging, 1);
	Atomics.sub(slots, SLOT.hung, 1);
};
const isHanging = (name: Name): boolean => name.toString('latin1', 0, 4) === 'hang';
const refuse = (): Errno => Errno.EROFS;
const unsupported = (): Errno => Errno.ENOSYS;

const ops: FilesystemOps = {
	isLocal: (opcode, nodeid, _fh, name) =>
		opcode === OPCODE.FORGET ||
		opcode === OPCODE.BATCH_FORGET ||
		nodeid === INODES.local ||
		(nodeid === INODES.root && opcode === OPCODE.GETATTR) ||
		(opcode === OPCODE.LOOKUP && name?.toString('latin1') === 'local'),
	lookup: (_caller, _parent, name) => {
		if (isHanging(name)) hang();
		const text = name.toString('latin1');
		if (text === 'stuck') {
			Atomics.add(slots, SLOT.hung, 1);
			close(openat(AT_FDCWD, cstring(user.fifo), O.RDONLY));
		}
		if (text === 'throws') throw new Error('planted');
		const nodeid = text.startsWith('hang') ? INODES.hang : INODES[text as InodeName];
		if ((nodeid as number | undefined) === undefined) return Errno.ENOENT;
		if (nodeid === INODES.appearing && Atomics.load(slots, SLOT.appearing) === 0)
			return {...entry(nodeid), nodeid: 0, entryTimeoutMs: HOUR_MS};
		return entry(nodeid);
	},
	forget: () => undefined,
	getattr: (_caller, nodeid) => attributes(nodeid),
	setattr: refuse,
	readlink: () => Errno.EINVAL,
	symlink: refuse,
	mknod: refuse,
	mkdir: refuse,
	unlink: refuse,
	rmdir: refuse,
	rename: refuse,
	link: refuse,
	create: refuse,
	tmpfile: unsupported,
	open: (_caller, nodeid) => ({fh: nodeid, openFlags: 0}),
	read: (_caller, nodeid, _fh, offset, into) => {
		const bytes = readContent(nodeid).subarray(Number(offset));
		return bytes.copy(into);
	},
	write: refuse,
	flush: () => 0,
	release: () => undefined,
	fsync: () => 0,
	opendir: () => ({fh: 0, openFlags: 0}),
	readdir: (_caller, _nodeid, _fh, offset, sink) => {
		const names = Object.keys(INODES).filter(name => name !== 'root');
		for (let i = Number(offset); i < names.length; i++)
			if (!sink.add(Buffer.from(names[i]!), BigInt(i + 2), DT.REG, BigInt(i + 1))) break;
		return 0;
	},
	releasedir: () => undefined,
	fsyncdir: () => 0,
	statfs: () => ({
		blocks: 1n << 40n,
		bfree: 5n,
		bavail: 4n,
		files: 3n,
		ffree: 2n,
		bsize: 4096,
		namelen: 255,
		frsize: 4096,
	}),
	setxattr: unsupported,
	getxattr: () => Errno.ENODATA,
	listxattr: () => 0,
	removexattr: unsupported,
	fallocate: unsupported,
	lseek: () => BigInt(Errno.EINVAL),
	copyFileRange: unsupported,
	getlk: unsupported,
	// Every lock appears to be held by another owner.
	setlk: () => Errno.EAGAIN,
	undo: () => void Atomics.add(slots, SLOT.undone, 1),
};

/** The overlay resets its state in `isLocal`, so a queued or parked request fails here if it runs without that call. */
let hasBegun = false;
const requireBegun = (): 0 | Errno => {
	const result = hasBegun ? 0 : Errno.EINVAL;
	hasBegun = false;
	return result;
};

serve({
	...ops,
	isLocal(...args) {
		hasBegun = true;
		return ops.isLocal(...args);
	},
	lookup: (...args) => requireBegun() || ops.lookup(...args),
	setlk: (...args) => requireBegun() || ops.setlk(...args),
});
