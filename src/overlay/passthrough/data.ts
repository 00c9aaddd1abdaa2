/** READ, WRITE, FALLOCATE, LSEEK, COPY_FILE_RANGE on open files of the backing. */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {futimens} from '../../posix/attributes.ts';
import {close, copyFileRange, fallocate, lseek, O, pread, pwrite, write} from '../../posix/files.ts';
import {STATX} from '../../posix/statx.ts';
import {type Context} from '../context.ts';
import {type MutationFate, NOT_DONE, repeatable, UNKNOWN} from '../guard.ts';
import {isFromAhead} from '../caches/kept-pages.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {reopen} from '../proc-fd.ts';
import {dropSetIds} from '../set-ids.ts';

/** linux/falloc.h */
const FALLOC_FL_ZERO_RANGE = 0x10;
/** FALLOC_FL_COLLAPSE_RANGE and FALLOC_FL_INSERT_RANGE: a repeated call moves the data twice. */
const MOVES_DATA = 0x08 | 0x20;

/** Most that one COPY_FILE_RANGE copies: slow servers must manage it within the deadline. The client asks for the rest. */
const COPIED_MAX_BYTES = 4n << 20n;

type DataOperations = Pick<FilesystemOps, 'read' | 'write' | 'fallocate' | 'lseek' | 'copyFileRange'>;

export const dataOperations = ({guard, bindings, root, statx, kept, lateOpens}: Context): DataOperations => ({
	read: (_caller, _nodeid, fh, offset, _flags, into) =>
		guard.read(generation => bindings.withHandle(fh, generation, ({fd}) => pread(fd, into, offset))),

	write(caller, nodeid, fh, offset, flags, data, killSuidgid) {
		// Until the file has been unchanged for 10 s, each open asks the backing, and the kernel drops its pages.
		kept.forget(nodeid);
		let isOfKilled = guard.isRepeated();
		const run = (generation: number): number =>
			bindings.withHandle(fh, generation, ({fd, flags: opened}) => {
				isOfKilled = false;
				const dropped = killSuidgid ? dropSetIds(fd, caller) : 0;
				if (dropped < 0) return dropped;
				const append = flags & O.APPEND;
				const beganMs = Date.now();
				const written =
					append === (opened & O.APPEND)
						? writeAsOpened(fd, append, data, offset)
						: writeOtherwise(fd, bindings.backingFlags(append), data, offset);
				// The backing is a FUSE filesystem that passes O_DIRECT on, and needs aligned buffers: append without O_DIRECT.
				const result =
					written === -ERRNO.EINVAL && append !== 0 ? writeOtherwise(fd, append, data, offset) : written;
				if (result >= 0 && kept.isAhead(nodeid)) stampAnew(fd, statx, beganMs);
				return result;
			});
		// With O_APPEND on the backing's descriptor, each write goes to the end, so writers on different nodes don't overwrite
		// each other. A repeated append could write a line twice. The offset is the size that the kernel knew: if the file still has it,
		// the append was not done.
		const inspectAppend = (generation: number): MutationFate<number> =>
			bindings.withHandle(fh, generation, ({fd}) => {
				const result = statDescriptor(fd, statx, isOfKilled);
				if (result < 0) return result;
				const size = statx.readBigUInt64LE(STATX.size);
				if (size === offset) return NOT_DONE;
				// All that a killed process has asked for is carried out or never will be. That can't be said after a lost answer.
				const isDone = isOfKilled ? wasAppended(fd, offset, size, data) : undefined;
				return isDone === undefined ? UNKNOWN : isDone ? data.length : NOT_DONE;
			});
		return guard.mutate(run, (flags & O.APPEND) === 0 ? repeatable : inspectAppend);
	},

	fallocate(caller, nodeid, fh, mode, offset, length) {
		kept.forget(nodeid);
		return guard.mutate(
			generation =>
				bindings.withHandle(fh, generation, ({fd}) => {
					// GlusterFS treats ZERO_RANGE as a plain reservation and reports success.
					if ((mode & FALLOC_FL_ZERO_RANGE) !== 0 && root.isFuse) return -ERRNO.EOPNOTSUPP;
					const dropped = dropForUser(fd, caller);
					return dropped < 0 ? dropped : fallocate(fd, mode, offset, length);
				}),
			(mode & MOVES_DATA) === 0 ? repeatable : undefined,
		);
	},

	lseek: (_caller, _nodeid, fh, offset, whence) =>
		guard.read(generation => bindings.withHandle(fh, generation, ({fd}) => lseek(fd, offset, whence))),

	copyFileRange(caller, from, to, length) {
		kept.forget(to.nodeid);
		// Opened from memory: the kernel copies what it shows, and only up to the length that it knows. The file may be longer by now.
		if (lateOpens.of(from.nodeid).includes(from.fh)) return -ERRNO.EOPNOTSUPP;
		const size = length < COPIED_MAX_BYTES ? length : COPIED_MAX_BYTES;
		return guard.mutate(
			generation =>
				bindings.withHandle(from.fh, generation, source =>
					bindings.withHandle(to.fh, generation, target => {
						const dropped = dropForUser(target.fd, caller);
						if (dropped < 0) return dropped;
						const beganMs = Date.now();
						const copied = copyFileRange(source.fd, from.offset, target.fd, to.offset, size);
						if (copied > 0 && kept.isAhead(to.nodeid)) stampAnew(target.fd, statx, beganMs);
						return copied;
					}),
				),
			repeatable,
		);
	},
});

/** An append moves the position of the open file, which outlives this process: by it the next one tells whose bytes stand there. */
const writeAsOpened = (fd: number, append: number, data: Buffer, offset: bigint): number =>
	append === 0 ? pwrite(fd, data, offset) : write(fd, data);

/**
 * Writes through a descriptor of its own, with other flags than the handle's. Only the WRITE says whether it appends: fcntl(F_SETFL) can
 * change O_APPEND on an open file, and the kernel writes back a memory map through any handle of the file. Other threads use the handle's
 * descriptor, so its flags must not change.
 */
const writeOtherwise = (fd: number, flags: number, data: Buffer, offset: bigint): number => {
	const own = reopen(fd, O.WRONLY | flags);
	if (own < 0) return own;
	const written = pwrite(own, data, offset);
	close(own);
	return written;
};

/**
 * Moves an mtime that a write has left as it was by a nanosecond, so that other nodes see that the file has changed.
 * @param beganMs when the write began, as Date.now(): this node's clock may have passed the mtime since
 */
const stampAnew = (fd: number, statx: Buffer, beganMs: number): void => {
	if (statDescriptor(fd, statx) < 0 || !isFromAhead(statx, beganMs - 1)) return;
	const sec = statx.readBigInt64LE(STATX.mtimeSec);
	const nsec = statx.readUInt32LE(STATX.mtimeNsec) + 1;
	futimens(fd, 'omit', nsec < 1e9 ? {sec, nsec} : {sec: sec + 1n, nsec: 0});
};

/** More than others append between two looks at the length. */
const APPENDED_MAX_BYTES = 1 << 20;
const SEEK_CUR = 1;

/**
 * Whether a killed process has appended the data to a file that had ended at `from`.
 * @returns undefined when that can't be told: another node may have appended the same, or only a part may be there
 */
const wasAppended = (fd: number, from: bigint, size: bigint, data: Buffer): boolean | undefined => {
	const length = Number(size - from);
	if (length < 0 || length > APPENDED_MAX_BYTES) return undefined;
	const own = reopen(fd, O.RDONLY);
	if (own < 0) return undefined;
	const tail = Buffer.alloc(length);
	let at = 0;
	for (let read = 1; at < length && read > 0; at += Math.max(read, 0))
		read = pread(own, tail.subarray(at), from + BigInt(at));
	close(own);
	if (at < length) return undefined;
	if (tail.equals(data) && lseek(fd, 0, SEEK_CUR) === size) return true;
	const isPart = length < data.length && tail.equals(data.subarray(0, length));
	return isPart || tail.includes(data) ? undefined : false;
};

/**
 * FALLOCATE and COPY_FILE_RANGE have no flag that asks to drop the set-id bits. hekafsd makes the change as root, which keeps them, so drop
 * them for all other users.
 */
const dropForUser = (fd: number, caller: Caller): number => (caller.uid === 0 ? 0 : dropSetIds(fd, caller));
