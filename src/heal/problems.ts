/** The problems of a node that a probe does not show. */
import {type Reason} from '../membership/reason.ts';

export type ProblemSource =
	| 'brick'
	| 'calls'
	| 'disk'
	| 'heal-stalled'
	| 'history'
	| 'mirror'
	| 'mount'
	| 'port'
	| 'scrub'
	| 'split-brain';

/** Replaces the problem of one source; undefined clears it. */
export type ProblemSetter = (reason: Reason | undefined) => void;

/** Holds at most one problem per source. All parts can read it, but only the source's owner can change it. */
export class Problems {
	readonly #reasons = new Map<ProblemSource, Reason>();
	readonly #claimed = new Set<ProblemSource>();

	/** Makes the caller the owner of a source. @throws If the source has an owner. */
	claim(source: ProblemSource): ProblemSetter {
		if (this.#claimed.has(source)) throw new Error(`BUG: the problem source ${source} has two owners`);
		this.#claimed.add(source);
		return reason => {
			if (reason === undefined) this.#reasons.delete(source);
			else this.#reasons.set(source, reason);
		};
	}

	has(source: ProblemSource): boolean {
		return this.#reasons.has(source);
	}

	get(source: ProblemSource): Reason | undefined {
		return this.#reasons.get(source);
	}

	/** Lists the problems, oldest first. */
	values(): readonly Reason[] {
		return [...this.#reasons.values()];
	}
}
