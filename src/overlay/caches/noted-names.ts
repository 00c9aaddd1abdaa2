/** Names about which a thread has noted something a moment ago, in memory that all threads share. */
import {msSince} from '../../util/steady-clock.ts';
import {type Freshness} from './freshness.ts';
import {SharedLock} from '../tables/shared-lock.ts';

/** Names at a time; a power of two. */
const SLOTS = 1024;
/** A name may be in one of so many slots, and replaces the oldest. With one, ten of a hundred names pushed each other out. */
const WAYS = 8;
/** Longer names are not noted. */
const NAME_BYTES = 64;

const LOCK = 0;
const HEADER = 1;
const EPOCH = 0;
const NOTED_AT = 1;
const PARENT = 2;
const REUSE = 3;
/** 0: the slot was never used. */
const LENGTH = 4;
const SINCE = 5;
const NAME = 6;
const WORDS = NAME + NAME_BYTES / Int32Array.BYTES_PER_ELEMENT;

export const createNotedNames = (): SharedArrayBuffer =>
	new SharedArrayBuffer((HEADER + SLOTS * WORDS) * Int32Array.BYTES_PER_ELEMENT);

/** A name in a directory that the kernel knows. */
export interface NameThere {
	readonly parent: number;
	/** The reuse number of the directory's node, so that a later directory with that node number is told apart. */
	readonly reuse: number;
	readonly name: Buffer;
}

/** The note on a name. Times are in ms, as 32-bit numbers that wrap. */
export interface NameNote {
	readonly epoch: number;
	readonly at: number;
	/** Since when the name has been noted again and again. */
	readonly since: number;
}

/** Where the first of the name's slots begins. */
const setOf = ({parent, name}: NameThere): number => {
	let hash = Math.imul(parent, 0x9e3779b1) | 1;
	for (const byte of name) hash = Math.imul(hash ^ byte, 0x01000193);
	return HEADER + ((hash ^ (hash >>> 15)) & (SLOTS - WAYS)) * WORDS;
};

/** One thread's view. */
export class NotedNames {
	readonly #cells: Int32Array;
	readonly #bytes: Buffer;
	readonly #lock: SharedLock;

	/** @param buffer of `createNotedNames` */
	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer);
		this.#bytes = Buffer.from(buffer);
		this.#lock = new SharedLock(this.#cells, LOCK);
	}

	/** @returns undefined: the name was not noted, or another one has replaced it */
	get(there: NameThere): NameNote | undefined {
		const cells = this.#cells;
		return this.#lock.run(() => {
			const at = this.#find(there);
			return at === 0
				? undefined
				: {epoch: cells[at + EPOCH]!, at: cells[at + NOTED_AT]!, since: cells[at + SINCE]!};
		});
	}

	/** Times as in `NameNote`. */
	note(there: NameThere, epoch: number, nowMs: number, since = nowMs): void {
		const {parent, reuse, name} = there;
		if (name.length > NAME_BYTES) return;
		const cells = this.#cells;
		this.#lock.run(() => {
			const at = this.#find(there) || this.#oldest(there, nowMs);
			cells.set([epoch, nowMs, parent, reuse, name.length, since], at);
			name.copy(this.#bytes, (at + NAME) * Int32Array.BYTES_PER_ELEMENT);
		});
	}

	/** The caller holds the lock. @returns where the name's slot begins; 0: it has none */
	#find(there: NameThere): number {
		const first = setOf(there);
		for (let at = first; at < first + WAYS * WORDS; at += WORDS) if (this.#has(there, at)) return at;
		return 0;
	}

	#oldest(there: NameThere, nowMs: number): number {
		const cells = this.#cells;
		const ageOf = (at: number): number =>
			cells[at + LENGTH] === 0 ? Infinity : msSince(cells[at + NOTED_AT]!, nowMs);
		const first = setOf(there);
		let oldest = first;
		for (let at = first; at < first + WAYS * WORDS; at += WORDS) if (ageOf(at) > ageOf(oldest)) oldest = at;
		return oldest;
	}

	#has({parent, reuse, name}: NameThere, at: number): boolean {
		const cells = this.#cells;
		const start = (at + NAME) * Int32Array.BYTES_PER_ELEMENT;
		return (
			cells[at + LENGTH] === name.length &&
			cells[at + PARENT] === parent &&
			cells[at + REUSE] === reuse &&
			name.compare(this.#bytes, start, start + name.length) === 0
		);
	}
}

// Names that the backing lacked a moment ago. Programs look up the same optional files again and again, and each lookup would ask all
// servers. The kernel's negative dentries can't be dropped at once (freshness.ts), these notes can. (ADR-0017)

/** Another node may make the name meanwhile. The kernel's own negative dentry adds to this; both end long before the second of ADR-0017. */
export const ABSENT_KEPT_MS = 300;

/**
 * Only names that are looked up repeatedly for this long are remembered. A user who looked once or twice may have another node make the
 * name, and use it at once; for rm(1) the kernel sends the same LOOKUP as for stat(1). (ADR-0017)
 */
export const SOUGHT_MS = 500;

/** Lookups of a name that are further apart begin anew. */
export const AGAIN_WITHIN_MS = 400;

const isSought = ({since, at}: NameNote): boolean => msSince(since, at) >= SOUGHT_MS;

/** One thread's view. */
export class NegativeLookups {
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

// Names for which the servers were asked since the last lock on this node. The private mount's dentries for them are no older than that
// lock, so the servers need not be asked again. (ADR-0017)

type Locks = Pick<Freshness, 'locks' | 'locksAtBegin' | 'nowMs'>;

/** One thread's view. */
export class RevalidatedNames {
	readonly #names: NotedNames;
	readonly #freshness: Locks;

	/** @param buffer of `createNotedNames` */
	constructor(buffer: SharedArrayBuffer, freshness: Locks) {
		this.#names = new NotedNames(buffer);
		this.#freshness = freshness;
	}

	has(there: NameThere): boolean {
		return this.#names.get(there)?.epoch === this.#freshness.locks;
	}

	/** Notes that the servers were asked. @param locks `Freshness.locks` from before the question */
	add(there: NameThere, locks: number): void {
		this.#names.note(there, locks, this.#freshness.nowMs);
	}

	/** Notes a name that the current request has made, which counts as a lock itself. Not if another lock came meanwhile: it may be newer. */
	made(there: NameThere): void {
		const {locks, locksAtBegin} = this.#freshness;
		if (locks === ((locksAtBegin + 1) | 0)) this.add(there, locks);
	}
}
