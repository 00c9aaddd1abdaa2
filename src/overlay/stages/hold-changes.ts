/** Delays changes while a backup takes its snapshot (ADR-0033). */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type FilesystemOps} from '../../fuse/filesystem.ts';
import {isErrno} from '../../system/posix/errno.ts';
import {opensForWriting} from '../mutating.ts';
import {CHANGE_STEP, type ChangeHold, type HeldStep} from '../tables/change-hold.ts';

/** Stage that runs each mutation in `ChangeHold.run`. */
export const withHold = (ops: FilesystemOps, hold: ChangeHold): FilesystemOps => {
	const held =
		<A extends readonly unknown[], T>(operation: (...args: A) => T, step: HeldStep = CHANGE_STEP.begin) =>
		(...args: A): T =>
			hold.run(step, () => operation(...args));
	const openForWriting: FilesystemOps['open'] = held((...args) => {
		const reply = ops.open(...args);
		if (!isErrno(reply)) hold.markBegun(reply.fh);
		return reply;
	});
	return {
		...ops,
		symlink: held(ops.symlink),
		mknod: held(ops.mknod),
		mkdir: held(ops.mkdir),
		link: held(ops.link),
		unlink: held(ops.unlink),
		rmdir: held(ops.rmdir),
		rename: held(ops.rename),
		create: held((...args) => {
			const reply = ops.create(...args);
			if (!isErrno(reply)) hold.markBegun(reply.open.fh);
			return reply;
		}),
		open: (caller, nodeid, flags, kill) =>
			(opensForWriting(flags) ? openForWriting : ops.open)(caller, nodeid, flags, kill),
		// Programs set attributes before they close a file, and fchmod(2) arrives without its handle.
		setattr: (caller, nodeid, change) =>
			hold.run(change.size === 0n ? CHANGE_STEP.begin : CHANGE_STEP.continue, () => {
				if (change.size === 0n && change.fh !== undefined) hold.markBegun(change.fh);
				return ops.setattr(caller, nodeid, change);
			}),
		setxattr: held(ops.setxattr, CHANGE_STEP.continue),
		removexattr: held(ops.removexattr, CHANGE_STEP.continue),
		write: held(ops.write, CHANGE_STEP.continue),
		fallocate: held(ops.fallocate, CHANGE_STEP.continue),
		copyFileRange: held(ops.copyFileRange, CHANGE_STEP.continue),
	};
};
