/** Normalizes user-supplied paths in the config filesystem. */
import {posix} from 'node:path';
import {HekafsError} from '../errors.ts';

/**
 * Converts a path to one relative to the filesystem's root.
 * @param input An absolute path below the mount point, or a path relative to it.
 * @returns The path without a leading slash; empty for the root itself.
 * @throws HekafsError HEKAFS_USAGE if the path is outside the mount point.
 */
export const toRootRelativePath = (input: string, mountpoint: string): string => {
	const clean = posix.normalize(input).replace(/(.)\/+$/, '$1');
	const inside = posix.isAbsolute(clean) ? posix.relative(mountpoint, clean) : clean;
	if (inside === '..' || inside.startsWith('../'))
		throw new HekafsError('HEKAFS_USAGE', `${input} is not below ${mountpoint}`, {
			remedy: `Use an absolute path below ${mountpoint}, or a path relative to it.`,
		});
	return inside === '.' ? '' : inside;
};
