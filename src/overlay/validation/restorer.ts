/** Creates a file again whose replacement has failed, and protects it from the cleanup of the replacing process. */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {readProcessId} from '../../system/posix/process-tree.ts';
import {STATX, S_IFREG} from '../../system/posix/statx.ts';
import {type Guard} from '../guard.ts';
import {SET_ID_BITS} from '../set-ids.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {type InodeTable} from '../tables/inode-table.ts';
import {type RestoredFiles} from '../tables/restored-files.ts';
import {type FileAttributes} from './read-content.ts';

/** A SETATTR without any field. */
export const EMPTY_SETATTR = {
	fh: undefined,
	mode: undefined,
	uid: undefined,
	gid: undefined,
	size: undefined,
	atime: undefined,
	mtime: undefined,
	killSuidgid: false,
} as const;

/** The audit log attributes a restoration to hekafsd. */
export const DAEMON: Caller = {unique: 0n, uid: 0, gid: 0, pid: process.pid, suppGroup: undefined};

/** The attributes of a file that a process has removed. */
export interface RemovedAttributes extends FileAttributes {
	readonly removerId: number;
}

/** FUSE identifies threads, and a runtime with a thread pool can make each call on another thread. */
export const identifyCaller = ({pid}: Pick<Caller, 'pid'>): number => readProcessId(pid) ?? pid;

/** Adds the remover to a file's attributes. Only root can bring back set-ID bits. */
export const markRemoved = <T extends FileAttributes>(caller: Caller, file: T): T & RemovedAttributes => ({
	...file,
	mode: caller.uid === 0 ? file.mode : file.mode & ~SET_ID_BITS,
	removerId: identifyCaller(caller),
});

/** Dependencies of `Restorer`. */
export interface RestorerParts {
	readonly ops: FilesystemOps;
	readonly inodes: InodeTable;
	readonly restored: RestoredFiles;
	readonly guard: Pick<Guard, 'isCompleting'>;
}

/**
 * Restores files. Each gets a new inode: a descriptor of the failed replacement must not give access to the content or
 * the ownership of another user's file.
 */
export class Restorer {
	readonly #parts: RestorerParts;

	constructor(parts: RestorerParts) {
		this.#parts = parts;
	}

	/** Whether any file is protected from its remover. */
	get any(): boolean {
		return this.#parts.restored.any;
	}

	/** Whether a file has just taken the place of the caller's failed replacement. */
	isProtected(caller: Caller, nodeid: number): boolean {
		const {restored, inodes} = this.#parts;
		return restored.any && restored.has(identifyCaller(caller), inodes.getIno(nodeid));
	}

	/** Like `isProtected`, and ends the protection. */
	unprotect(caller: Caller, nodeid: number): boolean {
		const {restored, inodes} = this.#parts;
		return restored.any && restored.delete(identifyCaller(caller), inodes.getIno(nodeid));
	}

	/** Runs changes that must not stop halfway, even if the client has already received a reply. */
	complete(run: () => 0 | Errno): 0 | Errno {
		const {guard} = this.#parts;
		guard.isCompleting = true;
		try {
			return run();
		} finally {
			guard.isCompleting = false;
		}
	}

	/** Creates a symbolic link unless the name exists. */
	createLink({parent, name}: Dentry, {uid, gid, removerId}: RemovedAttributes, target: Buffer): 0 | Errno {
		const {ops, restored, inodes} = this.#parts;
		return this.complete(() => {
			const entry = ops.symlink(DAEMON, parent, name, cstring(target));
			if (isErrno(entry)) return entry;
			const result = ops.setattr(DAEMON, entry.nodeid, {...EMPTY_SETATTR, uid, gid});
			restored.add(removerId, inodes.getIno(entry.nodeid));
			ops.forget(entry.nodeid, 1);
			return isErrno(result) ? result : 0;
		});
	}

	/**
	 * Creates a regular file unless the name exists.
	 * @param fill Writes the content to the empty file.
	 */
	createFile(
		{parent, name}: Dentry,
		file: RemovedAttributes,
		fill: (nodeid: number, fh: number) => 0 | Errno,
	): 0 | Errno {
		const {ops, restored, inodes} = this.#parts;
		return this.complete(() => {
			const created = ops.create(DAEMON, parent, name, O.WRONLY | O.EXCL, S_IFREG);
			if (isErrno(created)) return created;
			const [{nodeid}, {fh}] = [created.entry, created.open];
			// The owner and mode come first, because hooks wait only while the file is empty.
			const result =
				this.#setOwner(nodeid, fh, file) ||
				fill(nodeid, fh) ||
				this.#setOtherAttributes(nodeid, fh, file) ||
				ops.flush(DAEMON, nodeid, fh, 0n);
			restored.add(file.removerId, inodes.getIno(nodeid));
			ops.release(DAEMON, nodeid, fh, undefined);
			ops.forget(nodeid, 1);
			return result;
		});
	}

	/**
	 * Writes a file's former content back into the same inode. It uses a handle of its own, because the client may close
	 * its handle once the request's deadline has passed.
	 * @param fill Writes the content to the emptied file.
	 */
	rewriteFile(
		caller: Caller,
		nodeid: number,
		mtime: FileAttributes['mtime'],
		fill: (nodeid: number, fh: number) => 0 | Errno,
	): 0 | Errno {
		const {ops, restored, inodes} = this.#parts;
		if (!inodes.addReference(nodeid)) return Errno.ESTALE;
		restored.add(identifyCaller(caller), inodes.getIno(nodeid));
		const result = this.complete(() => {
			const opened = ops.open(DAEMON, nodeid, O.WRONLY | O.TRUNC, false);
			if (isErrno(opened)) return opened;
			const {fh} = opened;
			const written =
				fill(nodeid, fh) ||
				this.#setOtherAttributes(nodeid, fh, {mtime, xattrs: []}) ||
				ops.flush(DAEMON, nodeid, fh, 0n);
			ops.release(DAEMON, nodeid, fh, undefined);
			return written;
		});
		ops.forget(nodeid, 1);
		return result;
	}

	/** Writes all of `data` at an offset. */
	write(nodeid: number, fh: number, offset: number, data: Buffer): 0 | Errno {
		for (let at = 0; at < data.length;) {
			const rest = data.subarray(at);
			const written = this.#parts.ops.write(DAEMON, nodeid, fh, BigInt(offset + at), 0, rest, false);
			if (isErrno(written)) return written;
			at += written;
		}
		return 0;
	}

	/** @returns -EEXIST if another client has already written to the file. */
	#setOwner(nodeid: number, fh: number, {uid, gid, mode}: FileAttributes): 0 | Errno {
		const owned = this.#parts.ops.setattr(DAEMON, nodeid, {...EMPTY_SETATTR, fh, uid, gid, mode});
		if (isErrno(owned)) return owned;
		return owned.statx.readBigUInt64LE(STATX.size) > 0n ? Errno.EEXIST : 0;
	}

	#setOtherAttributes(
		nodeid: number,
		fh: number,
		{mtime, xattrs}: Pick<FileAttributes, 'mtime' | 'xattrs'>,
	): 0 | Errno {
		const {ops} = this.#parts;
		const results: unknown[] = xattrs.map(({name, value}) =>
			ops.setxattr(DAEMON, nodeid, cstring(name), value, 0),
		);
		results.push(ops.setattr(DAEMON, nodeid, {...EMPTY_SETATTR, fh, mtime}));
		return results.find(isErrno) ?? 0;
	}
}
