/** Keeps this node's announcement in place from the start of each change until its journal record is queued. */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Entry, type FilesystemOps, type OpenReply} from '../../fuse/filesystem.ts';
import {type Errno, isErrno} from '../../system/posix/errno.ts';
import {type LeaseClient} from '../lease-client.ts';
import {opensForWriting} from '../mutating.ts';
import {type WriteCounts} from '../tables/write-counts.ts';

/** Stage that runs each mutation in `LeaseClient.change`. The guard requests the announcement itself, once admitted. */
export const withAnnouncements = (
	ops: FilesystemOps,
	lease: LeaseClient,
	writes: Pick<WriteCounts, 'has'>,
): FilesystemOps => {
	const change =
		<A extends readonly unknown[], T>(
			operation: (...args: A) => T | Errno,
			undo: (granted: T) => void = () => undefined,
		) =>
		(...args: A): T | Errno =>
			lease.change(
				() => operation(...args),
				result => isErrno(result) || undo(result),
			);
	const undoEntry = ({nodeid}: Entry): void => ops.undo({nodeid});
	const undoCreate = ({entry, open}: {readonly entry: Entry; readonly open: OpenReply}): void =>
		ops.undo({nodeid: entry.nodeid, fh: open.fh});
	const openForWriting = change(ops.open, ({fh}: OpenReply) => ops.undo({fh}));
	const closing = <T>(fh: number, run: () => T): T => (writes.has(fh) ? lease.hold(run) : run());
	return {
		...ops,
		setattr: change(ops.setattr),
		symlink: change(ops.symlink, undoEntry),
		mknod: change(ops.mknod, undoEntry),
		mkdir: change(ops.mkdir, undoEntry),
		link: change(ops.link, undoEntry),
		unlink: change(ops.unlink),
		rmdir: change(ops.rmdir),
		rename: change(ops.rename),
		create: change(ops.create, undoCreate),
		open: (caller, nodeid, flags, kill) =>
			(opensForWriting(flags) ? openForWriting : ops.open)(caller, nodeid, flags, kill),
		write: change(ops.write),
		fallocate: change(ops.fallocate),
		copyFileRange: change(ops.copyFileRange),
		setxattr: change(ops.setxattr),
		removexattr: change(ops.removexattr),
		flush: (...args) => closing(args[2], () => ops.flush(...args)),
		release: (...args) => closing(args[2], () => ops.release(...args)),
	};
};
