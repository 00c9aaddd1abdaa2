/** Runs a creating system call with the caller's identity, so that the new file belongs to the caller from the start. */
import {readFileSync} from 'node:fs';
import {type Caller} from '../fuse/filesystem.ts';
import {setfsgid, setfsuid, setThreadGroups} from '../posix/credentials.ts';
import {ERRNO} from '../posix/errno.ts';
import {AT, cstring, EMPTY_PATH} from '../posix/libc.ts';
import {lookAgain} from '../posix/names.ts';
import {statx, STATX, STATX_SIZE} from '../posix/statx.ts';

/** It does not matter whether there is such a name. */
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

/** All supplementary groups of that thread; none when it has ended. */
const groupsOf = (thread: number): readonly number[] => {
	try {
		const status = readFileSync(`/proc/${thread}/status`, 'latin1');
		return /^Groups:(.*)$/m.exec(status)?.[1]?.match(/\d+/g)?.map(Number) ?? [];
	} catch {
		return [];
	}
};

/**
 * Changes this thread's identity only while `create` runs: user, group, and the one supplementary group that the kernel names
 * (FUSE_CREATE_SUPP_GROUP). Everything else runs as root; the kernel has checked permissions before. Where the backing refuses all the same,
 * `create` runs once more with all of the caller's groups: before Linux 6.3 the kernel names none.
 * @param directory in which `create` makes or opens a file
 * @param create returns a negative errno when it has done nothing
 * @returns its result
 */
export const asCaller = (caller: Caller, directory: number, create: () => number): number => {
	if (caller.uid === 0 && caller.gid === 0) return create();
	const result = runAs(caller, caller.suppGroup === undefined ? [] : [caller.suppGroup], create);
	const groups = result === -ERRNO.EACCES ? groupsOf(caller.pid) : [];
	if (groups.length === 0) return result;
	// GlusterFS reads the groups of a thread anew only when that has asked as another user in between (get_groups, fuse-helpers.c).
	lookAgain(directory, ANY_NAME);
	statx(directory, EMPTY_PATH, AT.EMPTY_PATH, attributes);
	const group = attributes.readUInt32LE(STATX.gid);
	// `setThreadGroups` takes the first ones only.
	return runAs(caller, [...groups.filter(each => each === group), ...groups], create);
};
