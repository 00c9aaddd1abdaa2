/**
 * Answers the process that repeats other nodes' changes through the mount, so that the kernel tells this node's watchers of them
 * (ADR-0078). Its lookups get true answers, since the kernel caches them for all users. Its changes reach no file.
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
/** The node that `place` has found. */
const SOURCE = 6;
const GHOSTS = 7;
const WORDS = 8;

const NOBODY = -1;

/**
 * Ghosts stand for what is not there (any more), while the kernel is told about it. Their node numbers lie above all that the inode table
 * gives; the lowest two bits are the type.
 */
const FIRST_GHOST = 1 << 30;
const GHOST_TYPES = [S_IFREG, S_IFDIR, S_IFLNK] as const;
const isGhost = (nodeid: number): boolean => nodeid >= FIRST_GHOST;

/** The handle of ghosts, and of whatever that process opens for writing: of slot 0, which the handle table never gives. */
const ECHO_HANDLE = HANDLES_MAX;

export const createEchoCells = (): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(WORDS * Int32Array.BYTES_PER_ELEMENT);
	new Int32Array(buffer)[PID] = NOBODY;
	return buffer;
};

/**
 * From now on this process repeats changes.
 * @param buffer of `createEchoCells`
 * @returns to be called when the process has ended
 */
export const admitEcho = (buffer: SharedArrayBuffer, pid: number): (() => void) => {
	const cells = new Int32Array(buffer);
	Atomics.store(cells, PID, pid);
	return () => void Atomics.compareExchange(cells, PID, pid, NOBODY);
};

/** Which process repeats changes. @param buffer of `createEchoCells` */
export const echoIn = (buffer: SharedArrayBuffer): number | undefined => {
	const pid = new Int32Array(buffer)[PID]!;
	return pid === NOBODY ? undefined : pid;
};

/** Whether that thread is the echo's, and looks up the new name of a renamed file. It holds the directory's lock then, and must not wait. */
export const isEchoingRename = (buffer: SharedArrayBuffer, thread: number): boolean => {
	const cells = new Int32Array(buffer);
	return Atomics.load(cells, PID) === thread && ECHO_KINDS[cells[KIND]!] === 'place';
};

export interface EchoParts {
	/** Of `createEchoCells`. */
	readonly cells: SharedArrayBuffer;
	readonly inodes: InodeTable;
	/** Inode number of the backing. */
	readonly inoOf: (nodeid: number) => bigint;
	readonly freshness: Pick<Freshness, 'invalidateAfterLock'>;
	readonly told: Pick<CachedAttributes, 'get'>;
}

/** Nothing is there, or nothing any more. */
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
		// The file that the renamed one has replaced. Its watchers are told of its end.
		const replaced = this.#parts.inodes.lastNamed(parent, name, this.#cells[SOURCE]);
		return replaced === 0 || this.#isDirectory(replaced) ? -ERRNO.ENOENT : this.#known(caller, replaced);
	}

	/** As it is; what is gone is the same that it was, as far as this node knows, so that changes that came before its end can be told. */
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

	/** An entry that nobody else relies on: whoever looks for the name asks anew. */
	ghost(type: (typeof GHOST_TYPES)[number]): Entry {
		const count = Atomics.add(this.#cells, GHOSTS, 1);
		const nodeid = FIRST_GHOST + ((count << 2) & (FIRST_GHOST - 1)) + GHOST_TYPES.indexOf(type);
		return {...this.#made(type, BigInt(nodeid)), nodeid, generation: 0, entryTimeoutMs: 0};
	}

	/** @returns an error, so that nothing is kept of the name: with this one its sender knows that he was heard */
	#hear({kind, isDirectory, ino, from}: EchoWord): number {
		const cells = this.#cells;
		const number = BigInt(`0x${ino}`);
		cells[KIND] = ECHO_KINDS.indexOf(kind);
		cells[IS_DIRECTORY] = Number(isDirectory);
		cells[INO_LOW] = Number(BigInt.asIntN(32, number));
		cells[INO_HIGH] = Number(BigInt.asIntN(32, number >> 32n));
		cells[FROM] = from | 0;
		// Never an event before the content: who is told reads what is there now, as who gets a lock does.
		if (kind === 'fresh') this.#parts.freshness.invalidateAfterLock();
		return -ERRNO.EALREADY;
	}

	#removed(caller: Caller): Entry | number {
		const cells = this.#cells;
		const ino = (BigInt(cells[INO_HIGH]! >>> 0) << 32n) | BigInt(cells[INO_LOW]! >>> 0);
		return this.#known(caller, ino === 0n ? 0 : this.#parts.inodes.findNumber(ino));
	}

	/** The file itself, for those who watch it, if the kernel knows it; else a ghost. */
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
	 * The attributes of a removed file. A process that has it open reads on from the kernel's pages (ADR-0045), which the kernel drops when
	 * size or time stamps change.
	 */
	#last(nodeid: number): Attributes & {readonly attrTimeoutMs: number} {
		const {inodes, told, inoOf} = this.#parts;
		const statx = this.#statx;
		if (told.get(nodeid, inodes.reuseOf(nodeid), statx) === undefined)
			return this.#made(inodes.typeOf(nodeid), inoOf(nodeid));
		// The kernel counts the name that goes now, and tells of the file's end at 0.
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

/** fanotify opens the file of an event for whoever watches, who may do anything to it. A ghost is an empty file. */
const butGhosts =
	<A extends readonly unknown[], T>(operation: (caller: Caller, nodeid: number, ...rest: A) => T) =>
	(caller: Caller, nodeid: number, ...rest: A): T | number =>
		isGhost(nodeid) ? -ERRNO.ESTALE : operation(caller, nodeid, ...rest);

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
