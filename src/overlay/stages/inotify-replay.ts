/**
 * Serves the replay process, which repeats remote changes on this mount so that the kernel raises inotify events
 * (ADR-0078). Its lookups get real results, because the kernel caches them for all users. Its changes never reach a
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
import {ERRNO} from '../../posix/errno.ts';
import {STATX, STATX_SIZE} from '../../posix/statx.ts';
import {decodeEcho, ECHO_KINDS, type EchoKind, echoNameHash, type EchoWord} from '../../inotify/protocol.ts';
import {type Freshness} from '../caches/freshness.ts';
import {HANDLES_MAX} from '../tables/handle-layout.ts';
import {S_IFDIR, S_IFLNK, S_IFMT, S_IFREG} from '../tables/identity.ts';
import {ROOT_NODE} from '../tables/inode-layout.ts';
import {type InodeTable} from '../tables/inode-table.ts';
import {opensForWriting} from '../mutating.ts';
import {isVirtualNode} from '../virtual/sentinels.ts';
import {type CachedAttributes} from '../caches/memory-opens.ts';

const PID = 0;
const KIND = 1;
const IS_DIRECTORY = 2;
const INO_LOW = 3;
const INO_HIGH = 4;
const FROM = 5;
/** Node ID found by the last `place` command. */
const SOURCE = 6;
const GHOSTS = 7;
const WORDS = 8;

const NOBODY = -1;

/**
 * Placeholder inodes stand in for missing files while an event is replayed. Their node IDs lie above the inode table's
 * range, and the lowest two bits encode the file type.
 */
const FIRST_GHOST = 1 << 30;
const GHOST_TYPES = [S_IFREG, S_IFDIR, S_IFLNK] as const;
const isGhost = (nodeid: number): boolean => nodeid >= FIRST_GHOST;

/**
 * Handle for placeholders and for files that the replay process opens for writing. It maps to slot 0, which the handle
 * table never uses.
 */
const ECHO_HANDLE = HANDLES_MAX;

/** Allocates the shared state of the replay stage. */
export const createEchoCells = (): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(WORDS * Int32Array.BYTES_PER_ELEMENT);
	new Int32Array(buffer)[PID] = NOBODY;
	return buffer;
};

/**
 * Registers the PID of the replay process.
 * @param buffer From `createReplayBuffer`.
 * @returns A function to call when the process has exited.
 */
export const admitEcho = (buffer: SharedArrayBuffer, pid: number): (() => void) => {
	const cells = new Int32Array(buffer);
	Atomics.store(cells, PID, pid);
	return () => void Atomics.compareExchange(cells, PID, pid, NOBODY);
};

/** Returns the PID of the registered replay process, if any. */
export const echoIn = (buffer: SharedArrayBuffer): number | undefined => {
	const pid = new Int32Array(buffer)[PID]!;
	return pid === NOBODY ? undefined : pid;
};

/**
 * Whether the thread is the replay process looking up the new name of a renamed file. It then holds the directory's
 * lock and must not wait.
 */
export const isEchoingRename = (buffer: SharedArrayBuffer, thread: number): boolean => {
	const cells = new Int32Array(buffer);
	return Atomics.load(cells, PID) === thread && ECHO_KINDS[cells[KIND]!] === 'place';
};

/** Dependencies of `withReplay`. */
export interface EchoParts {
	/** From `createReplayBuffer`. */
	readonly cells: SharedArrayBuffer;
	readonly inodes: InodeTable;
	/** Maps a node ID to the inode number in the backing. */
	readonly inoOf: (nodeid: number) => bigint;
	readonly freshness: Pick<Freshness, 'invalidateAfterLock'>;
	readonly told: Pick<CachedAttributes, 'get'>;
}

/** Whether a reply says that the file does not exist. */
const isAbsent = (answer: Entry | AttrReply | number): boolean =>
	typeof answer === 'number'
		? answer === -ERRNO.ENOENT || answer === -ERRNO.ESTALE
		: 'nodeid' in answer && answer.nodeid === 0;

class EchoAnswers {
	readonly #ops: FilesystemOps;
	readonly #parts: EchoParts;
	readonly #cells: Int32Array;
	readonly #statx = Buffer.alloc(STATX_SIZE);

	constructor(ops: FilesystemOps, parts: EchoParts) {
		this.#ops = ops;
		this.#parts = parts;
		this.#cells = new Int32Array(parts.cells);
	}

	isAsking({pid}: Caller): boolean {
		return Atomics.load(this.#cells, PID) === pid;
	}

	lookup(caller: Caller, parent: number, name: Buffer): Entry | number {
		const word = parent === ROOT_NODE ? decodeEcho(name) : undefined;
		if (word !== undefined) return this.#hear(word);
		if (isVirtualNode(parent)) return this.#ops.lookup(caller, parent, name);
		const kind = ECHO_KINDS[this.#cells[KIND]!];
		if (kind === 'appear') return -ERRNO.ENOENT;
		if (kind === 'vanish') return this.#removed(caller);
		if (kind !== 'move') return this.#seen(caller, parent, name, kind);
		if (echoNameHash(this.#parts.inoOf(parent), name) >>> 0 === this.#cells[FROM]! >>> 0)
			return this.#known(caller, this.#cells[SOURCE]!);
		// The file that the rename replaced. Returning it makes the kernel notify its watchers of the deletion.
		const replaced = this.#parts.inodes.lastNamed(parent, name, this.#cells[SOURCE]);
		return replaced === 0 || this.#isDirectory(replaced) ? -ERRNO.ENOENT : this.#known(caller, replaced);
	}

	/**
	 * Does a real lookup. A name that no longer exists keeps its last known type, so that events from before its removal
	 * can be replayed.
	 */
	#seen(caller: Caller, parent: number, name: Buffer, kind: EchoKind | undefined): Entry | number {
		const found = this.#ops.lookup(caller, parent, name);
		if (kind === 'place') {
			this.#cells[SOURCE] = typeof found === 'number' ? 0 : found.nodeid;
			return typeof found === 'number' ? found : {...found, entryTimeoutMs: 0};
		}
		if (!isAbsent(found)) return found;
		const directory = this.#parts.inodes.lastNamed(parent, name);
		return this.#isDirectory(directory) ? this.#known(caller, directory) : this.ghost(S_IFREG);
	}

	attributes(caller: Caller, nodeid: number): AttrReply | number {
		if (isGhost(nodeid)) return this.#made(GHOST_TYPES[nodeid & 3]!, BigInt(nodeid));
		const found = this.#ops.getattr(caller, nodeid, undefined);
		return isAbsent(found) ? this.#last(nodeid) : found;
	}

	/** Creates an entry for a new placeholder. It is not cached, so other clients look up the name again. */
	ghost(type: (typeof GHOST_TYPES)[number]): Entry {
		const count = Atomics.add(this.#cells, GHOSTS, 1);
		const nodeid = FIRST_GHOST + ((count << 2) & (FIRST_GHOST - 1)) + GHOST_TYPES.indexOf(type);
		return {...this.#made(type, BigInt(nodeid)), nodeid, generation: 0, entryTimeoutMs: 0};
	}

	/**
	 * Stores a command that the replay process has encoded in a looked-up name.
	 * @returns -EALREADY as the acknowledgement; the kernel caches no dentry for an error.
	 */
	#hear({kind, isDirectory, ino, from}: EchoWord): number {
		const cells = this.#cells;
		const number = BigInt(`0x${ino}`);
		cells[KIND] = ECHO_KINDS.indexOf(kind);
		cells[IS_DIRECTORY] = Number(isDirectory);
		cells[INO_LOW] = Number(BigInt.asIntN(32, number));
		cells[INO_HIGH] = Number(BigInt.asIntN(32, number >> 32n));
		cells[FROM] = from | 0;
		// An event must never precede the content. Like a new lock holder, a notified watcher must read current data.
		if (kind === 'fresh') this.#parts.freshness.invalidateAfterLock();
		return -ERRNO.EALREADY;
	}

	#removed(caller: Caller): Entry | number {
		const cells = this.#cells;
		const ino = (BigInt(cells[INO_HIGH]! >>> 0) << 32n) | BigInt(cells[INO_LOW]! >>> 0);
		return this.#known(caller, ino === 0n ? 0 : this.#parts.inodes.findNumber(ino));
	}

	/** Returns the real inode if the kernel has it, so that its watchers are notified, and otherwise a placeholder. */
	#known(caller: Caller, nodeid: number): Entry | number {
		const {inodes} = this.#parts;
		if (nodeid === 0 || !inodes.referenceAgain(nodeid))
			return this.ghost(this.#cells[IS_DIRECTORY] === 0 ? S_IFREG : S_IFDIR);
		const attributes = this.attributes(caller, nodeid);
		if (typeof attributes === 'number') {
			this.#ops.forget(nodeid, 1);
			return attributes;
		}
		const {statx} = attributes;
		return {statx, attrTimeoutMs: 0, nodeid, generation: inodes.reuseOf(nodeid), entryTimeoutMs: 0};
	}

	#isDirectory(nodeid: number): boolean {
		return nodeid !== 0 && this.#parts.inodes.typeOf(nodeid) === S_IFDIR;
	}

	/**
	 * Returns the last known attributes of a removed file. A process that has it open keeps reading from the page cache
	 * (ADR-0045), which the kernel would drop if the size or timestamps changed.
	 */
	#last(nodeid: number): Attributes & {readonly attrTimeoutMs: number} {
		const {inodes, told, inoOf} = this.#parts;
		const statx = this.#statx;
		if (told.get(nodeid, inodes.reuseOf(nodeid), statx) === undefined)
			return this.#made(inodes.typeOf(nodeid), inoOf(nodeid));
		// The kernel decrements this for the removed name, and reports the file's deletion when it reaches 0.
		statx.writeUInt32LE(1, STATX.nlink);
		return {statx, attrTimeoutMs: 0};
	}

	#made(type: number, ino: bigint): Attributes & {readonly attrTimeoutMs: number} {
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
const butGhosts =
	<A extends readonly unknown[], T>(operation: (caller: Caller, nodeid: number, ...rest: A) => T) =>
	(caller: Caller, nodeid: number, ...rest: A): T | number =>
		isGhost(nodeid) ? -ERRNO.ESTALE : operation(caller, nodeid, ...rest);

/** Stage that intercepts the requests of the replay process and all requests on placeholder inodes. */
export const withEcho = (ops: FilesystemOps, parts: EchoParts): FilesystemOps => {
	const echo = new EchoAnswers(ops, parts);
	return {
		...ops,
		lookup: (caller, parent, name) =>
			echo.isAsking(caller) ? echo.lookup(caller, parent, name) : ops.lookup(caller, parent, name),
		getattr: (caller, nodeid, fh) =>
			isGhost(nodeid) || (echo.isAsking(caller) && !isVirtualNode(nodeid))
				? echo.attributes(caller, nodeid)
				: ops.getattr(caller, nodeid, fh),
		setattr: (caller, nodeid, change) =>
			isGhost(nodeid) || echo.isAsking(caller)
				? echo.attributes(caller, nodeid)
				: ops.setattr(caller, nodeid, change),
		symlink: (caller, ...rest) =>
			echo.isAsking(caller) ? echo.ghost(S_IFLNK) : ops.symlink(caller, ...rest),
		mkdir: (caller, ...rest) => (echo.isAsking(caller) ? echo.ghost(S_IFDIR) : ops.mkdir(caller, ...rest)),
		unlink: (caller, ...rest) => (echo.isAsking(caller) ? 0 : ops.unlink(caller, ...rest)),
		rmdir: (caller, ...rest) => (echo.isAsking(caller) ? 0 : ops.rmdir(caller, ...rest)),
		rename: (caller, ...rest) => (echo.isAsking(caller) ? 0 : ops.rename(caller, ...rest)),
		open: (caller, nodeid, flags, killSuidgid) =>
			isGhost(nodeid) || (opensForWriting(flags) && echo.isAsking(caller) && !isVirtualNode(nodeid))
				? {fh: ECHO_HANDLE, openFlags: 0}
				: ops.open(caller, nodeid, flags, killSuidgid),
		read: (caller, nodeid, fh, offset, flags, into) =>
			fh === ECHO_HANDLE ? 0 : ops.read(caller, nodeid, fh, offset, flags, into),
		write: butGhosts(ops.write),
		fsync: butGhosts(ops.fsync),
		fallocate: butGhosts(ops.fallocate),
		lseek: butGhosts(ops.lseek),
		setxattr: butGhosts(ops.setxattr),
		getxattr: butGhosts(ops.getxattr),
		listxattr: butGhosts(ops.listxattr),
		removexattr: butGhosts(ops.removexattr),
		getlk: butGhosts(ops.getlk),
		setlk: butGhosts(ops.setlk),
		flush: (caller, nodeid, fh, owner) => (fh === ECHO_HANDLE ? 0 : ops.flush(caller, nodeid, fh, owner)),
		release(caller, nodeid, fh, flockOwner) {
			if (fh !== ECHO_HANDLE) ops.release(caller, nodeid, fh, flockOwner);
		},
		forget(nodeid, count) {
			if (!isGhost(nodeid)) ops.forget(nodeid, count);
		},
		undo({nodeid, fh, ...rest}) {
			ops.undo({
				...rest,
				...(nodeid !== undefined && !isGhost(nodeid) && {nodeid}),
				...(fh !== undefined && fh !== ECHO_HANDLE && {fh}),
			});
		},
	};
};
