/** Names in the root directory that clients cannot create, rename or remove. */
import {Errno} from '../../system/posix/errno.ts';
import {NAME_MAX, ROOT_NODEID} from '../tables/inode-layout.ts';
import {VIRTUAL_DIRECTORY_NAME} from './sentinels.ts';

const VIRTUAL_NAME = Buffer.from(VIRTUAL_DIRECTORY_NAME);

/**
 * Whether this is the virtual directory, which hides the backing filesystem's entry of the same name even from root.
 */
export const isVirtualName = (parent: number, name: Buffer): boolean =>
	parent === ROOT_NODEID && name.equals(VIRTUAL_NAME);

const GLUSTER_META_NAME = Buffer.from('.meta');

/**
 * Whether this is GlusterFS' virtual `.meta` directory, which exposes the private mount's state and has writable controls. The name is
 * reserved with a local backend too, so that a tree can move between backends.
 */
export const isGlusterMetaName = (parent: number, name: Buffer): boolean =>
	parent === ROOT_NODEID && name.equals(GLUSTER_META_NAME);

/** Whether the backing filesystem's entry of this name is hidden from all clients. */
export const isReservedName = (parent: number, name: Buffer): boolean =>
	isVirtualName(parent, name) || isGlusterMetaName(parent, name);

/**
 * Checks a name that a client wants to create, rename or remove. Returns 0, -EPERM if it is reserved, or
 * -ENAMETOOLONG.
 */
export const checkName = (parent: number, name: Buffer): 0 | Errno => {
	if (isReservedName(parent, name)) return Errno.EPERM;
	return name.length > NAME_MAX ? Errno.ENAMETOOLONG : 0;
};
