/**
 * Lets hekafsd close its own files on the mount without a request (FOPEN_NOFLUSH, Linux 5.16). It reads plugins there if
 * they are links into the tree. execve(2) and an exit close such a file while nothing serves the mount, and would block
 * indefinitely on the reply to FLUSH.
 */
import {type FilesystemOps} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {isErrno} from '../../system/posix/errno.ts';
import {isOwnThread} from '../../system/posix/threads.ts';

/** Stage that sets FOPEN_NOFLUSH. hekafsd neither writes nor locks these files, so FLUSH has nothing to do. */
export const withOwnOpens = (ops: FilesystemOps): FilesystemOps => ({
	...ops,
	open(caller, nodeid, flags, kill) {
		const reply = ops.open(caller, nodeid, flags, kill);
		if (isErrno(reply) || !isOwnThread(caller.pid)) return reply;
		return {fh: reply.fh, openFlags: reply.openFlags | FOPEN.NOFLUSH};
	},
});
