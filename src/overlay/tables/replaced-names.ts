/**
 * The names that users have just removed. install(1), tar(1), git(1) and mv(1) replace a file by removing its name and
 * creating it again, so refusing the second step would lose the file (invariants P13 and P24).
 */
import {crc32} from 'node:zlib';
import {monotonicMs} from '../../system/util/steady-clock.ts';

/** Longer than a request can wait for the servers by default. */
const REPLACE_WITHIN_MS = 30_000;
const CAPACITY = 4096;

const KEY = 0;
const FORMER_SIZE = 1;
/** By `monotonicMs`. */
const VALID_UNTIL = 2;
const IS_RECREATED = 3;
/** The process that has removed the file, and the handle that keeps the file open; both 0 without such a handle. */
const PROCESS_ID = 4;
const HELD_FH = 5;
const FIELDS = 6;
/** The number of removals so far precedes the records. */
const HEADER_BYTES = BigInt64Array.BYTES_PER_ELEMENT;

/** Allocates the shared memory for `ReplacedNames`. */
export const createReplacedNameBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + CAPACITY * FIELDS * Float64Array.BYTES_PER_ELEMENT);

/**
 * A ring of the latest removals, by user and path. Usable from any thread without a lock: the kernel serializes the
 * requests for one name, and 64-bit machines store a double atomically.
 */
export class ReplacedNames {
	readonly #count: BigInt64Array;
	readonly #records: Float64Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#count = new BigInt64Array(buffer, 0, 1);
		this.#records = new Float64Array(buffer, HEADER_BYTES);
	}

	/** @param formerSize Of the removed file, in bytes. */
	recordRemoval(uid: number, path: Buffer, formerSize: number): void {
		const at = (Number(Atomics.add(this.#count, 0, 1n)) % CAPACITY) * FIELDS;
		this.#records.set([crc32(path, uid), formerSize, monotonicMs() + REPLACE_WITHIN_MS, 0, 0, 0], at);
	}

	/** Records the handle that keeps a removed file open. Call it after `recordRemoval`. */
	recordHeld(uid: number, path: Buffer, processId: number, fh: number): void {
		const at = this.#locate(uid, path);
		if (at !== undefined) this.#records.set([processId, fh], at + PROCESS_ID);
	}

	/** Returns the handle of `recordHeld` if this process has removed the file, otherwise 0. It may have been closed. */
	getHeld(uid: number, path: Buffer, processId: number): number {
		const at = this.#locate(uid, path);
		return at !== undefined && this.#records[at + PROCESS_ID] === processId
			? this.#records[at + HELD_FH]!
			: 0;
	}

	/** Records that a name exists again, so that one removal admits one creation. */
	recordCreation(uid: number, path: Buffer): void {
		const at = this.#locate(uid, path);
		if (at !== undefined) this.#records[at + IS_RECREATED] = 1;
	}

	/** Returns the former size of a name that the user has just removed, if the name is now in the given state. */
	getFormerSize(uid: number, path: Buffer, state: 'removed' | 'recreated'): number | undefined {
		const at = this.#locate(uid, path);
		if (at === undefined || this.#records[at + IS_RECREATED] !== Number(state === 'recreated'))
			return undefined;
		return this.#records[at + FORMER_SIZE];
	}

	#locate(uid: number, path: Buffer): number | undefined {
		const [key, count, nowMs] = [crc32(path, uid), Number(Atomics.load(this.#count, 0)), monotonicMs()];
		for (let i = count - 1; i >= Math.max(0, count - CAPACITY); i--) {
			const at = (i % CAPACITY) * FIELDS;
			if (this.#records[at + KEY] === key) return nowMs < this.#records[at + VALID_UNTIL]! ? at : undefined;
		}
		return undefined;
	}
}
