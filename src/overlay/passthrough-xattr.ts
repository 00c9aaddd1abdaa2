/** Extended attributes of the backing, in the namespaces that belong to users. */
import {type FilesystemOps} from '../fuse/filesystem.ts';
import {ERRNO} from '../posix/errno.ts';
import {getxattr, listxattr, removexattr, setxattr} from '../posix/xattr.ts';
import {type Context} from './context.ts';
import {repeatable} from './guard.ts';
import {bringToDisk} from './on-disk.ts';
import {pathOfDescriptor} from './nodes.ts';

type XattrOperations = Pick<FilesystemOps, 'setxattr' | 'getxattr' | 'listxattr' | 'removexattr'>;

const {ENODATA, EOPNOTSUPP, ERANGE} = ERRNO;

/**
 * `trusted.*`, `glusterfs.*` and the like control replication and healing in GlusterFS. The kernel's permission check would ignore
 * `system.posix_acl_*` (no FUSE_POSIX_ACL). The overlay supports neither.
 */
const PREFIXES = ['user.', 'security.'].map(prefix => Buffer.from(prefix));

/**
 * The overlay stores neither of these, as a GlusterFS mount by default, and answers ENODATA from memory. The kernel asks for the first at each
 * write; the mount is nosuid, so it would have no effect. `ls -l` asks for the second of each file.
 */
const NEVER_STORED = ['security.capability', 'security.selinux'].map(name => Buffer.from(name));
const isNeverStored = (name: Buffer): boolean => NEVER_STORED.some(each => name.equals(each));

/** Room for a list from the backing: XATTR_LIST_MAX, linux/limits.h. */
const LIST_MAX = 65536;

const isOurs = (name: Buffer): boolean =>
	PREFIXES.some(prefix => name.subarray(0, prefix.length).equals(prefix)) && !isNeverStored(name);

/**
 * Moves the users' attributes to the front of a list of NUL-terminated names.
 * @returns how many bytes they take
 */
export const filterNames = (list: Buffer): number => {
	let kept = 0;
	for (let start = 0; start < list.length;) {
		const end = list.indexOf(0, start);
		if (end < 0) break;
		if (isOurs(list.subarray(start, end))) {
			list.copy(list, kept, start, end + 1);
			kept += end + 1 - start;
		}
		start = end + 1;
	}
	return kept;
};

export const xattrOperations = ({guard, nodes, freshness}: Context): XattrOperations => {
	const list = Buffer.alloc(LIST_MAX);
	const changed = (fd: number, result: number): number => (result < 0 ? result : bringToDisk(freshness, fd));

	return {
		setxattr(_caller, nodeid, name, value, flags) {
			if (!isOurs(name)) return -EOPNOTSUPP;
			return guard.mutate(
				generation =>
					nodes.withFile(
						nodeid,
						generation,
						fd => changed(fd, setxattr(pathOfDescriptor(fd), name, value, flags)),
						true,
					),
				// With XATTR_CREATE or XATTR_REPLACE a repeated call may get another answer.
				flags === 0 ? repeatable : undefined,
			);
		},

		getxattr(_caller, nodeid, name, into) {
			if (!isOurs(name)) return isNeverStored(name) ? -ENODATA : -EOPNOTSUPP;
			return guard.read(generation =>
				nodes.withFile(nodeid, generation, fd => getxattr(pathOfDescriptor(fd), name, into)),
			);
		},

		listxattr(_caller, nodeid, into) {
			const result = guard.read(generation =>
				nodes.withFile(nodeid, generation, fd => listxattr(pathOfDescriptor(fd), list)),
			);
			if (result <= 0) return result;
			const size = filterNames(list.subarray(0, result));
			if (into.length === 0) return size;
			if (size > into.length) return -ERANGE;
			list.copy(into, 0, 0, size);
			return size;
		},

		removexattr(_caller, nodeid, name) {
			if (!isOurs(name)) return -EOPNOTSUPP;
			return guard.mutate(generation =>
				nodes.withFile(nodeid, generation, fd => changed(fd, removexattr(pathOfDescriptor(fd), name)), true),
			);
		},
	};
};
