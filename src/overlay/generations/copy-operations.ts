/** Serves lookups, reads and listings from the copy. Changes never get here: the guard refuses them. */
import {DamagedFile} from '../../copy/checked-file.ts';
import {type CopyIndex, type RecordOffset} from '../../copy/copy-index.ts';
import {type Entry, type FilesystemOps, type LockRequest} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {O} from '../../posix/files.ts';
import {F, flock, LOCK, ofdSetLock} from '../../posix/locks.ts';
import {STATX} from '../../posix/statx.ts';
import {ctimeMs} from '../caches/kept-pages.ts';
import {type Context} from '../context.ts';
import {type CopyView} from './copy-view.ts';
import {COPY_SERVES, copyGeneration, copyOf, type CurrentRoot} from './current-root.ts';
import {GivenNames, keyOf} from '../passthrough/given-names.ts';
import {isLost} from '../guard.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {S_IFLNK, S_IFMT, S_IFREG} from '../tables/identity.ts';
import {NAME_MAX, ROOT_NODE} from '../tables/inode-layout.ts';
import {applyLock, decodeLocks, encodeLocks, type LockRange} from '../locks/lock-ranges.ts';
import {opensForWriting} from '../mutating.ts';

const {EAGAIN, EBADF, EBADFD, EINVAL, EIO, ENFILE, ENODATA, ENOENT, ENOLCK, ENXIO, ERANGE, ESTALE} = ERRNO;
const SEEK_DATA = 3;
const SEEK_HOLE = 4;
const BLOCK_BYTES = 4096;
const DOTS = ['.', '..'].map(name => Buffer.from(name));

/** Operations that the copy answers. */
export type CopyOperations = Pick<
	FilesystemOps,
	| 'lookup'
	| 'getattr'
	| 'readlink'
	| 'statfs'
	| 'open'
	| 'read'
	| 'lseek'
	| 'fsync'
	| 'fsyncdir'
	| 'opendir'
	| 'readdir'
	| 'getxattr'
	| 'listxattr'
	| 'getlk'
	| 'setlk'
>;

export const copyOperations = (
	ctx: Context,
	view: CopyView,
	inoOf: (nodeid: number) => bigint,
): CopyOperations => {
	const {handles, held, bindings, root} = ctx;
	const names = new GivenNames(handles);

	const find = (index: CopyIndex, nodeid: number): RecordOffset | undefined =>
		nodeid === ROOT_NODE ? index.root() : index.find(inoOf(nodeid));

	/**
	 * Whether the copy has the file in `ctx.statx` as it was before it got the name under which the kernel knows it. It may have been a
	 * temporary file then, still being written. A record that has changed since the kernel got the name shows a later rename.
	 */
	const isBeforeItsName = (index: CopyIndex, nodeid: number, place: RecordOffset): boolean => {
		const dentry = ctx.inodes.placeOf(nodeid);
		if (dentry === undefined || ctimeMs(ctx.statx) > ctx.toldAtMs(nodeid)) return false;
		const directory = find(index, dentry.parent);
		return directory === undefined || index.lookup(directory, dentry.name) !== place;
	};

	/**
	 * Runs `use` with the copy's record of the node.
	 * @returns -ESTALE when the copy lacks the file, upon which the kernel looks a path up again; -EIO when there is no copy, or the disk has
	 * damaged it
	 */
	const withNode = <T>(nodeid: number, use: (index: CopyIndex, place: RecordOffset) => T): T | number => {
		const index = view.open(copyOf(root.generation));
		if (index === undefined) return -EIO;
		try {
			const place = find(index, nodeid);
			if (place === undefined) return -ESTALE;
			index.attributes(place, ctx.statx);
			if (typeNow() === S_IFREG && isBeforeItsName(index, nodeid, place)) return -ESTALE;
			return use(index, place);
		} catch (error) {
			if (error instanceof DamagedFile) return -EIO;
			throw error;
		}
	};
	const typeNow = (): number => ctx.statx.readUInt16LE(STATX.mode) & S_IFMT;

	const openHandle = (nodeid: number, kind: 'file' | 'directory', flags: number): number =>
		handles.open({kind, nodeid, fd: -1, generation: copyGeneration(copyOf(root.generation)), flags});

	const entryOf = (index: CopyIndex, place: RecordOffset, parent: number, name: Buffer): Entry | number => {
		index.attributes(place, ctx.statx);
		return ctx.entry(parent, name);
	};

	/** @returns 0 for a handle that was opened for reading, else -EIO: the copy can't sync earlier writes */
	const sync = (fh: number): number => {
		const handle = handles.pin(fh);
		if (handle === undefined) return -EBADF;
		return bindings.release(handle, () => ((handle.flags & O.ACCMODE) === O.RDONLY ? 0 : -EIO));
	};

	/** Releases locks on the mount on which they were taken. @returns -EBADFD if they were lost */
	const unlock = (handle: Handle, lock: LockRequest): number => {
		const {fh, fd} = handle;
		const isLost = held.isLost(fh);
		const used = bindings.usedWith(handle);
		let left: readonly LockRange[] = [];
		if (lock.flock) {
			held.setFlock(fh, 0);
			if (fd >= 0) flock(fd, LOCK.UN);
		} else {
			const {via, ranges} = decodeLocks(handles.bytesOf(fh));
			left = applyLock(ranges, lock);
			ofdSetLock(fd, F.UNLCK, lock.start, lock.end);
			if (left.length === 0) handles.close(fh);
			else handles.setBytes(fh, encodeLocks({via, ranges: left}));
		}
		if (left.length === 0) for (const each of used) held.letGo(each);
		return isLost ? -EBADFD : 0;
	};

	return {
		lookup: (_caller, parent, name) =>
			withNode(parent, (index, directory) => {
				const found = index.lookup(directory, name);
				return found === undefined ? -ENOENT : entryOf(index, found, parent, name);
			}),

		getattr: (_caller, nodeid) => withNode(nodeid, () => ctx.attrReply(nodeid)),

		readlink: (_caller, nodeid, into) =>
			withNode(nodeid, (index, place) => (typeNow() === S_IFLNK ? index.target(place).copy(into) : -EINVAL)),

		statfs: () =>
			withNode(ROOT_NODE, index => ({
				blocks: BigInt(Math.ceil(index.contentBytes / BLOCK_BYTES)),
				bfree: 0n,
				bavail: 0n,
				files: BigInt(index.files),
				ffree: 0n,
				bsize: BLOCK_BYTES,
				namelen: NAME_MAX,
				frsize: BLOCK_BYTES,
			})),

		open: (_caller, nodeid, flags) =>
			withNode(nodeid, () => {
				const fh = openHandle(nodeid, 'file', flags);
				return fh === 0 ? -ENFILE : {fh, openFlags: 0};
			}),

		read: (_caller, nodeid, _fh, offset, _flags, into) =>
			withNode(nodeid, (index, place) => {
				ctx.kept.forget(nodeid);
				return typeNow() === S_IFREG ? view.read(index.content(place), offset, into) : -EINVAL;
			}),

		lseek: (_caller, nodeid, _fh, offset, whence) =>
			withNode(nodeid, (index, place): bigint | number => {
				const {length} = index.content(place);
				if (offset >= BigInt(length)) return -ENXIO;
				if (whence === SEEK_DATA) return offset;
				return whence === SEEK_HOLE ? BigInt(length) : -EINVAL;
			}),

		fsync: (_caller, _nodeid, fh) => sync(fh),
		fsyncdir: () => 0,

		opendir: (_caller, nodeid, flags) =>
			withNode(nodeid, () => {
				const fh = openHandle(nodeid, 'directory', flags);
				return fh === 0 ? -ENFILE : {fh, openFlags: 0};
			}),

		readdir(_caller, nodeid, fh, offset, sink, plus) {
			const handle = handles.pin(fh);
			if (handle === undefined) return -EBADF;
			return bindings.release(handle, () =>
				withNode(nodeid, (index, directory) => {
					ctx.kept.forget(nodeid);
					const from = names.resume(fh, root.generation, offset);
					if (from === undefined) return -ESTALE;
					const count = DOTS.length + index.nameCount(directory);
					for (let at = Number(BigInt.asUintN(53, from)); at < count; at++) {
						const dot = DOTS[at];
						const {name, place} =
							dot === undefined ? index.nameAt(directory, at - DOTS.length) : {name: dot, place: directory};
						const key = keyOf(name);
						if (names.has(key)) continue;
						const entry = plus && dot === undefined ? entryOf(index, place, nodeid, name) : undefined;
						if (entry === undefined) index.attributes(place, ctx.statx);
						const given = typeof entry === 'number' ? undefined : entry;
						const ino = ctx.statx.readBigUInt64LE(STATX.ino);
						if (!sink.add(name, ino, typeNow() >> 12, BigInt(at + 1), given)) {
							if (given !== undefined) ctx.inodes.forget(given.nodeid, 1);
							break;
						}
						names.add(at + 1, key);
					}
					names.keep(fh);
					return 0;
				}),
			);
		},

		getxattr: (_caller, nodeid, name, into) =>
			withNode(nodeid, (index, place) => {
				const found = index.xattrs(place).find(xattr => xattr.name.equals(name));
				if (found === undefined) return -ENODATA;
				if (into.length > 0 && found.value.length > into.length) return -ERANGE;
				found.value.copy(into);
				return found.value.length;
			}),

		listxattr: (_caller, nodeid, into) =>
			withNode(nodeid, (index, place) => {
				const list = Buffer.concat(index.xattrs(place).flatMap(({name}) => [name, Buffer.alloc(1)]));
				if (into.length > 0 && list.length > into.length) return -ERANGE;
				list.copy(into);
				return list.length;
			}),

		getlk: () => -ENOLCK,

		// No new locks: other nodes would not know them.
		setlk(_caller, nodeid, lock) {
			// As writers do, whoever wants a lock waits until it is clear whether the mount comes back.
			if (lock.type !== F.UNLCK) return ctx.guard.awaitSwitch() ? -ENOLCK : -EAGAIN;
			const handle = lock.flock ? handles.pin(lock.fh) : handles.pinLockOf(nodeid, lock.owner);
			if (handle === undefined) return 0;
			return bindings.release(handle, () =>
				held.exclusively(handle.fh, () =>
					lock.undoes === true && held.lockedBy(handle.fh) !== lock.request ? 0 : unlock(handle, lock),
				),
			);
		},
	};
};

// Sends readings to the copy while it is current, and there again when it becomes current during one.

/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */

/** How often a request follows a switch; each takes seconds. */
const TRIES = 4;

/** The mount's operations, with the copy's in their place while it serves. */
export const withCopy = (mount: FilesystemOps, copy: CopyOperations, root: CurrentRoot): FilesystemOps => {
	const choose = <A extends readonly unknown[], T>(
		fromMount: (...args: A) => T,
		fromCopy: (...args: A) => T,
	): ((...args: A) => T | number) => {
		return (...args) => {
			for (let tries = 0; tries < TRIES; tries++) {
				const serving = root.generation;
				if (copyOf(serving) !== 0) {
					const result = fromCopy(...args);
					// The mount has come back meanwhile, and the copy could not go on.
					if (typeof result === 'number' && result < 0 && root.generation !== serving) continue;
					return result;
				}
				const result = fromMount(...args);
				if (result !== COPY_SERVES) return result;
			}
			return -ERRNO.EIO;
		};
	};
	return {
		...mount,
		lookup: choose(mount.lookup, copy.lookup),
		// The root's attributes are in memory whatever serves. (P5)
		getattr: choose(mount.getattr, (caller, nodeid, fh) =>
			nodeid === ROOT_NODE ? mount.getattr(caller, nodeid, fh) : copy.getattr(caller, nodeid, fh),
		),
		readlink: choose(mount.readlink, copy.readlink),
		statfs: choose(mount.statfs, copy.statfs),
		open: choose(mount.open, (caller, nodeid, flags, kill) =>
			opensForWriting(flags)
				? mount.open(caller, nodeid, flags, kill)
				: copy.open(caller, nodeid, flags, kill),
		),
		read: choose(mount.read, copy.read),
		lseek: choose(mount.lseek, copy.lseek),
		// Ends locks, whether the mount or the copy serves. Earlier writes have reached the servers or have failed already.
		flush(...args) {
			const result = mount.flush(...args);
			return result === COPY_SERVES ? 0 : result;
		},
		fsync: choose(mount.fsync, copy.fsync),
		fsyncdir: choose(mount.fsyncdir, copy.fsyncdir),
		opendir: choose(mount.opendir, copy.opendir),
		readdir: choose(mount.readdir, copy.readdir),
		getxattr: choose(mount.getxattr, copy.getxattr),
		listxattr: choose(mount.listxattr, copy.listxattr),
		getlk: choose(mount.getlk, copy.getlk),
		setlk: choose((caller, nodeid, lock) => {
			const result = mount.setlk(caller, nodeid, lock);
			// A lock that is released while the servers are away must not be taken again when they return.
			return lock.type === F.UNLCK && isLost(result) ? copy.setlk(caller, nodeid, lock) : result;
		}, copy.setlk),
	};
};
