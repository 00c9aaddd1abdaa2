/** Checks before a recovery that the copies fit, because a full disk would also stop this node's logs and mirror. */
import {stat, statfs} from 'node:fs/promises';
import {HekafsError} from '../../system/errors.ts';
import {classifySpace} from '../../membership/space.ts';

/** Covers the tar headers of an entry, or the last block of its file. */
const BYTES_PER_ENTRY = 4096;
const MIB = 2 ** 20;

/**
 * @param directories Each receives one copy of the source. One that does not exist yet is not checked.
 * @throws HekafsError HEKAFS_NO_SPACE.
 */
export const requireSpace = async (
	directories: readonly string[],
	{entries, bytes}: {readonly entries: number; readonly bytes: number},
): Promise<void> => {
	const neededByDevice = new Map<number, number>();
	for (const directory of directories) {
		const found = await stat(directory).catch(() => undefined);
		if (found === undefined) continue;
		const needed = (neededByDevice.get(found.dev) ?? 0) + bytes + entries * BYTES_PER_ENTRY;
		neededByDevice.set(found.dev, needed);
		const {freeBytes} = classifySpace(await statfs(directory));
		if (freeBytes < needed)
			throw new HekafsError(
				'HEKAFS_NO_SPACE',
				`the recovery needs ${Math.ceil(needed / MIB)} MiB on the disk of ${directory}, which has ${Math.floor(freeBytes / MIB)} MiB free`,
				{remedy: 'Nothing was changed. Free some space, or recover on another node.'},
			);
	}
};
