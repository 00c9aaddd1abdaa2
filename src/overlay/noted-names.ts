/** Names about which a thread has noted something a moment ago, in memory that all threads share. */
import {SharedLock} from './shared-lock.ts';
import {msSince} from '../steady-clock.ts';

/** Names at a time; a power of two. Another name in the same slot replaces the first. */
const SLOTS = 1024;
/** Longer names are not noted. */
const NAME_BYTES = 64;
/** A name that is noted again within this time counts as noted without a break. Longer than an absent name is remembered. */
const AGAIN_WITHIN_MS = 400;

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
	/** When the name was first noted, without a long pause since. */
	readonly since: number;
}

const slotOf = ({parent, name}: NameThere): number => {
	let hash = Math.imul(parent, 0x9e3779b1) | 1;
	for (const byte of name) hash = Math.imul(hash ^ byte, 0x01000193);
	return HEADER + ((hash ^ (hash >>> 15)) & (SLOTS - 1)) * WORDS;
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
		const at = slotOf(there);
		return this.#lock.run(() =>
			this.#has(there, at)
				? {epoch: cells[at + EPOCH]!, at: cells[at + NOTED_AT]!, since: cells[at + SINCE]!}
				: undefined,
		);
	}

	/** @param nowMs 32 bits */
	note(there: NameThere, epoch: number, nowMs: number): void {
		const {parent, reuse, name} = there;
		if (name.length > NAME_BYTES) return;
		const cells = this.#cells;
		const at = slotOf(there);
		this.#lock.run(() => {
			const isAgain = this.#has(there, at) && msSince(cells[at + NOTED_AT]!, nowMs) < AGAIN_WITHIN_MS;
			const since = isAgain ? cells[at + SINCE]! : nowMs;
			cells.set([epoch, nowMs, parent, reuse, name.length, since], at);
			name.copy(this.#bytes, (at + NAME) * Int32Array.BYTES_PER_ELEMENT);
		});
	}

	/** Whether the slot holds that name. The caller holds the lock. */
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
