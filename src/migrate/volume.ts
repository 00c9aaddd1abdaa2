/** Runs the migration of the volume as soon as it is writable: after the start, and again after a recovery. */
import {type ControllerState} from '../heal/controller-state.ts';
import {formatLineageId} from '../membership/server-set.ts';
import {HISTORY_LOCK_PATH, type History} from '../store/history/history.ts';
import {HISTORY_MIN_FREE_BYTES, historyNoSpaceError, readFreeBytes} from '../store/history/space.ts';
import {createHistoryDirectory} from '../store/history/store.ts';
import {isRetryable} from '../store/availability.ts';
import {asMutation, mayWrite} from '../store/node.ts';
import {type Backing, bindBackingCalls} from '../system/backing/backing.ts';
import {HekafsError} from '../system/errors.ts';
import {times} from '../system/times.ts';
import {type Task} from '../system/util/tasks.ts';
import {pollUntil} from '../system/util/wait.ts';
import {findOldHistory, importOldHistory} from './old-history.ts';

const CALL_TIMEOUT_MS = 10_000;
/** Another node may be importing, or checking the history. */
const LOCK_WAIT = {intervalMs: 200, timeoutMs: 120_000};

/** Dependencies of `VolumeMigration`. */
export interface VolumeMigrationOptions {
	readonly node: ControllerState;
	readonly history: Pick<History, 'startedMs' | 'requestCheck'>;
}

/** Every node runs one, so that none answers a query before the import. Without old files it lists two directories. */
export class VolumeMigration {
	readonly #options: VolumeMigrationOptions;
	/** The volumes that have no old files, as `#getVolumeId` names them. */
	readonly #migrated = new Set<string>();
	#task: Task | undefined;

	constructor(options: VolumeMigrationOptions) {
		this.#options = options;
	}

	/** Starts the background task. */
	start(): void {
		const {tasks, gateChanged} = this.#options.node;
		const atLeastEveryMs = (): number => (this.#isDue ? times.fallbackMs : Infinity);
		this.#task = tasks.run('migrate the history', {on: [gateChanged], atLeastEveryMs}, async () =>
			this.#run(),
		);
		this.#task.wake();
	}

	/** Resolves when the migration has succeeded, has failed once more, or cannot run now. Never rejects. */
	async settle(): Promise<void> {
		if (this.#isDue) await this.#task?.runNow();
	}

	#getVolumeId(): string {
		const set = this.#options.node.current?.set;
		return set === undefined ? 'local' : formatLineageId(set);
	}

	get #isDue(): boolean {
		const {node} = this.#options;
		// A node that defers a switch has a fenced mount.
		return mayWrite(node, false) && !node.switching.isDeferred && !this.#migrated.has(this.#getVolumeId());
	}

	async #run(): Promise<void> {
		if (!this.#isDue) return;
		const [volume, backing] = [this.#getVolumeId(), this.#options.node.current!.backingFor('migration')];
		try {
			if ((await findOldHistory(bindBackingCalls(backing, () => CALL_TIMEOUT_MS))) !== undefined)
				await this.#import(backing);
			this.#migrated.add(volume);
		} catch (error) {
			// The control loop reports an unavailable mount.
			if (!isRetryable(error)) throw error;
		}
	}

	async #import(backing: Backing): Promise<void> {
		const {node, history} = this.#options;
		// Each call is a mutation of its own, so that a long import delays no switch (invariant P1).
		const call: Backing['call'] = async (...args) => {
			if (!mayWrite(node, false)) throw new HekafsError('HEKAFS_MOUNT_LOST', 'writes are refused');
			return asMutation(node, async () => backing.call(...args));
		};
		const files = bindBackingCalls({call}, () => CALL_TIMEOUT_MS);
		await createHistoryDirectory(files);
		if (!(await pollUntil(async () => files.tryLock(HISTORY_LOCK_PATH), {...LOCK_WAIT, clock: node.ports})))
			throw new HekafsError('HEKAFS_BUSY', 'another node is checking the history');
		try {
			await importOldHistory({
				files,
				self: node.self,
				startedMs: history.startedMs,
				async requireSpace(bytes) {
					if ((await readFreeBytes(backing, CALL_TIMEOUT_MS)) - bytes < HISTORY_MIN_FREE_BYTES)
						throw historyNoSpaceError();
				},
				log: node.ports.log,
			});
		} finally {
			await backing.call('unlock', [HISTORY_LOCK_PATH], {timeoutMs: CALL_TIMEOUT_MS});
		}
		// The check applies the limits and the purges, and repairs the gaps.
		history.requestCheck();
	}
}
