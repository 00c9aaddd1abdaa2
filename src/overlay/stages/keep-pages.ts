/**
 * Lets the kernel keep a file's pages across open(2) (FOPEN_KEEP_CACHE), which saves the READ. Any other open drops them.
 *
 * An inode's pages are *current* if the kernel has dropped them, and the mirror has answered all READs since, under a
 * lease and in its present revision. The kernel drops them only when the client's thread next runs, so the evidence is
 * not the reply to OPEN, but a READ with that handle.
 *
 * A change that preserves the size and the mtime does not make the kernel drop the pages of an open file. They are
 * therefore *suspect* if they were kept, or if only the ctime has changed. Suspect pages serve a descriptor only until
 * the attributes expire that the kernel has.
 *
 * The kernel's own reaction to a new mtime races with other threads: it discards a reply if it has applied another one
 * meanwhile, even an older one, and only the first thread waits for the pages to go. The GETATTR before a read therefore
 * drops the pages of an *overwritten* file itself. That also discards its reply, so the kernel must have the size already.
 */
import {type AttrReply, type FilesystemOps} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {type Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {getFileType, S_IFREG} from '../../system/posix/statx.ts';
import {type ThreadContext} from '../context.ts';
import {opensForWriting} from '../mutating.ts';
import {type CachedPages} from '../tables/cached-pages.ts';

/**
 * Stage that sets FOPEN_KEEP_CACHE, and tracks where the cached pages have come from.
 * @param dropPages Blocks until the kernel has dropped an inode's pages.
 */
export const withKeptPages = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	pages: CachedPages,
	dropPages: (nodeid: number) => void,
): FilesystemOps => {
	const {handles, lease, dirtyQueue} = ctx;

	/** Returns whether a new handle may use the cached pages. */
	const tryKeep = (nodeid: number): boolean => {
		// A writer changes the pages without a READ, even if its write fails.
		if (handles.countOpen(nodeid) !== 1 || !pages.areCurrent(nodeid, dirtyQueue.revision)) return false;
		pages.setSuspect(nodeid, true);
		// After the lease, another thread may have sent the attributes of a later version without seeing the mark.
		return lease.cacheMs > 0;
	};

	/** Makes the kernel send a GETATTR before it reads suspect or overwritten pages. */
	const limitCaching = <T extends AttrReply>(nodeid: number, reply: T | Errno): T | Errno => {
		if (isErrno(reply) || getFileType(reply.statx) !== S_IFREG) return reply;
		if (pages.noteAttributes(nodeid, reply.statx) && handles.isOpen(nodeid)) pages.setSuspect(nodeid, true);
		// The next open drops or checks the pages.
		if (pages.isOverwritten(nodeid, reply.statx) && !handles.isOpen(nodeid))
			pages.noteDropped(nodeid, reply.statx);
		return pages.areSuspect(nodeid) || pages.isOverwritten(nodeid, reply.statx)
			? {...reply, attrTimeoutMs: 0}
			: reply;
	};

	return {
		...ops,
		open(caller, nodeid, flags, kill) {
			const {mirrorReplies} = ctx;
			const reply = ops.open(caller, nodeid, flags, kill);
			if ((flags & O.TRUNC) !== 0) pages.forgetSize(nodeid);
			if (isErrno(reply) || opensForWriting(flags) || ctx.mirrorReplies === mirrorReplies) return reply;
			if (tryKeep(nodeid)) return {fh: reply.fh, openFlags: reply.openFlags | FOPEN.KEEP_CACHE};
			pages.noteDrop(nodeid, reply.fh);
			return reply;
		},
		read(caller, nodeid, fh, offset, into) {
			const {mirrorReplies} = ctx;
			const {revision} = dirtyQueue;
			pages.noteRead(nodeid);
			const count = ops.read(caller, nodeid, fh, offset, into);
			if (count >= 0 && ctx.mirrorReplies !== mirrorReplies) pages.noteMirrorRead(nodeid, fh, revision);
			else pages.forget(nodeid);
			// The kernel takes the end of a short READ as the size.
			if (count >= 0 && count < into.length)
				pages.noteSize(nodeid, Number(BigInt.asIntN(32, offset + BigInt(count))));
			return count;
		},
		create(...args) {
			const reply = ops.create(...args);
			if (!isErrno(reply)) pages.forgetSize(reply.entry.nodeid);
			return reply;
		},
		write(caller, nodeid, ...rest) {
			// This node's own writes need no drop.
			pages.forgetSize(nodeid);
			return ops.write(caller, nodeid, ...rest);
		},
		release(caller, nodeid, fh, flockOwner) {
			if (opensForWriting(handles.peek(fh)?.flags ?? 0)) pages.forget(nodeid);
			if (pages.areSuspect(nodeid) && handles.countOpen(nodeid) === 1) pages.setSuspect(nodeid, false);
			ops.release(caller, nodeid, fh, flockOwner);
		},
		getattr(caller, nodeid, fh) {
			const reply = limitCaching(nodeid, ops.getattr(caller, nodeid, fh));
			// An earlier stage may reply with other attributes.
			if (isErrno(reply)) pages.forgetSize(nodeid);
			if (fh === undefined || isErrno(reply)) return reply;
			if (getFileType(reply.statx) === S_IFREG && pages.isOverwritten(nodeid, reply.statx)) {
				dropPages(nodeid);
				pages.noteDropped(nodeid, reply.statx);
			}
			if (!pages.areSuspect(nodeid)) return reply;
			pages.noteInvalidation(nodeid);
			return {statx: reply.statx, attrTimeoutMs: 0, invalidatesPages: true};
		},
		setattr: (caller, nodeid, change) => limitCaching(nodeid, ops.setattr(caller, nodeid, change)),
		link: (caller, nodeid, parent, name) => limitCaching(nodeid, ops.link(caller, nodeid, parent, name)),
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			return isErrno(entry) ? entry : limitCaching(entry.nodeid, entry);
		},
	};
};
