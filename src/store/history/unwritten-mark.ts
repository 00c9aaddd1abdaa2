/** Persists that this node has events in memory only, for the cases in which no announcement shows that. */
import {readFileSync, rmSync} from 'node:fs';
import path from 'node:path';
import {replaceOrOverwriteFile} from '../../system/util/replace-file.ts';

/** The file `history-unwritten` in the state directory. No method throws. */
export class UnwrittenMark {
	readonly #file: string;
	/** The time in the file that the previous run has left, in ms since the epoch; undefined if there was none. */
	readonly inheritedMs: number | undefined;
	#exists: boolean;

	/** @param directory hekafsd's `--state` directory. */
	constructor(directory: string) {
		this.#file = path.join(directory, 'history-unwritten');
		try {
			this.inheritedMs = Number(readFileSync(this.#file, 'latin1')) || 0;
		} catch {
			this.inheritedMs = undefined;
		}
		this.#exists = this.inheritedMs !== undefined;
	}

	/** Creates the file unless it exists. @param sinceMs The cluster time of the oldest unwritten event. */
	set(sinceMs: number): void {
		if (this.#exists) return;
		try {
			replaceOrOverwriteFile(this.#file, `${Math.floor(sinceMs)}\n`);
			this.#exists = true;
		} catch {
			// The disk is full or failing. The next call tries again.
		}
	}

	/** Removes the file. */
	clear(): void {
		if (!this.#exists) return;
		try {
			rmSync(this.#file, {force: true});
			this.#exists = false;
		} catch {
			// A file that stays only causes a needless gap.
		}
	}
}
