/** What this node has last found under some names, and its running changes of them, in memory that all threads share. */
import {crc32} from 'node:zlib';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {NAME_MAX} from './inode-layout.ts';
import {type RecentName} from './recent-files.ts';

const SLOTS = 4096;
// The 8-byte fields of a slot. The slot before the first holds the lock.
const RUNNING_CHANGES = 0;
const ENDED_CHANGES = 1;
/** 0 in a slot without a record. */
const PERIOD = 2;
const GENERATION = 3;
const RECORDED_AT = 4;
const NODEID = 5;
const INO = 6;
const DIRECTORY = 7;
/** A byte with the length, and the name. */
const NAME = 8;
const FIELD_BYTES = 8;
const FIELDS = NAME + (1 + NAME_MAX) / FIELD_BYTES;

/** What a name has referred to. */
export interface NameRecord {
	/** Both are 0 if the name did not exist. */
	readonly nodeid: number;
	readonly ino: bigint;
	/** The `Lease.period` and the mount of the lookup that the record derives from. */
	readonly period: number;
	readonly generation: number;
	/** By `LeaseTable.now`. */
	readonly recordedMs: number;
}

/** A running change of a name. The name has no record until disposal. */
export interface RunningNameChange extends Disposable {
	/** The record from the start of the change. Undefined once another change has overlapped with this one. */
	readonly before: NameRecord | undefined;
	/** The record to store at disposal, unless another change has overlapped with this one. */
	after?: NameRecord | undefined;
}

/** Allocates the shared memory for `NameTable`. Untouched memory costs nothing. */
export const createNameBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((SLOTS + 1) * FIELDS * FIELD_BYTES);

/** One thread's view of the table. Names with the same hash share a slot, and so discard each other's records. */
export class NameTable {
	readonly #numbers: Float64Array;
	readonly #inos: BigUint64Array;
	readonly #bytes: Buffer;
	readonly #lock: SharedLock;

	constructor(buffer: SharedArrayBuffer) {
		this.#numbers = new Float64Array(buffer);
		this.#inos = new BigUint64Array(buffer);
		this.#bytes = Buffer.from(buffer);
		this.#lock = new SharedLock(new Int32Array(buffer), 0);
	}

	get(key: RecentName): NameRecord | undefined {
		return this.#lock.run(() => this.#read(this.#locate(key), key));
	}

	/**
	 * Call before looking a name up.
	 * @returns A function that stores the result, unless a change of the name has overlapped with the lookup.
	 */
	beginLookup(key: RecentName): (record: NameRecord) => void {
		const at = this.#locate(key);
		const ended = this.#lock.run(() => this.#numbers[at + ENDED_CHANGES]!);
		return record =>
			this.#lock.run(() => {
				if (this.#isUndisturbed(at, ended, 0)) this.#write(at, key, record);
			});
	}

	/** Call before changing a name. */
	beginChange(key: RecentName): RunningNameChange {
		const [at, numbers] = [this.#locate(key), this.#numbers];
		const {before, ended} = this.#lock.run(() => {
			const found = {before: this.#read(at, key), ended: numbers[at + ENDED_CHANGES]!};
			numbers[at + PERIOD] = 0;
			numbers[at + RUNNING_CHANGES]!++;
			return found;
		});
		const isAlone = (): boolean => this.#isUndisturbed(at, ended, 1);
		const getBefore = (): NameRecord | undefined => (this.#lock.run(isAlone) ? before : undefined);
		const change: RunningNameChange = {
			get before() {
				return getBefore();
			},
			[Symbol.dispose]: () =>
				this.#lock.run(() => {
					if (change.after !== undefined && isAlone()) this.#write(at, key, change.after);
					numbers[at + RUNNING_CHANGES]!--;
					numbers[at + ENDED_CHANGES]!++;
				}),
		};
		return change;
	}

	#locate({directory, name}: RecentName): number {
		return (1 + (crc32(name, Number(BigInt.asUintN(32, directory))) % SLOTS)) * FIELDS;
	}

	#isUndisturbed(at: number, ended: number, running: number): boolean {
		return this.#numbers[at + ENDED_CHANGES] === ended && this.#numbers[at + RUNNING_CHANGES] === running;
	}

	#read(at: number, {directory, name}: RecentName): NameRecord | undefined {
		const [numbers, start] = [this.#numbers, (at + NAME) * FIELD_BYTES + 1];
		if (
			numbers[at + PERIOD] === 0 ||
			this.#inos[at + DIRECTORY] !== directory ||
			name.compare(this.#bytes, start, start + this.#bytes[start - 1]!) !== 0
		)
			return undefined;
		return {
			nodeid: numbers[at + NODEID]!,
			ino: this.#inos[at + INO]!,
			period: numbers[at + PERIOD]!,
			generation: numbers[at + GENERATION]!,
			recordedMs: numbers[at + RECORDED_AT]!,
		};
	}

	#write(at: number, {directory, name}: RecentName, record: NameRecord): void {
		if (name.length > NAME_MAX) return;
		const start = (at + NAME) * FIELD_BYTES + 1;
		this.#numbers.set([record.period, record.generation, record.recordedMs, record.nodeid], at + PERIOD);
		this.#inos.set([record.ino, directory], at + INO);
		this.#bytes[start - 1] = name.copy(this.#bytes, start);
	}
}
