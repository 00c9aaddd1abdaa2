/** Tells a temporarily unavailable filesystem from the failure of one file, and waits for it. */
import {getErrorCode, HekafsError, type HekafsErrorCode} from '../system/errors.ts';
import {realClock, sleep} from '../system/util/wait.ts';

const RETRY_MS = 200;
const RETRYABLE: ReadonlySet<HekafsErrorCode | undefined> = new Set<HekafsErrorCode>([
	'HEKAFS_MOUNT_LOST',
	'HEKAFS_TIMEOUT',
	'HEKAFS_NOT_RUNNING',
]);

/** Whether an error means that the whole filesystem is temporarily unavailable, as opposed to one file. */
export const isRetryable = (error: unknown): boolean => RETRYABLE.has(getErrorCode(error));

/**
 * Runs a read of the journals or the history for a user, and retries while the filesystem is unavailable.
 * @param files Returns undefined while nothing is mounted.
 * @param untilMs Retry deadline, by `clock`.
 * @throws HekafsError HEKAFS_MOUNT_LOST after the deadline; any non-retryable error from `read`.
 */
export const whenReadable = async <Files, T>(
	files: () => Files | undefined,
	read: (files: Files) => Promise<T>,
	untilMs: number,
	clock = realClock,
): Promise<T> => {
	for (;;) {
		const current = files();
		try {
			if (current !== undefined) return await read(current);
		} catch (error) {
			if (!isRetryable(error)) throw error;
		}
		if (clock.now() >= untilMs)
			throw new HekafsError(
				'HEKAFS_MOUNT_LOST',
				'cannot read the journal and the history: they are stored in the filesystem, which needs a quorum of config servers',
				{remedy: 'To see which servers are down, run: hfs_config status'},
			);
		await sleep(clock, RETRY_MS);
	}
};
