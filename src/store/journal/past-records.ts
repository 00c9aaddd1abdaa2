/** Replays the journals in the background after a start that has resumed from saved positions (ADR-0025). */
import pLimit from 'p-limit';
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {getSystemCode} from '../../system/posix/errno.ts';
import {times} from '../../system/times.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {type SegmentItem} from './format.ts';
import {type JournalFiles} from './ports.ts';
import {JournalTailer} from './tailer.ts';

/**
 * The repairs track old renames, and a deployment may still ask about a recent transaction. The replay continues to the
 * end of each journal, so that an old record never displaces a later one in a tracker.
 */
export class PastRecords {
	readonly #tailer: JournalTailer;
	readonly #readLock = pLimit(1);
	readonly #task: Task;

	/** Starts the replay. `files` returns undefined while the filesystem cannot be read. */
	constructor(
		tasks: TaskRunner,
		files: () => JournalFiles | undefined,
		onEntries: (node: NodeUuid, entries: readonly SegmentItem[]) => void,
	) {
		const tailer = (this.#tailer = new JournalTailer({files, onlyOnce: () => false, onEntries}));
		const atLeastEveryMs = (): number => (tailer.isCaughtUp ? Infinity : times.tickMs);
		this.#task = tasks.run('replay the journals', {atLeastEveryMs}, async () => this.read());
		this.#task.wake();
	}

	/** Resolves when the replay is complete, or has failed with the mount. The next call continues it. */
	async read(): Promise<void> {
		try {
			await this.#readLock(async () => (this.#tailer.isCaughtUp ? undefined : this.#tailer.tick()));
		} catch (error) {
			// The control loop reports a lost mount.
			if (!(error instanceof HekafsError) && getSystemCode(error) === undefined) throw error;
		}
	}

	stop(): void {
		void this.#task.stop();
	}
}
