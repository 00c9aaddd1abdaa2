/**
 * Prepares a brick for the heal of directories that were moved in its absence. AFR takes such a directory only from the
 * top of the brick's anonymous inode directory, and puts it there only when it heals the former parent. If that
 * parent was removed, the new parent is never healed (GLUSTER.md G52).
 */
import {readdir, readlink, rename} from 'node:fs/promises';
import {runInBacking} from '../system/backing/backing.ts';
import {orNull} from '../system/backing/files.ts';
import {procFdPath} from '../system/posix/blocking.ts';
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr} from '../system/posix/pooled.ts';
import {times} from '../system/times.ts';
import {assumeBytePath, type BytePath, joinPath, pathToBytes} from '../system/util/byte-path.ts';
import {ANONYMOUS_INODE_PREFIX, formatUuid, getHandlePath, GFID_BYTES} from './brick-tree.ts';
import {type ClientMountOptions, mountTemporarily} from './client-mount.ts';

const ROOT_GFID = '00000000-0000-0000-0000-000000000001';
/** A GlusterFS mount answers this attribute itself. */
const VIRTUAL_GFID_XATTR = cstring('glusterfs.gfid');

/** Reads the parent's gfid and the name from a directory's handle. Returns undefined for the root, or if it is removed. */
const readDentry = async (
	brick: string,
	gfid: string,
): Promise<{parent: string; name: string} | undefined> => {
	const target = await orNull(readlink(getHandlePath(brick, gfid), 'latin1'));
	const [parent, name] = target?.split('/').slice(4) ?? [];
	return parent === undefined || name === undefined ? undefined : {parent, name};
};

const withAncestors = async (brick: string, gfids: ReadonlySet<string>): Promise<ReadonlySet<string>> => {
	const all = new Set(gfids);
	// The iteration includes the gfids that it adds.
	for (const gfid of all) all.add((await readDentry(brick, gfid))?.parent ?? ROOT_GFID);
	return all;
};

/**
 * Renames each directory that a pending directory lacks on the other brick to that brick's anonymous inode directory,
 * as the heal of its former parent would. Call after a heal has failed, which creates that directory.
 * @param brick The directory of the local brick, which must have all changes.
 * @param blamed The gfids of the directories for which it blames the other brick.
 * @param sink A mount of the other brick alone.
 * @param shouldContinue Must turn false when writes may resume: the renames take no lock, and could take a running
 *   rename for a missed one.
 * @throws As `mountGeneration` and `Backing.call`. No mount is left behind.
 */
export const prepareMovedDirectories = async (
	brick: string,
	blamed: ReadonlySet<string>,
	sink: ClientMountOptions,
	{filesystemId, shouldContinue}: {readonly filesystemId: string; readonly shouldContinue: () => boolean},
): Promise<void> => {
	const anonymous = assumeBytePath(ANONYMOUS_INODE_PREFIX + filesystemId);
	// Any other directory has the same subtree on both bricks, unless it was removed.
	const mayDiffer = await withAncestors(brick, blamed);
	const visit = async (root: number, directory: BytePath, parent: string | undefined): Promise<void> => {
		const locate = (path: BytePath): Buffer => procFdPath(root, pathToBytes(path));
		const entries = await orNull(readdir(locate(directory), {encoding: 'latin1', withFileTypes: true}));
		for (const {name} of (entries ?? []).filter(entry => entry.isDirectory())) {
			const [path, bytes] = [joinPath(directory, assumeBytePath(name)), Buffer.alloc(GFID_BYTES)];
			if (path === anonymous) continue;
			if ((await lgetxattr(locate(path), VIRTUAL_GFID_XATTR, bytes, GFID_BYTES)) !== GFID_BYTES) continue;
			const gfid = formatUuid(bytes.toString('hex'));
			const dentry = await readDentry(brick, gfid);
			if (dentry === undefined || mayDiffer.has(gfid)) await visit(root, path, gfid);
			const isMoved = dentry !== undefined && (dentry.parent !== parent || dentry.name !== name);
			// Only the pending heal of the new parent brings the directory back.
			if (isMoved && directory !== anonymous && blamed.has(dentry.parent) && shouldContinue())
				await rename(locate(path), locate(joinPath(anonymous, assumeBytePath(gfid))));
		}
	};
	await using mount = await mountTemporarily(sink);
	const visitAll = async (root: number): Promise<void> => {
		await visit(root, anonymous, undefined);
		await visit(root, '', ROOT_GFID);
	};
	await runInBacking(mount.backing, visitAll, {timeoutMs: times.fallbackMs});
};
