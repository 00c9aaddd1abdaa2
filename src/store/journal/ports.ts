/** The interfaces through which the journal uses the node, the overlay and its own files. */
import {type Backing, type BackingCalls} from '../../system/backing/backing.ts';
import {getErrorCode, HekafsError, type HekafsErrorCode} from '../../system/errors.ts';
import {realClock, sleep} from '../../system/util/wait.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type StoreNode} from '../node.ts';

/** The subset of the controller state that the journal uses; see src/heal/controller-state.ts. */
export interface JournalNode extends StoreNode {
	readonly self: NodeUuid;
	readonly current: {readonly generation: number; backingFor(user: 'journal'): Backing} | undefined;
	readonly switching: {readonly isDeferred: boolean};
	scaleProbeInterval(intervalMs: number): number;
}

/** Described in src/overlay/tables/: the ring of records that requests leave. */
export interface JournalOverlay {
	readonly records: {
		readonly counter: number;
		readonly dropped: number;
		nextCounter(): number;
		push(record: Buffer): void;
		drain(): readonly Buffer[];
		release(): void;
		untilPushed(): Promise<void>;
	};
}

/** The calls that the journal makes in a mount. */
export type JournalFiles = Pick<
	BackingCalls,
	| 'append'
	| 'list'
	| 'listCached'
	| 'listEach'
	| 'mkdir'
	| 'read'
	| 'readTails'
	| 'readTimes'
	| 'completeRemovals'
	| 'remove'
	| 'removeIfSame'
	| 'states'
	| 'touch'
	| 'writeAtomic'
>;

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
