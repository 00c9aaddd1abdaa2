/** Tracks which records of another member have arrived, by a hint or through its journal. Pure. */
import {REORDER_WINDOW} from '../journal/gaps.ts';

/** The received counters of one run of hekafsd. */
export class ReceivedCounters {
	/** See `Hint.start`. */
	readonly start: number;
	/** The highest counter that the member has announced. */
	announced: number;
	#upTo: number;
	/** The counters after a gap. */
	readonly #above = new Set<number>();

	/** @param journaled The highest counter that has been read from the member's journal. */
	constructor(start: number, journaled: number) {
		this.start = this.announced = start;
		this.#upTo = Math.max(start, journaled);
	}

	/** All counters up to this one have arrived. */
	get upTo(): number {
		return this.#upTo;
	}

	/** Adds a hint's counter unless that leaves a gap, so that records stay in order. Returns whether it was added. */
	addHinted(counter: number): boolean {
		return counter === this.#upTo + 1 && this.addJournaled(counter);
	}

	/** Adds a counter from the journal. Returns false if it has arrived before. */
	addJournaled(counter: number): boolean {
		if (counter <= this.start) return true;
		if (counter <= this.#upTo || this.#above.has(counter)) return false;
		this.#above.add(counter);
		// A record that is this far behind was dropped.
		if (counter - REORDER_WINDOW > this.#upTo) {
			this.#upTo = counter - REORDER_WINDOW;
			for (const each of this.#above) if (each <= this.#upTo) this.#above.delete(each);
		}
		while (this.#above.delete(this.#upTo + 1)) this.#upTo++;
		return true;
	}
}
