/** Marks each changed file and name on the local disk before the reply; see src/store/mirror/seen-marks.ts. */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {type SeenClient} from '../seen-client.ts';
import {type InodeLocation} from '../tables/inode-table.ts';

const ofFile = (_caller: Caller, nodeid: number): InodeLocation[] => [{nodeid}];
const ofName = (_caller: Caller, nodeid: number, name: Buffer): InodeLocation[] => [{nodeid, name}];

/** Stage that runs each mutation in `SeenClient.change`. */
export const withMarks = (ops: FilesystemOps, seen: SeenClient): FilesystemOps => {
	const change =
		<A extends readonly unknown[], T>(
			operation: (...args: A) => T | Errno,
			locate: NoInfer<(...args: A) => readonly InodeLocation[]>,
			finish: NoInfer<(reply: T) => T> = reply => reply,
		) =>
		(...args: A): T | Errno => {
			const result = seen.change(locate(...args), () => operation(...args));
			return isErrno(result) ? result : finish(result);
		};
	const {limitCaching} = seen;
	const truncate = change(ops.open, ofFile);
	return {
		...ops,
		setattr: change(ops.setattr, ofFile, limitCaching),
		symlink: change(ops.symlink, ofName, limitCaching),
		mknod: change(ops.mknod, ofName, limitCaching),
		mkdir: change(ops.mkdir, ofName, limitCaching),
		link: change(ops.link, (caller, _nodeid, parent, name) => ofName(caller, parent, name), limitCaching),
		unlink: change(ops.unlink, ofName),
		rmdir: change(ops.rmdir, ofName),
		rename: change(ops.rename, (caller, parent, name, newParent, newName) => [
			...ofName(caller, parent, name),
			...ofName(caller, newParent, newName),
		]),
		create: change(ops.create, ofName, reply => ({...reply, entry: limitCaching(reply.entry)})),
		open: (caller, nodeid, flags, kill) =>
			((flags & O.TRUNC) === 0 ? ops.open : truncate)(caller, nodeid, flags, kill),
		write: change(ops.write, ofFile),
		fallocate: change(ops.fallocate, ofFile),
		copyFileRange: change(ops.copyFileRange, (caller, _from, {nodeid}) => ofFile(caller, nodeid)),
		setxattr: change(ops.setxattr, ofFile),
		removexattr: change(ops.removexattr, ofFile),
	};
};
