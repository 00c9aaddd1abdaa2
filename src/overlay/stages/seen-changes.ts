/**
 * Queues for the mirror whatever a client has read from the servers and the mirror lacks. If quorum is lost before the
 * mirror has applied it, the mirror refuses that file instead of showing an older state (invariant P4), and likewise the
 * other files of its transaction (invariant P19).
 */
import {crc32} from 'node:zlib';
import {type Entry, type FilesystemOps} from '../../fuse/filesystem.ts';
import {isReplacement} from '../../store/mirror/pending-commits.ts';
import {type MirrorReader} from '../../store/mirror/reader.ts';
import {type FileRecord, getIno, getSize, isSameVersion, normalizeStatx} from '../../store/mirror/record.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {getFileType, S_IFDIR} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {type SeenClient} from '../seen-client.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeLocation, resolvePath} from '../tables/inode-table.ts';
import {type RecentFiles} from '../tables/recent-files.ts';

const NOTED_MAX = 256;

/** What the mirror has at a path. */
interface Mirrored {
	readonly path: Buffer;
	readonly record: FileRecord | Errno;
}

/** Stage that compares the results of the mount with the mirror. */
export const withSeenChanges = (
	ops: FilesystemOps,
	mirror: MirrorReader,
	{inodes, inoOf, dirtyQueue}: Pick<ThreadContext, 'inodes' | 'inoOf' | 'dirtyQueue'>,
	seen: SeenClient,
	recent: RecentFiles,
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
	const findMirrored = (location: InodeLocation): Mirrored | undefined => {
		const path = resolvePath(inodes, location);
		return path === null || isErrno(mirror.lookUp(''))
			? undefined
			: {path, record: mirror.lookUp(toBytePath(path))};
	};

	const compareAttributes = (
		location: InodeLocation,
		{path, record}: Mirrored,
		{nodeid, statx}: Pick<Entry, 'nodeid' | 'statx'>,
	): void => {
		const ino = getIno(statx);
		const isSameFile = !isErrno(record) && getIno(record.statx) === ino;
		// A directory's attributes change with each entry. Refusing it would hide everything below it.
		if (isSameFile && getFileType(statx) === S_IFDIR) return;
		const current = normalizeStatx(statx);
		if (isSameFile && isSameVersion(record.statx, current)) return;
		const isFirst = isFirstNote(path, String(crc32(current)));
		// Only a lookup proves which file has the name.
		if (isSameFile || location.name === undefined) {
			if (isFirst) dirtyQueue.noteRead(ino, path);
			seen.mark({nodeid});
		} else {
			if (isFirst) dirtyQueue.noteName(path, {seen: 'present'});
			seen.mark(location);
		}
	};

	/**
	 * @param entry Undefined if the name does not exist.
	 * @returns As `SeenClient.awaitCommits`.
	 */
	const compareEntry = (parent: number, name: Buffer, entry: Entry | undefined): 0 | Errno => {
		const location = {nodeid: parent, name};
		const found = findMirrored(location);
		const mirrored = found === undefined || isErrno(found.record) ? undefined : found.record;
		if (found === undefined || (entry === undefined && mirrored === undefined)) return 0;
		// A file that a client has created or opened under this name reveals no further transaction.
		const mayBeCommitted =
			entry === undefined ||
			(isReplacement(mirrored, entry.statx) &&
				recent.getIno({directory: inoOf(parent), name}) !== getIno(entry.statx));
		const result = mayBeCommitted ? seen.awaitCommits(parent, name) : 0;
		if (result !== 0) return result;
		if (entry !== undefined) compareAttributes(location, found, entry);
		else {
			if (isFirstNote(found.path, 'absent')) dirtyQueue.noteName(found.path, {seen: 'absent'});
			seen.mark(location);
		}
		return 0;
	};

	/** The file may have changed since its attributes were read. Only a read of the whole file can be compared. */
	const compareContent = (nodeid: number, content: Buffer, isAtEnd: boolean): void => {
		const found = findMirrored({nodeid});
		if (found === undefined || isErrno(found.record)) return;
		const {statx, crc} = found.record;
		if (!isAtEnd && content.length !== getSize(statx)) return;
		const actual = crc32(content);
		if (actual === crc) return;
		if (isFirstNote(found.path, String(actual))) dirtyQueue.noteRead(inoOf(nodeid), found.path);
		seen.mark({nodeid});
	};

	return {
		...ops,
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			if (isErrno(entry) && entry !== Errno.ENOENT) return entry;
			const existing = isErrno(entry) || entry.nodeid === 0 ? undefined : entry;
			const result = compareEntry(parent, name, existing);
			if (existing === undefined) return result || entry;
			if (result !== 0) ops.undo({nodeid: existing.nodeid});
			return result || seen.limitCaching(existing);
		},
		getattr(caller, nodeid, fh) {
			const reply = ops.getattr(caller, nodeid, fh);
			if (isErrno(reply) || nodeid === ROOT_NODEID) return reply;
			const found = findMirrored({nodeid});
			if (found !== undefined) compareAttributes({nodeid}, found, {nodeid, statx: reply.statx});
			return seen.limitCaching(reply);
		},
		read(caller, nodeid, fh, offset, into) {
			const count = ops.read(caller, nodeid, fh, offset, into);
			if (count >= 0 && offset === 0n) compareContent(nodeid, into.subarray(0, count), count < into.length);
			return count;
		},
	};
};
