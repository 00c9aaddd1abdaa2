/** Persists the journal's counter across restarts. Values are reserved in blocks, so that none is used twice. */
import {readFileSync} from 'node:fs';
import path from 'node:path';
import * as z from 'zod';
import {decodeJson, encodeJson} from '../../membership/decode.ts';
import {replaceFileAsync, replaceOrOverwriteFile} from '../../system/util/replace-file.ts';

const FILE = 'journal.json';
const MAX_BYTES = 4096;
/** Size of a reserved block. A crash leaves up to this many values unused. */
const RESERVE = 1 << 16;

const schema = z.object({format: z.literal(1), next: z.int().nonnegative(), clean: z.boolean()});
type CounterState = z.infer<typeof schema>;

const read = (file: string): CounterState | undefined => {
	try {
		const decoded = decodeJson(readFileSync(file), schema, MAX_BYTES);
		return decoded.ok ? decoded.value : undefined;
	} catch {
		return undefined;
	}
};

/** Works on a full disk too: the node keeps running through the other servers, and may have been restarted. */
const write = (file: string, state: CounterState): void => replaceOrOverwriteFile(file, encodeJson(state));

/** The counter reservation of one run of hekafsd, stored in the state directory. */
export class JournalCounter {
	readonly #file: string;
	/** This run's counters start after this value. */
	readonly start: number;
	/** Whether the previous run shut down cleanly; true for the first run. */
	readonly cleanly: boolean;
	#reserved: number;
	#isReserving = false;

	/**
	 * @param directory hekafsd's `--state` directory.
	 * @param nowMs Lower bound for `start`, in case the file is outdated, as after a rollback of the machine. It exceeds
	 *   all used values, because fewer than one is used per millisecond.
	 * @throws The system error if the reservation cannot be written.
	 */
	constructor(directory: string, nowMs: number = Date.now()) {
		this.#file = path.join(directory, FILE);
		const state = read(this.#file);
		this.start = Math.max(state?.next ?? 0, nowMs);
		this.cleanly = state?.clean ?? true;
		this.#reserved = this.start + RESERVE;
		write(this.#file, {format: 1, next: this.#reserved, clean: false});
	}

	/** Extends the reservation when half of it is used. Call this regularly with the last counter used. Never rejects. */
	async reserveAhead(counter: number): Promise<void> {
		if (counter < this.#reserved - RESERVE / 2 || this.#isReserving) return;
		this.#isReserving = true;
		try {
			await replaceFileAsync(this.#file, encodeJson({format: 1, next: counter + RESERVE, clean: false}));
			this.#reserved = counter + RESERVE;
		} catch {
			// The disk is full or read-only. The next call retries, and a new run never starts below the current time.
		}
		this.#isReserving = false;
	}

	/** Restores the previous state if this run did not start after all. */
	undo(): void {
		write(this.#file, {format: 1, next: this.start, clean: this.cleanly});
	}

	/** Records a clean shutdown. Call this once all records are written. */
	close(counter: number): void {
		write(this.#file, {format: 1, next: counter, clean: true});
	}
}
