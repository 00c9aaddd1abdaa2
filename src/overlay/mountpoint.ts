/** Prepares the overlay's mount point: free of stale mounts, empty, and closed to writes while nothing is mounted on it (P9). */
import path from 'node:path';
import {run} from '../subprocess/command.ts';
import {findMount, prepareMountPoint, takeAway} from '../gluster/mount-point.ts';
import {errorCodeOf, HekafsError} from '../errors.ts';

/** How long a living mount may take to answer a probe. */
const PROBE_TIMEOUT_MS = 3000;

/** Type of the overlay in /proc/self/mountinfo. */
export const OVERLAY_TYPE = 'fuse.hekafs';

/** A mount whose daemon was killed answers ENOTCONN at once. A mount that answers otherwise, or hangs, belongs to a living daemon. */
const requireDead = async (mountpoint: string): Promise<void> => {
	const look = await run('stat', ['-f', path.join(mountpoint, '.hekafs')], {
		timeoutMs: PROBE_TIMEOUT_MS,
	}).catch((error: unknown) => {
		if (errorCodeOf(error) !== 'HEKAFS_TIMEOUT') throw error;
	});
	if (look !== undefined && look.exitCode !== 0) return;
	throw new HekafsError('HEKAFS_ALREADY_RUNNING', `another hekafsd serves ${mountpoint}`, {
		remedy: 'Stop that one, or choose another place with --mountpoint.',
	});
};

/**
 * Removes the mounts that killed daemons have left. The caller holds the instance locks.
 * @throws HekafsError HEKAFS_BUSY when another filesystem is mounted there; HEKAFS_ALREADY_RUNNING when its daemon lives;
 * HEKAFS_MOUNTPOINT_NOT_EMPTY
 */
export const prepareOverlayMountpoint = async (mountpoint: string): Promise<void> => {
	for (let i = 0; i < 8; i++) {
		const mounted = findMount(mountpoint);
		if (mounted === undefined) break;
		// systemd mounts the overlay on first use. The overlay then goes on top of the autofs mount, and the directory itself is out of reach.
		if (mounted.type === 'autofs') return;
		if (mounted.type !== OVERLAY_TYPE) {
			throw new HekafsError('HEKAFS_BUSY', `${mounted.type} is mounted on ${mountpoint}`, {
				remedy: `Unmount it (umount ${mountpoint}), or choose another place with --mountpoint.`,
			});
		}
		await requireDead(mountpoint);
		takeAway(mountpoint);
	}
	await prepareMountPoint(mountpoint);
};
