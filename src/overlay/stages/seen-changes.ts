/**
 * Queues for the mirror whatever a client has read from the servers and the mirror lacks. If quorum is lost before the
 * mirror has applied it, the mirror refuses that file instead of showing an older state (invariant P4).
 */
import {crc32} from 'node:zlib';
import {type FilesystemOps} from '../../fuse/filesystem.ts';
import {type MirrorReader} from '../../store/mirror/reader.ts';
import {getIno, getSize, isSameVersion, normalizeStatx} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {getFileType, S_IFDIR} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeLocation, resolvePath} from '../tables/inode-table.ts';

const NOTED_MAX = 256;

/** Stage that compares the results of the mount with the mirror. */
export const withSeenChanges = (
	ops: FilesystemOps,
	mirror: MirrorReader,
	{inodes, inoOf, dirtyQueue}: Pick<ThreadContext, 'inodes' | 'inoOf' | 'dirtyQueue'>,
): FilesystemOps => {
	/** Keeps a polling client from filling the queue with the same change. */
	const noted = new Set<string>();
	const isFirstNote = (path: Buffer, state: string): boolean => {
		const key = `${dirtyQueue.revision} ${state} ${toBytePath(path)}`;
		if (noted.has(key)) return false;
		if (noted.size === NOTED_MAX) noted.clear();
		noted.add(key);
		return true;
	};

	/** Returns undefined if there is no mirror, or if the file has no name. */
	const findMirrored = (location: InodeLocation) => {
		const path = resolvePath(inodes, location);
		return path === null || isErrno(mirror.lookUp(''))
			? undefined
			: {path, record: mirror.lookUp(toBytePath(path))};
	};

	/** @param statx Undefined if the name does not exist. */
	const compareAttributes = (location: InodeLocation, statx: Buffer | undefined): void => {
		const found = findMirrored(location);
		if (found === undefined) return;
		const {path, record} = found;
		if (statx === undefined) {
			if (!isErrno(record) && isFirstNote(path, 'absent')) dirtyQueue.noteName(path, {seen: 'absent'});
			return;
		}
		const ino = getIno(statx);
		const isSameFile = !isErrno(record) && getIno(record.statx) === ino;
		// A directory's attributes change with each entry. Refusing it would hide everything below it.
		if (isSameFile && getFileType(statx) === S_IFDIR) return;
		const current = normalizeStatx(statx);
		if ((isSameFile && isSameVersion(record.statx, current)) || !isFirstNote(path, String(crc32(current))))
			return;
		// Only a lookup proves which file has the name.
		if (isSameFile || location.name === undefined) dirtyQueue.noteRead(ino, path);
		else dirtyQueue.noteName(path, {seen: 'present'});
	};

	/** The file may have changed since its attributes were read. Only a read of the whole file can be compared. */
	const compareContent = (nodeid: number, content: Buffer, isAtEnd: boolean): void => {
		const found = findMirrored({nodeid});
		if (found === undefined || isErrno(found.record)) return;
		const {statx, crc} = found.record;
		if (!isAtEnd && content.length !== getSize(statx)) return;
		const actual = crc32(content);
		if (actual !== crc && isFirstNote(found.path, String(actual)))
			dirtyQueue.noteRead(inoOf(nodeid), found.path);
	};

	return {
		...ops,
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			if (!isErrno(entry))
				compareAttributes({nodeid: parent, name}, entry.nodeid === 0 ? undefined : entry.statx);
			else if (entry === Errno.ENOENT) compareAttributes({nodeid: parent, name}, undefined);
			return entry;
		},
		getattr(caller, nodeid, fh) {
			const reply = ops.getattr(caller, nodeid, fh);
			if (!isErrno(reply) && nodeid !== ROOT_NODEID) compareAttributes({nodeid}, reply.statx);
			return reply;
		},
		read(caller, nodeid, fh, offset, into) {
			const count = ops.read(caller, nodeid, fh, offset, into);
			if (count >= 0 && offset === 0n) compareContent(nodeid, into.subarray(0, count), count < into.length);
			return count;
		},
	};
};
