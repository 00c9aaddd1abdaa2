/** Keeps the journal's counter over restarts. Numbers are reserved ahead, so that none is used twice. */
import {readFileSync} from 'node:fs';
import path from 'node:path';
import * as z from 'zod';
import {decodeJson, encodeJson} from '../membership/decode.ts';
import {replaceFileOnAnyDisk} from '../util/replace-file.ts';

const FILE = 'journal.json';
const MAX_BYTES = 4096;
/** Numbers reserved ahead; a run that was cut off leaves up to so many unused. */
const RESERVE = 1 << 16;

const schema = z.object({format: z.literal(1), next: z.int().nonnegative(), clean: z.boolean()});
type Kept = z.infer<typeof schema>;

const read = (file: string): Kept | undefined => {
	try {
		const decoded = decodeJson(readFileSync(file), schema, MAX_BYTES);
		return decoded.ok ? decoded.value : undefined;
	} catch {
		return undefined;
	}
};

/** Also on a full disk: this node goes on through the other servers, and may have been restarted. */
const write = (file: string, kept: Kept): void => replaceFileOnAnyDisk(file, encodeJson(kept));

export class JournalCounter {
	readonly #file: string;
	/** This run's numbers begin after this one. */
	readonly start: number;
	/** Whether the previous run ended regularly; true for the first one. */
	readonly cleanly: boolean;
	#reserved: number;

	/**
	 * @param directory hekafsd's --state
	 * @param nowMs the lowest first number of a run. It is above all used numbers, of which there are fewer than one a millisecond. The file
	 * may be older than the last run, as after a rollback of the machine
	 */
	constructor(directory: string, nowMs: number = Date.now()) {
		this.#file = path.join(directory, FILE);
		const kept = read(this.#file);
		this.start = Math.max(kept?.next ?? 0, nowMs);
		this.cleanly = kept?.clean ?? true;
		this.#reserved = this.start + RESERVE;
		write(this.#file, {format: 1, next: this.#reserved, clean: false});
	}

	/** To be called regularly with the last number used. */
	used(counter: number): void {
		if (counter < this.#reserved - RESERVE / 2) return;
		try {
			write(this.#file, {format: 1, next: counter + RESERVE, clean: false});
		} catch {
			// A disk that went read-only. The next call tries again, and a run begins no earlier than its clock.
			return;
		}
		this.#reserved = counter + RESERVE;
	}

	/** Restores the state before this run, which did not begin after all. */
	undo(): void {
		write(this.#file, {format: 1, next: this.start, clean: this.cleanly});
	}

	/** To be called when the run has ended and its records are written. */
	close(counter: number): void {
		write(this.#file, {format: 1, next: counter, clean: true});
	}
}
