/**
 * Names that the backing lacked a moment ago. Programs look up the same optional files again and again, and each lookup would ask all
 * servers. The kernel's negative dentries can't be dropped at once (freshness.ts), these notes can. (ADR-0065)
 */
import {type Freshness} from './freshness.ts';
import {type NameNote, type NameThere, NotedNames} from './noted-names.ts';
import {msSince} from '../steady-clock.ts';

/** Another node may make the name meanwhile. The kernel's own negative dentry adds to this; both end long before the second of ADR-0017. */
export const ABSENT_KEPT_MS = 300;

/**
 * Only names that are looked up repeatedly for this long are remembered. A user who looked once or twice may have another node make the
 * name, and use it at once; for rm(1) the kernel sends the same LOOKUP as for stat(1). (ADR-0071)
 */
export const SOUGHT_MS = 500;

/** Lookups of a name that are further apart begin anew. */
export const AGAIN_WITHIN_MS = 400;

const isSought = ({since, at}: NameNote): boolean => msSince(since, at) >= SOUGHT_MS;

/** One thread's view. */
export class Absentees {
	readonly #names: NotedNames;
	readonly #freshness: Pick<Freshness, 'isShared' | 'namesAreCurrent' | 'namesEpoch' | 'nowMs'>;

	/** @param buffer of `createNotedNames` */
	constructor(buffer: SharedArrayBuffer, freshness: Freshness) {
		this.#names = new NotedNames(buffer);
		this.#freshness = freshness;
	}

	has(there: NameThere): boolean {
		const {isShared, namesEpoch, nowMs} = this.#freshness;
		const note = isShared ? this.#names.get(there) : undefined;
		if (note?.epoch !== namesEpoch) return false;
		return msSince(note.at, nowMs) < ABSENT_KEPT_MS && isSought(note);
	}

	/** Notes that the backing has answered ENOENT since the request began. @returns whether the name is remembered as absent */
	add(there: NameThere): boolean {
		const {isShared, namesAreCurrent, namesEpoch, nowMs} = this.#freshness;
		if (!isShared || !namesAreCurrent) return false;
		const note = this.#names.get(there);
		// Lookups that were answered from memory have left no note.
		const isAgain =
			note !== undefined && msSince(note.at, nowMs) < AGAIN_WITHIN_MS + (isSought(note) ? ABSENT_KEPT_MS : 0);
		this.#names.note(there, namesEpoch, nowMs, isAgain ? note.since : nowMs);
		return this.has(there);
	}
}
