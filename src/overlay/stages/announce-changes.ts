/** Keeps this node's announcement in place from the start of each change until its journal record is queued. */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Entry, type FilesystemOps, type OpenReply, type Caller} from '../../fuse/filesystem.ts';
import {type Errno, isErrno} from '../../system/posix/errno.ts';
import {type LeaseClient, type ChangeSubject} from '../lease-client.ts';
import {opensForWriting} from '../mutating.ts';
import {type WriteCounts} from '../tables/write-counts.ts';

/** Stage that runs each mutation in `LeaseClient.change`. The guard requests the announcement itself, once admitted. */
export const withAnnouncements = (
	ops: FilesystemOps,
	lease: LeaseClient,
	writes: Pick<WriteCounts, 'has'>,
	isDirectory: (nodeid: number) => boolean = () => false,
): FilesystemOps => {
	const change =
		<A extends readonly [Caller, ...unknown[]], T>(
			operation: (...args: A) => T | Errno,
			describe: NoInfer<(...args: A) => ChangeSubject>,
			undo: (granted: T) => void = () => undefined,
		) =>
		(...args: A): T | Errno =>
			lease.change(
				{
					...describe(...args),
					needsPermission: args[0].uid !== 0 && typeof args[1] === 'number' && isDirectory(args[1]),
				},
				() => operation(...args),
				result => isErrno(result) || undo(result),
			);
	const undoEntry = ({nodeid}: Entry): void => ops.undo({nodeid});
	const undoCreate = ({entry, open}: {readonly entry: Entry; readonly open: OpenReply}): void =>
		ops.undo({nodeid: entry.nodeid, fh: open.fh});
	const ofInode = (_caller: Caller, nodeid: number): ChangeSubject => ({nodeid});
	const ofSubdirectory = (_caller: Caller, nodeid: number, subdirectory: Buffer): ChangeSubject => ({
		nodeid,
		subdirectory,
	});
	const openForWriting = change(ops.open, ofInode, ({fh}: OpenReply) => ops.undo({fh}));
	const closing = <T>(nodeid: number, fh: number, run: () => T): T =>
		writes.has(fh) ? lease.whileRecording(nodeid, run) : run();
	return {
		...ops,
		setattr: change(ops.setattr, ofInode),
		symlink: change(ops.symlink, ofInode, undoEntry),
		mknod: change(ops.mknod, ofInode, undoEntry),
		mkdir: change(ops.mkdir, ofSubdirectory, undoEntry),
		link: change(ops.link, (_caller, nodeid, to) => ({nodeid, to}), undoEntry),
		unlink: change(ops.unlink, ofInode),
		rmdir: change(ops.rmdir, ofSubdirectory),
		rename: change(ops.rename, (_caller, nodeid, _name, to) => ({nodeid, to})),
		create: change(ops.create, ofInode, undoCreate),
		open: (caller, nodeid, flags, kill) =>
			(opensForWriting(flags) ? openForWriting : ops.open)(caller, nodeid, flags, kill),
		write: change(ops.write, ofInode),
		fallocate: change(ops.fallocate, ofInode),
		copyFileRange: change(ops.copyFileRange, (_caller, _from, {nodeid}) => ({nodeid})),
		setxattr: change(ops.setxattr, ofInode),
		removexattr: change(ops.removexattr, ofInode),
		flush: (...args) => closing(args[1], args[2], () => ops.flush(...args)),
		release: (...args) => closing(args[1], args[2], () => ops.release(...args)),
	};
};
