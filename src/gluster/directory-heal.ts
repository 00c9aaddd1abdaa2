/**
 * Heals a brick's pending directories, parents first. A self-heal daemon takes them in the order of its index, cannot heal
 * one before its parent, and sleeps for a second between sweeps, so its time grows with the depth of a new tree
 * (GLUSTER.md G51).
 */
import {realpath} from 'node:fs/promises';
import {runInBacking} from '../system/backing/backing.ts';
import {withBeneath} from '../system/backing/files.ts';
import {procFdPath} from '../system/posix/blocking.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {O} from '../system/posix/files.ts';
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr} from '../system/posix/pooled.ts';
import {times} from '../system/times.ts';
import {readBlame} from './blame.ts';
import {readIndex} from './brick-tree.ts';
import {type ClientMountOptions, mountTemporarily} from './client-mount.ts';

/**
 * Reading this attribute runs the self-heal daemon's function on one file (`afr_heal_splitbrain_file`). It resolves no
 * split brain, since only glfsheal can add a policy to the request.
 */
const HEAL_XATTR = cstring('glusterfs.heal-sbrain');
const DOT = Buffer.from('.');

/** Lists the directories that blame these servers, parents first, relative to the root. */
const listBlamed = async (brick: string, clientNames: readonly string[]): Promise<readonly Buffer[]> => {
	const root = await realpath(brick, 'buffer');
	const paths: Buffer[] = [];
	for await (const {path, isDirectory} of readIndex(brick, 'xattrop'))
		try {
			if (isDirectory && (await readBlame(path, clientNames)).size > 0)
				paths.push((await realpath(path, 'buffer')).subarray(root.length + 1));
		} catch (error) {
			// The directory was removed, or is too deep for its handle.
			if (!hasErrorCode(error, 'ENOENT', 'ELOOP')) throw error;
		}
	return paths.sort((a, b) => a.length - b.length);
};

/** The result is of no use: the call returns no value, and a directory that is not healed stays in the index. */
const heal = async (fd: number): Promise<unknown> =>
	lgetxattr(procFdPath(fd, DOT), HEAL_XATTR, Buffer.alloc(0), 0);

/**
 * Heals the names and attributes of the directories for which a brick blames some servers. The contents of files, and
 * the directories that fail, are left to the self-heal daemon.
 * @param brick The brick directory.
 * @param clientNames The blamed servers' client translator names: `cfs-<uuid>`.
 * @param options A mount of `directoryHealVolfile`, which is made only if a directory is pending.
 * @param isWanted Called before each directory. Returns false to stop.
 * @throws As `mountGeneration` and `Backing.call`, or the system error. No mount is left behind.
 */
export const healDirectories = async (
	brick: string,
	clientNames: readonly string[],
	options: ClientMountOptions,
	isWanted: () => boolean,
): Promise<void> => {
	const paths = await listBlamed(brick, clientNames);
	if (paths.length === 0) return;
	// A name is first looked up after its directory is healed, so each ancestor needs only one lookup.
	await using mount = await mountTemporarily({...options, cacheTimeoutS: times.fallbackMs / 1000});
	for (const path of paths) {
		if (!isWanted()) return;
		await runInBacking(
			mount.backing,
			async root => withBeneath(root, path, O.PATH | O.DIRECTORY | O.NOFOLLOW, heal),
			{timeoutMs: times.fallbackMs},
		);
	}
};
