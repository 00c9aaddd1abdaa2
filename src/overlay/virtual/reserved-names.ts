/** Names in the root directory that clients cannot create, rename or remove. */
import {ERRNO} from '../../posix/errno.ts';
import {NAME_MAX, ROOT_NODE} from '../tables/inode-layout.ts';
import {VIRTUAL_DIRECTORY_NAME} from './sentinels.ts';

const VIRTUAL_NAME = Buffer.from(VIRTUAL_DIRECTORY_NAME);

/** Whether this is the virtual directory. It hides a file of that name in the backing, from root, too. */
export const isVirtualName = (parent: number, name: Buffer): boolean =>
	parent === ROOT_NODE && name.equals(VIRTUAL_NAME);

const GLUSTER_META_NAME = Buffer.from('.meta');

/**
 * Whether this is GlusterFS' virtual `.meta` directory, which exposes the private mount's state and has writable controls. The name is
 * reserved with a local backend too, so that a tree can move between backends. (ADR-0007)
 */
export const isGlusterMetaName = (parent: number, name: Buffer): boolean =>
	parent === ROOT_NODE && name.equals(GLUSTER_META_NAME);

/** Whether the backing's entry of this name is hidden from all clients. */
export const isReservedName = (parent: number, name: Buffer): boolean =>
	isVirtualName(parent, name) || isGlusterMetaName(parent, name);

/** @returns 0, or the errno for a name that no client may make, move or remove */
export const checkName = (parent: number, name: Buffer): number => {
	if (isReservedName(parent, name)) return -ERRNO.EPERM;
	return name.length > NAME_MAX ? -ERRNO.ENAMETOOLONG : 0;
};
