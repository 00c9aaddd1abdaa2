/**
 * Has the self-heal daemon sweep the local brick's indices every few seconds, except in a quiet period with empty
 * indices. A sweep costs about twenty requests even then. The indices are watched instead, and a new entry ends the
 * quiet period.
 */
import {type FSWatcher, watch} from 'node:fs';
import {join} from 'node:path';
import {INDEX_NAMES, INDICES_DIRECTORY, isIndexEmpty} from '../../gluster/brick-tree.ts';
import {times} from '../../system/times.ts';
import {type Task, type TaskRunner, type TaskSchedule} from '../../system/util/tasks.ts';
import {type Activity} from '../activity.ts';

export interface HealIndexMonitorOptions {
	readonly activity: Activity;
	/** Returns the brick directory; undefined if this node has no brick. */
	readonly getDirectory: () => string | undefined;
	/** See `requestSweep`. */
	readonly requestSweep: () => Promise<void>;
}

export class HealIndexMonitor {
	readonly #options: HealIndexMonitorOptions;
	readonly #watchers: FSWatcher[] = [];
	#wasEmpty = false;

	constructor(options: HealIndexMonitorOptions) {
		this.#options = options;
	}

	/** Whether the indices are watched and empty, or there is no brick. `Activity.resumed` ends this state. */
	get isEmpty(): boolean {
		return this.#wasEmpty && this.#options.activity.isQuiet;
	}

	/** Returns the schedule of a job that has no work while `isEmpty`, and otherwise runs at the given interval. */
	schedule(getIntervalMs: () => number): Required<Omit<TaskSchedule, 'pauseMs'>> {
		return {
			on: [this.#options.activity.resumed],
			atLeastEveryMs: () => (this.isEmpty ? times.fallbackMs : getIntervalMs()),
		};
	}

	start(tasks: TaskRunner): Task {
		const schedule = this.schedule(() => this.#options.activity.scaleInterval(times.sweepMs));
		return tasks.run('watch or sweep the heal index', schedule, async () => this.#tick());
	}

	async #tick(): Promise<void> {
		const {activity, getDirectory, requestSweep} = this.#options;
		const directory = getDirectory();
		// The entry that ends a quiet period is usually a write in progress, which a sweep would only delay.
		const maySweep = directory !== undefined && !this.#wasEmpty;
		let isEmpty = false;
		try {
			isEmpty = activity.isQuiet && (directory === undefined || (await this.#watch(directory)));
		} finally {
			this.#wasEmpty = isEmpty;
			if (!isEmpty) this.#unwatch();
			if (!isEmpty && maySweep) await requestSweep();
		}
	}

	/**
	 * Renews the watches, since the brick's disk can be mounted again.
	 * @returns Whether the indices are empty.
	 */
	async #watch(directory: string): Promise<boolean> {
		const {record} = this.#options.activity;
		// `watch` resolves the path on the main thread, which must not wait for the disk. So this check comes first too.
		if (await isIndexEmpty(directory)) {
			this.#unwatch();
			for (const name of INDEX_NAMES)
				this.#watchers.push(
					watch(join(directory, INDICES_DIRECTORY, name), {persistent: false}, record).on('error', record),
				);
			if (await isIndexEmpty(directory)) return true;
		}
		record();
		return false;
	}

	#unwatch(): void {
		for (const watcher of this.#watchers.splice(0)) watcher.close();
	}
}
