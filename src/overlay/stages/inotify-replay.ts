/**
 * Serves the replay process, which repeats remote changes on this mount so that the kernel raises inotify events.
 * Its lookups get real results, because they set the dentries of all users. Its changes never reach a
 * file.
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {
	type Attributes,
	type AttrReply,
	type Caller,
	type Entry,
	type FilesystemOps,
} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {STATX, STATX_SIZE, S_IFDIR, S_IFLNK, S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {
	decodeReplayCommand,
	REPLAY_MODES,
	type ReplayMode,
	hashDentryName,
	type ReplayCommand,
} from '../inotify/protocol.ts';
import {HANDLES_MAX} from '../tables/handle-layout.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeTable} from '../tables/inode-table.ts';
import {opensForWriting} from '../mutating.ts';
import {isVirtualInode} from '../virtual/sentinels.ts';

const PID = 0;
const KIND = 1;
const IS_DIRECTORY = 2;
const INO_LOW = 3;
const INO_HIGH = 4;
const FROM = 5;
/** Node ID found by the last `place` command. */
const SOURCE = 6;
const PLACEHOLDER_COUNT = 7;
const WORDS = 8;

const NO_PID = -1;

/**
 * Placeholder inodes stand in for missing files while an event is replayed. Their node IDs lie above the inode table's
 * range, and the lowest two bits encode the file type.
 */
const FIRST_PLACEHOLDER = 1 << 30;
const PLACEHOLDER_TYPES = [S_IFREG, S_IFDIR, S_IFLNK] as const;
const isPlaceholder = (nodeid: number): boolean => nodeid >= FIRST_PLACEHOLDER;

/**
 * Handle for placeholders and for files that the replay process opens for writing. It maps to slot 0, which the handle
 * table never uses.
 */
const REPLAY_HANDLE = HANDLES_MAX;

/** Allocates the shared state of the replay stage. */
export const createReplayBuffer = (): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(WORDS * Int32Array.BYTES_PER_ELEMENT);
	new Int32Array(buffer)[PID] = NO_PID;
	return buffer;
};

/**
 * Registers the PID of the replay process.
 * @param buffer From `createReplayBuffer`.
 * @returns A function to call when the process has exited.
 */
export const registerReplayProcess = (buffer: SharedArrayBuffer, pid: number): (() => void) => {
	const shared = new Int32Array(buffer);
	Atomics.store(shared, PID, pid);
	return () => void Atomics.compareExchange(shared, PID, pid, NO_PID);
};

/** Returns the PID of the registered replay process, if any. */
export const getReplayPid = (buffer: SharedArrayBuffer): number | undefined => {
	const pid = new Int32Array(buffer)[PID]!;
	return pid === NO_PID ? undefined : pid;
};

/** Dependencies of `withReplay`. */
export interface ReplayStageParts {
	/** From `createReplayBuffer`. */
	readonly shared: SharedArrayBuffer;
	readonly inodes: InodeTable;
	/** Maps a node ID to the inode number in the backing filesystem. */
	readonly inoOf: (nodeid: number) => bigint;
}

/** Whether a reply says that the file does not exist. */
const isAbsent = (reply: Entry | AttrReply | Errno): boolean =>
	isErrno(reply) ? reply === Errno.ENOENT || reply === Errno.ESTALE : 'nodeid' in reply && reply.nodeid === 0;

class ReplayResponder {
	readonly #ops: FilesystemOps;
	readonly #parts: ReplayStageParts;
	readonly #shared: Int32Array;
	readonly #statx = Buffer.alloc(STATX_SIZE);

	constructor(ops: FilesystemOps, parts: ReplayStageParts) {
		this.#ops = ops;
		this.#parts = parts;
		this.#shared = new Int32Array(parts.shared);
	}

	isReplayProcess({pid}: Caller): boolean {
		return Atomics.load(this.#shared, PID) === pid;
	}

	lookup(caller: Caller, parent: number, name: Buffer): Entry | Errno {
		const command = parent === ROOT_NODEID ? decodeReplayCommand(name) : undefined;
		if (command !== undefined) return this.#acceptCommand(command);
		if (isVirtualInode(parent)) return this.#ops.lookup(caller, parent, name);
		const kind = REPLAY_MODES[this.#shared[KIND]!];
		if (kind === 'appear') return Errno.ENOENT;
		if (kind === 'vanish') return this.#lookUpRemoved(caller);
		if (kind !== 'move') return this.#lookUpReal(caller, parent, name, kind);
		if (hashDentryName(this.#parts.inoOf(parent), name) >>> 0 === this.#shared[FROM]! >>> 0)
			return this.#entryOrPlaceholder(caller, this.#shared[SOURCE]!);
		// The file that the rename replaced. Returning it makes the kernel notify its watchers of the deletion.
		const replaced = this.#parts.inodes.findLatestByName(parent, name, this.#shared[SOURCE]);
		return replaced === 0 || this.#isDirectory(replaced)
			? Errno.ENOENT
			: this.#entryOrPlaceholder(caller, replaced);
	}

	/**
	 * Does a real lookup. A name that no longer exists keeps its last known type, so that events from before its removal
	 * can be replayed.
	 */
	#lookUpReal(caller: Caller, parent: number, name: Buffer, kind: ReplayMode | undefined): Entry | Errno {
		const found = this.#ops.lookup(caller, parent, name);
		if (kind === 'place') {
			this.#shared[SOURCE] = isErrno(found) ? 0 : found.nodeid;
			return found;
		}
		if (!isAbsent(found)) return found;
		const directory = this.#parts.inodes.findLatestByName(parent, name);
		return this.#isDirectory(directory)
			? this.#entryOrPlaceholder(caller, directory)
			: this.createPlaceholder(S_IFREG);
	}

	attributes(caller: Caller, nodeid: number): AttrReply | Errno {
		if (isPlaceholder(nodeid))
			return this.#syntheticAttributes(PLACEHOLDER_TYPES[nodeid & 3]!, BigInt(nodeid));
		const found = this.#ops.getattr(caller, nodeid, undefined);
		if (!isAbsent(found)) return found;
		return this.#syntheticAttributes(this.#parts.inodes.getType(nodeid), this.#parts.inoOf(nodeid));
	}

	/** Creates an entry for a new placeholder. It is not cached, so other clients look up the name again. */
	createPlaceholder(type: (typeof PLACEHOLDER_TYPES)[number]): Entry {
		const count = Atomics.add(this.#shared, PLACEHOLDER_COUNT, 1);
		const nodeid =
			FIRST_PLACEHOLDER + ((count << 2) & (FIRST_PLACEHOLDER - 1)) + PLACEHOLDER_TYPES.indexOf(type);
		return {...this.#syntheticAttributes(type, BigInt(nodeid)), nodeid, generation: 0, entryTimeoutMs: 0};
	}

	/**
	 * Stores a command that the replay process has encoded in a looked-up name.
	 * @returns -EALREADY as the acknowledgement; the kernel caches no dentry for an error.
	 */
	#acceptCommand({kind, isDirectory, ino, from}: ReplayCommand): Errno {
		const shared = this.#shared;
		const number = BigInt(`0x${ino}`);
		shared[KIND] = REPLAY_MODES.indexOf(kind);
		shared[IS_DIRECTORY] = Number(isDirectory);
		shared[INO_LOW] = Number(BigInt.asIntN(32, number));
		shared[INO_HIGH] = Number(BigInt.asIntN(32, number >> 32n));
		shared[FROM] = from | 0;
		return Errno.EALREADY;
	}

	#lookUpRemoved(caller: Caller): Entry | Errno {
		const shared = this.#shared;
		const ino = (BigInt(shared[INO_HIGH]! >>> 0) << 32n) | BigInt(shared[INO_LOW]! >>> 0);
		return this.#entryOrPlaceholder(caller, ino === 0n ? 0 : this.#parts.inodes.findByIno(ino));
	}

	/**
	 * Returns the real inode if the kernel has cached that inode, so that its watchers are notified, and otherwise a
	 * placeholder.
	 */
	#entryOrPlaceholder(caller: Caller, nodeid: number): Entry | Errno {
		const {inodes} = this.#parts;
		if (nodeid === 0 || !inodes.addReference(nodeid))
			return this.createPlaceholder(this.#shared[IS_DIRECTORY] === 0 ? S_IFREG : S_IFDIR);
		const attributes = this.attributes(caller, nodeid);
		if (isErrno(attributes)) {
			this.#ops.forget(nodeid, 1);
			return attributes;
		}
		const {statx} = attributes;
		return {
			statx,
			attrTimeoutMs: 0,
			nodeid,
			generation: inodes.getInodeGeneration(nodeid),
			entryTimeoutMs: 0,
		};
	}

	#isDirectory(nodeid: number): boolean {
		return nodeid !== 0 && this.#parts.inodes.getType(nodeid) === S_IFDIR;
	}

	#syntheticAttributes(type: number, ino: bigint): Attributes & {readonly attrTimeoutMs: number} {
		const statx = this.#statx.fill(0);
		statx.writeUInt32LE(1, STATX.nlink);
		statx.writeUInt16LE((type & S_IFMT) | 0o600, STATX.mode);
		statx.writeBigUInt64LE(ino, STATX.ino);
		return {statx, attrTimeoutMs: 0};
	}
}

/**
 * fanotify opens an event's file for the watcher, which may call anything on it. A placeholder only acts as an empty
 * file.
 */
const rejectPlaceholders =
	<A extends readonly unknown[], T>(operation: (caller: Caller, nodeid: number, ...rest: A) => T) =>
	(caller: Caller, nodeid: number, ...rest: A): T | Errno =>
		isPlaceholder(nodeid) ? Errno.ESTALE : operation(caller, nodeid, ...rest);

/** Stage that intercepts the requests of the replay process and all requests on placeholder inodes. */
export const withReplay = (ops: FilesystemOps, parts: ReplayStageParts): FilesystemOps => {
	const replay = new ReplayResponder(ops, parts);
	return {
		...ops,
		lookup: (caller, parent, name) =>
			replay.isReplayProcess(caller) ? replay.lookup(caller, parent, name) : ops.lookup(caller, parent, name),
		getattr: (caller, nodeid, fh) =>
			isPlaceholder(nodeid) || (replay.isReplayProcess(caller) && !isVirtualInode(nodeid))
				? replay.attributes(caller, nodeid)
				: ops.getattr(caller, nodeid, fh),
		setattr: (caller, nodeid, change) =>
			isPlaceholder(nodeid) || replay.isReplayProcess(caller)
				? replay.attributes(caller, nodeid)
				: ops.setattr(caller, nodeid, change),
		symlink: (caller, ...rest) =>
			replay.isReplayProcess(caller) ? replay.createPlaceholder(S_IFLNK) : ops.symlink(caller, ...rest),
		mkdir: (caller, ...rest) =>
			replay.isReplayProcess(caller) ? replay.createPlaceholder(S_IFDIR) : ops.mkdir(caller, ...rest),
		unlink: (caller, ...rest) => (replay.isReplayProcess(caller) ? 0 : ops.unlink(caller, ...rest)),
		rmdir: (caller, ...rest) => (replay.isReplayProcess(caller) ? 0 : ops.rmdir(caller, ...rest)),
		rename: (caller, ...rest) => (replay.isReplayProcess(caller) ? 0 : ops.rename(caller, ...rest)),
		open: (caller, nodeid, flags, killSuidgid) =>
			isPlaceholder(nodeid) ||
			(opensForWriting(flags) && replay.isReplayProcess(caller) && !isVirtualInode(nodeid))
				? {fh: REPLAY_HANDLE, openFlags: 0}
				: ops.open(caller, nodeid, flags, killSuidgid),
		read: (caller, nodeid, fh, offset, into) =>
			fh === REPLAY_HANDLE ? 0 : ops.read(caller, nodeid, fh, offset, into),
		write: rejectPlaceholders(ops.write),
		fsync: rejectPlaceholders(ops.fsync),
		fallocate: rejectPlaceholders(ops.fallocate),
		lseek: rejectPlaceholders(ops.lseek),
		setxattr: rejectPlaceholders(ops.setxattr),
		getxattr: rejectPlaceholders(ops.getxattr),
		listxattr: rejectPlaceholders(ops.listxattr),
		removexattr: rejectPlaceholders(ops.removexattr),
		getlk: rejectPlaceholders(ops.getlk),
		setlk: rejectPlaceholders(ops.setlk),
		flush: (caller, nodeid, fh, owner) => (fh === REPLAY_HANDLE ? 0 : ops.flush(caller, nodeid, fh, owner)),
		release(caller, nodeid, fh, flockOwner) {
			if (fh !== REPLAY_HANDLE) ops.release(caller, nodeid, fh, flockOwner);
		},
		forget(nodeid, count) {
			if (!isPlaceholder(nodeid)) ops.forget(nodeid, count);
		},
		undo({nodeid, fh}) {
			ops.undo({
				...(nodeid !== undefined && !isPlaceholder(nodeid) && {nodeid}),
				...(fh !== undefined && fh !== REPLAY_HANDLE && {fh}),
			});
		},
	};
};
