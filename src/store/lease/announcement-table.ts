/** This node's announcements and the requests that rely on them, in shared memory. Times are from `monotonicMs`. */
import {SharedLock} from '../../system/util/shared-lock.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type Scope, WHOLE_TREE} from './protocol.ts';

/** The capacity of the table. */
export const ANNOUNCEMENTS_MAX = 64;
// The 8-byte fields of a row. The row before the first holds the lock.
const SCOPE = 0;
const LAYOUT = 1;
/** 0 in a free row. */
const VALID_UNTIL = 2;
/** Whether new changes may rely on the announcement. */
const IS_OPEN = 3;
const HOLDS = 4;
const CHANGED_AT = 5;
const HAS_MOVED = 6;
const FIELDS = 7;

/** Identifies an announcement in the table until it is freed. Never 0. */
export type AnnouncementRow = number;

/** Allocates the shared memory for `AnnouncementTable`. */
export const createAnnouncementBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((ANNOUNCEMENTS_MAX + 1) * FIELDS * Float64Array.BYTES_PER_ELEMENT);

/** One thread's view of the table. Worker threads hold announcements, and the main thread does everything else. */
export class AnnouncementTable {
	readonly #fields: Float64Array;
	readonly #lock: SharedLock;
	readonly #now: () => number;

	constructor(buffer: SharedArrayBuffer, now: () => number = monotonicMs) {
		this.#fields = new Float64Array(buffer);
		this.#lock = new SharedLock(new Int32Array(buffer), 0);
		this.#now = now;
	}

	#findRow(matches: (row: AnnouncementRow) => boolean): AnnouncementRow | undefined {
		for (let row = FIELDS; row < this.#fields.length; row += FIELDS) if (matches(row)) return row;
		return undefined;
	}

	#findOpen(scope: Scope, layout: number): AnnouncementRow | undefined {
		const [fields, nowMs] = [this.#fields, this.#now()];
		const isOpen = (row: number): boolean =>
			fields[row + IS_OPEN] === 1 && nowMs < fields[row + VALID_UNTIL]!;
		return (
			this.#findRow(row => isOpen(row) && fields[row + SCOPE] === scope && fields[row + LAYOUT] === layout) ??
			this.#findRow(row => isOpen(row) && fields[row + SCOPE] === WHOLE_TREE)
		);
	}

	/** Whether `hold` would succeed now. */
	covers(scope: Scope, layout: number): boolean {
		return this.#lock.run(() => this.#findOpen(scope, layout) !== undefined);
	}

	/** Keeps an announcement that covers the scope in the volume until `release`. Returns undefined if there is none. */
	hold(scope: Scope, layout: number): AnnouncementRow | undefined {
		return this.#lock.run(() => {
			const row = this.#findOpen(scope, layout);
			if (row !== undefined) this.#fields[row + HOLDS]!++;
			return row;
		});
	}

	/** Like `hold`, for an announcement that may be closed or freed by now. */
	holdRow(row: AnnouncementRow): void {
		this.#lock.run(() => this.#fields[row + HOLDS]!++);
	}

	/**
	 * Ends a hold.
	 * @param changed The scope of the change, if any. A change that needed less than the whole tree does not prolong an
	 *   announcement of the whole tree.
	 * @returns Whether the announcement has been valid throughout.
	 */
	release(row: AnnouncementRow, changed?: Scope): boolean {
		return this.#lock.run(() => {
			this.#fields[row + HOLDS]!--;
			if (changed === this.#fields[row + SCOPE]) this.#fields[row + CHANGED_AT] = this.#now();
			return this.#now() < this.#fields[row + VALID_UNTIL]!;
		});
	}

	/** Records that a request that holds this announcement may take a file into another scope. */
	markMoved(row: AnnouncementRow): void {
		this.#lock.run(() => (this.#fields[row + HAS_MOVED] = 1));
	}

	/** Adds an announcement, once the leases that preceded it have ended. Returns undefined if the table is full. */
	open(scope: Scope, layout: number, untilMs: number): AnnouncementRow | undefined {
		return this.#lock.run(() => {
			const row = this.#findRow(
				each => this.#fields[each + VALID_UNTIL] === 0 && this.#fields[each + HOLDS] === 0,
			);
			if (row !== undefined) this.#fields.set([scope, layout, untilMs, 1, 0, this.#now(), 0], row);
			return row;
		});
	}

	/** Sets the end of an announcement's validity, unless that has already passed. */
	setValidUntil(row: AnnouncementRow, untilMs: number): void {
		this.#lock.run(() => {
			if (this.#now() < this.#fields[row + VALID_UNTIL]!) this.#fields[row + VALID_UNTIL] = untilMs;
		});
	}

	/** Returns an announcement's state. `changedAtMs` is the end of its last change. */
	read(row: AnnouncementRow): {
		readonly validUntilMs: number;
		readonly changedAtMs: number;
		readonly isHeld: boolean;
		readonly hasMoved: boolean;
	} {
		return this.#lock.run(() => ({
			validUntilMs: this.#fields[row + VALID_UNTIL]!,
			changedAtMs: this.#fields[row + CHANGED_AT]!,
			isHeld: this.#fields[row + HOLDS] !== 0,
			hasMoved: this.#fields[row + HAS_MOVED] === 1,
		}));
	}

	/** Keeps new changes from relying on an announcement. */
	close(row: AnnouncementRow): void {
		this.#lock.run(() => (this.#fields[row + IS_OPEN] = 0));
	}

	/** Frees the row of a closed announcement. */
	free(row: AnnouncementRow): void {
		this.#lock.run(() => (this.#fields[row + VALID_UNTIL] = 0));
	}
}
