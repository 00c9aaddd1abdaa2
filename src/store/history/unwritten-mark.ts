/** Persists that this node has events in memory only, for the cases in which no announcement shows that. */
import {readFileSync} from 'node:fs';
import {rm} from 'node:fs/promises';
import path from 'node:path';
import pLimit from 'p-limit';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {unrefClock, withTimeout} from '../../system/util/wait.ts';

/** A node with a stalled disk keeps writing through the servers, so its announcements cannot wait for the file. */
const WRITE_WAIT_MS = 1000;

/** The file `history-unwritten` in the state directory, which is updated in the background. No method throws. */
export class UnwrittenMark {
	readonly #file: string;
	/** The time in the file that the previous run has left, in ms since the epoch; undefined if there was none. */
	readonly inheritedMs: number | undefined;
	readonly #lock = pLimit(1);
	#exists: boolean;
	#wantedMs: number | undefined;
	#lastUpdate = Promise.resolve();

	/** @param directory hekafsd's `--state` directory. */
	constructor(directory: string) {
		this.#file = path.join(directory, 'history-unwritten');
		try {
			this.inheritedMs = Number(readFileSync(this.#file, 'latin1')) || 0;
		} catch {
			this.inheritedMs = undefined;
		}
		this.#exists = this.inheritedMs !== undefined;
		this.#wantedMs = this.inheritedMs;
	}

	/**
	 * Creates the file unless it exists.
	 * @param sinceMs The cluster time of the oldest unwritten event.
	 * @returns Resolves when that is done or has failed, or after a second.
	 */
	async set(sinceMs: number): Promise<void> {
		return this.#update(sinceMs);
	}

	/** Starts to remove the file. */
	clear(): void {
		void this.#update(undefined);
	}

	async #update(sinceMs: number | undefined): Promise<void> {
		this.#wantedMs = sinceMs;
		if (this.#lock.pendingCount === 0) {
			const written = this.#lock(async () => this.#write());
			this.#lastUpdate = withTimeout(written, WRITE_WAIT_MS, () => undefined, unrefClock);
		}
		return this.#lastUpdate;
	}

	/** Waits for all updates, without a time limit. */
	async drain(): Promise<void> {
		// `#update` relies on every queued task to write.
		await this.#lock(async () => this.#write());
	}

	async #write(): Promise<void> {
		const sinceMs = this.#wantedMs;
		if (this.#exists === (sinceMs !== undefined)) return;
		try {
			if (sinceMs === undefined) await rm(this.#file, {force: true});
			else await replaceFileAsync(this.#file, `${Math.floor(sinceMs)}\n`);
			this.#exists = sinceMs !== undefined;
		} catch {
			// The disk is full or failing, and the next update tries again. A file that stays only causes a needless gap.
		}
	}
}
