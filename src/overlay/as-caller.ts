/** Runs a creating system call with the caller's identity, so that the new file belongs to the caller from the start. */
import {type Caller} from '../fuse/filesystem.ts';
import {setfsgid, setfsuid, setThreadGroups} from '../system/posix/credentials.ts';
import {Errno} from '../system/posix/errno.ts';
import {AT, cstring, EMPTY_PATH} from '../system/posix/libc.ts';
import {statx, STATX, STATX_SIZE} from '../system/posix/statx.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';

/** Name for a dummy lookup. It need not exist. */
const ANY_NAME = cstring('x');
const attributes = Buffer.alloc(STATX_SIZE);

const runAs = ({uid, gid}: Caller, groups: readonly number[], create: () => number): number => {
	if (groups.length > 0) setThreadGroups(groups);
	setfsgid(gid);
	setfsuid(uid);
	try {
		return create();
	} finally {
		setfsuid(0);
		setfsgid(0);
		if (groups.length > 0) setThreadGroups([]);
	}
};

/** Reads a thread's supplementary groups from /proc. Returns none if the thread has exited. */
const readThreadGroups = (threadId: number): readonly number[] => {
	const status = readFileOrEmpty(`/proc/${threadId}/status`);
	return /^Groups:(.*)$/m.exec(status)?.[1]?.match(/\d+/g)?.map(Number) ?? [];
};

/**
 * Runs `create` with this thread's filesystem IDs set to the caller's user, group, and the one supplementary group
 * that the kernel sends (FUSE_CREATE_SUPP_GROUP). All other calls run as root, because the kernel has already checked
 * permissions.
 * On EACCES, retries once with all of the caller's groups: kernels before Linux 6.3 send no supplementary group.
 * @param directory Descriptor of the directory in which `create` creates or opens a file.
 * @param create Must have no effect when it returns a negative errno.
 * @returns The result of `create`.
 */
export const asCaller = (caller: Caller, directory: number, create: () => number): number => {
	if (caller.uid === 0 && caller.gid === 0) return create();
	const result = runAs(caller, caller.suppGroup === undefined ? [] : [caller.suppGroup], create);
	const groups = result === Errno.EACCES ? readThreadGroups(caller.pid) : [];
	if (groups.length === 0) return result;
	// GlusterFS rereads a thread's groups only after a request from that thread as another user (get_groups,
	// fuse-helpers.c).
	statx(directory, ANY_NAME, AT.SYMLINK_NOFOLLOW, attributes);
	statx(directory, EMPTY_PATH, AT.EMPTY_PATH, attributes);
	const group = attributes.readUInt32LE(STATX.gid);
	// `setThreadGroups` truncates a long list, so the directory's group goes first.
	return runAs(caller, [...groups.filter(each => each === group), ...groups], create);
};
