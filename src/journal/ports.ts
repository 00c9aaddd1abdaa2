/** What the journal needs of the rest of hekafsd: the node, the overlay, and the files that it keeps in the filesystem itself. */
import {setTimeout as delay} from 'node:timers/promises';
import {type Backing, type Directory} from '../backing/backing.ts';
import {errorCodeOf, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {type Gate} from '../membership/gate.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Pace} from '../util/repeat.ts';

/** Described in src/heal/controller-state.ts. */
export interface JournalNode {
	readonly self: NodeUuid;
	readonly ports: {readonly gate: Gate; readonly log: (text: string) => void};
	readonly current: {readonly generation: number; backingOf(user: 'journal'): Backing} | undefined;
	readonly switching: {readonly isDeferred: boolean};
	askingPaceOf(everyMs: number): number;
	paced(pace: Pace): () => Pace;
}

/** Described in src/overlay/tables/: the ring of records that requests leave. */
export interface JournalOverlay {
	readonly records: {
		readonly counter: number;
		readonly dropped: number;
		readonly asked: number;
		drain(): readonly Buffer[];
		release(): void;
		written(question: number): void;
		untilPushed(): Promise<void>;
		untilAsked(question: number): Promise<void>;
	};
}

/** The calls that the journal and the history make in a mount. */
export type JournalFiles = Pick<
	Directory,
	| 'append'
	| 'entries'
	| 'keep'
	| 'listAgain'
	| 'mkdir'
	| 'read'
	| 'readAt'
	| 'remove'
	| 'removeIfSame'
	| 'stateAgain'
	| 'states'
	| 'touch'
	| 'writeAtomic'
>;

const AGAIN_AFTER_MS = 200;
const NOT_NOW: ReadonlySet<HekafsErrorCode | undefined> = new Set<HekafsErrorCode>([
	'HEKAFS_MOUNT_LOST',
	'HEKAFS_TIMEOUT',
	'HEKAFS_NOT_RUNNING',
]);

/** Whether an error is one of the whole filesystem, not of one file. */
export const isNotNow = (error: unknown): boolean => NOT_NOW.has(errorCodeOf(error));

/**
 * Reads journals or history for a user. Waits for a mount that is just coming; if none comes, the error says what to do.
 * @param files undefined while nothing is mounted
 * @param untilMs by performance.now(): retries until then
 * @throws HekafsError HEKAFS_MOUNT_LOST when the filesystem can't be read; else what `read` throws
 */
export const whenReadable = async <T>(
	files: () => JournalFiles | undefined,
	read: (files: JournalFiles) => Promise<T>,
	untilMs: number,
): Promise<T> => {
	for (;;) {
		const now = files();
		try {
			if (now !== undefined) return await read(now);
		} catch (error) {
			if (!isNotNow(error)) throw error;
		}
		if (performance.now() >= untilMs)
			throw new HekafsError(
				'HEKAFS_MOUNT_LOST',
				"the journal and the history can't be read now: they lie in the filesystem itself, which needs a quorum of the config servers",
				{remedy: 'Which servers are missing, and what to do, tells: hfs_config status'},
			);
		await delay(AGAIN_AFTER_MS);
	}
};
