/** Prepares the overlay's mount point: free of stale mounts, empty, and read-only while unmounted (invariant P9). */
import path from 'node:path';
import {run} from '../system/subprocess/command.ts';
import {findMount, prepareMountPoint, forceUnmount} from '../gluster/mount-point.ts';
import {getErrorCode, HekafsError} from '../system/errors.ts';
import {excludeFromEtckeeper} from '../system/util/etckeeper.ts';

/** Timeout for probing an existing mount. */
const PROBE_TIMEOUT_MS = 3000;

/** Type of the overlay in /proc/self/mountinfo. */
export const OVERLAY_TYPE = 'fuse.hekafs';

/**
 * The mount of a crashed daemon fails with ENOTCONN immediately. A mount that responds or hangs belongs to a running
 * daemon.
 */
const requireDead = async (mountpoint: string): Promise<void> => {
	const probe = await run('stat', ['-f', path.join(mountpoint, '.hekafs')], {
		timeoutMs: PROBE_TIMEOUT_MS,
	}).catch((error: unknown) => {
		if (getErrorCode(error) !== 'HEKAFS_TIMEOUT') throw error;
	});
	if (probe !== undefined && probe.exitCode !== 0) return;
	throw new HekafsError('HEKAFS_ALREADY_RUNNING', `another hekafsd serves ${mountpoint}`, {
		remedy: 'Stop the other hekafsd, or choose a different directory with --mountpoint.',
	});
};

/**
 * Unmounts the mounts of crashed daemons and prepares the directory. The caller must hold the instance locks.
 * @throws HekafsError HEKAFS_BUSY if another filesystem is mounted there; HEKAFS_ALREADY_RUNNING if a running hekafsd
 *   serves it; HEKAFS_MOUNTPOINT_NOT_EMPTY if the directory contains files.
 */
export const prepareOverlayMountpoint = async (
	mountpoint: string,
	log: (text: string) => void,
): Promise<void> => {
	for (let i = 0; i < 8; i++) {
		const mounted = findMount(mountpoint);
		if (mounted === undefined) break;
		// With a systemd automount, the overlay goes on top of the autofs mount, and the directory itself is inaccessible.
		if (mounted.type === 'autofs') return;
		if (mounted.type !== OVERLAY_TYPE) {
			throw new HekafsError('HEKAFS_BUSY', `${mounted.type} is mounted on ${mountpoint}`, {
				remedy: `Unmount it (umount ${mountpoint}), or choose a different directory with --mountpoint.`,
			});
		}
		await requireDead(mountpoint);
		forceUnmount(mountpoint);
	}
	await prepareMountPoint(mountpoint);
	excludeFromEtckeeper(mountpoint, log);
};
