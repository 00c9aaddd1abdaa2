/** RENAME, LINK, MKNOD of validated paths: the content is validated before it gets the name. */
import {type Caller, type FilesystemOps} from '../fuse/filesystem.ts';
import {ERRNO} from '../posix/errno.ts';
import {RENAME} from '../posix/names.ts';
import {S_IFMT, S_IFREG} from './identity.ts';
import {type Dentry} from './inode-layout.ts';
import {type ValidationParts} from './with-validation.ts';

/**
 * How long the files below a directory that moves may be checked. Well below the default deadline of changes, after which the client gets an
 * error, but the directory moves all the same.
 */
const MOVE_CHECKED_MS = 4000;

export const validatedNames = (
	ops: FilesystemOps,
	{committing, sources, asking, guard, writers, staging}: ValidationParts,
): Pick<FilesystemOps, 'rename' | 'link' | 'mknod'> => {
	/** Whether any paths are validated, and the gate will not refuse the request anyway. */
	const looks = (): boolean => committing.any && !guard.memoryOnly && !guard.refusing;

	/** Stages the writes through handles that were opened before the file had this name. */
	const armWriters = (nodeid: number): void => {
		for (const fh of writers.of(nodeid)) if (staging.of(fh) === undefined) staging.arm(fh, false);
	};

	/**
	 * Validates the file that moves, or the files below a directory that moves.
	 * @param endMs by performance.now()
	 * @returns 0 or a negative errno; -EXDEV when a directory takes longer, so mv(1) copies it file by file
	 */
	const checkMove = (caller: Caller, from: Dentry, to: Dentry, endMs: number): number => {
		const target = committing.pathOf({nodeid: to.parent, name: to.name});
		if (target === null) return 0;
		const pathAt = (suffix: Buffer): Buffer => Buffer.concat([target, suffix]);
		const found = sources.below(from.parent, from.name, suffix => committing.matches(pathAt(suffix)));
		// If the source does not exist, the rename itself fails.
		if (typeof found === 'number') return found === -ERRNO.ENOENT ? 0 : found;
		for (const {suffix, content} of found) {
			if (suffix.length > 0 && performance.now() > endMs) return -ERRNO.EXDEV;
			const request = {path: pathAt(suffix), content, uid: caller.uid, fh: undefined};
			const result = asking.check(request);
			if (result < 0) return result;
		}
		return 0;
	};

	/** Stages the writes to the file at a name if its new path is validated. */
	const armAt = ({parent, name}: Dentry, to: Dentry, caller: Caller): void => {
		if (committing.matched({nodeid: to.parent, name: to.name}) === undefined) return;
		const entry = ops.lookup(caller, parent, name);
		if (typeof entry === 'number' || entry.nodeid === 0) return;
		armWriters(entry.nodeid);
		ops.forget(entry.nodeid, 1);
	};

	return {
		rename(caller, parent, name, newParent, newName, flags) {
			if (looks()) {
				const from = {parent, name};
				const to = {parent: newParent, name: newName};
				const endMs = performance.now() + MOVE_CHECKED_MS;
				armAt(from, to, caller);
				const checked = checkMove(caller, from, to, endMs);
				if (checked < 0) return checked;
				if ((flags & RENAME.EXCHANGE) !== 0) {
					armAt(to, from, caller);
					const other = checkMove(caller, to, from, endMs);
					if (other < 0) return other;
				}
			}
			const run = (): ReturnType<FilesystemOps['rename']> =>
				ops.rename(caller, parent, name, newParent, newName, flags);
			// The file that is replaced may be about to be removed with its refused content: that must not hit the one that comes in its place.
			const replaces = staging.any && committing.matched({nodeid: newParent, name: newName}) !== undefined;
			return replaces ? staging.lockedIn(newParent, run) : run();
		},

		link(caller, nodeid, newParent, newName) {
			const path = looks() ? committing.matched({nodeid: newParent, name: newName}) : undefined;
			if (path === undefined) return ops.link(caller, nodeid, newParent, newName);
			armWriters(nodeid);
			const content = sources.ofNode(nodeid);
			if (typeof content === 'number') return content;
			const checked = asking.check({path, content, uid: caller.uid, fh: undefined});
			return checked < 0 ? checked : ops.link(caller, nodeid, newParent, newName);
		},

		mknod(caller, parent, name, mode, rdev, umask) {
			const isFile = (mode & S_IFMT) === S_IFREG || (mode & S_IFMT) === 0;
			const path = isFile && looks() ? committing.matched({nodeid: parent, name}) : undefined;
			if (path !== undefined) {
				const content = Buffer.alloc(0);
				const checked = asking.check({path, content, uid: caller.uid, fh: undefined});
				if (checked < 0) return checked;
			}
			return ops.mknod(caller, parent, name, mode, rdev, umask);
		},
	};
};
