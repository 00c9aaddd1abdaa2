/**
 * Recognizes the first step of a save. Between its steps, the file is empty (`cat >FILE`) or missing (editors, git), and
 * hints arrive fast enough to show that state. No record says that a program has finished, so the wait has a limit. Pure.
 */
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {type JournalRecord} from '../journal/format.ts';

/** A file that stays empty or missing for this long is meant to. The next step of a save takes a few requests. */
export const SAVE_STEP_MS = 250;

/** The saves that may be in progress. All times are monotonic, in ms. */
export class UnfinishedSaves {
	/** By path: until when its next step is expected. */
	readonly #expected = new Map<BytePath, number>();
	/** The new files that no consumer has read. Nobody misses such a file, so its removal begins no save. */
	readonly #unread = new Set<BytePath>();
	/** By path: until when it counts as just written. */
	readonly #written = new Map<BytePath, number>();

	/** Call with each record that concerns the consumer. */
	add({operation, path: from, to, errno, bytes, replaced, transaction}: JournalRecord, nowMs: number): void {
		if (from === null || errno !== 0 || transaction !== undefined) return;
		const path = toBytePath(from);
		const isRemoval = operation === 'unlink' || operation === 'rename';
		const isContinued = this.#expected.has(path);
		if (to !== null) this.#expected.delete(toBytePath(to));
		if (!isRemoval && !['create', 'truncate', 'write', 'symlink', 'mkdir'].includes(operation)) return;
		this.#expected.delete(path);
		if (operation === 'write' && bytes > 0) this.#written.set(path, nowMs + SAVE_STEP_MS);
		if (operation === 'create' && !isContinued) this.#unread.add(path);
		// A rename onto another file is the last step of a save.
		const isFirstStep = isRemoval
			? !this.#unread.delete(path) && replaced === undefined
			: operation === 'create' || operation === 'truncate';
		if (isFirstStep) this.#expected.set(path, nowMs + SAVE_STEP_MS);
	}

	/**
	 * Call with a file that the consumer has found empty. If it was just written, the next save has truncated it.
	 * @returns Whether that is the case. The truncation may have no record yet.
	 */
	addEmpty(path: BytePath, nowMs: number): boolean {
		const untilMs = this.#written.get(path) ?? -Infinity;
		if (untilMs > nowMs) this.#expected.set(path, untilMs);
		return untilMs > nowMs;
	}

	/** Returns when the latest save stops counting as in progress; -Infinity if there is none. */
	get endMs(): number {
		return this.#expected.values().reduce((a, b) => Math.max(a, b), -Infinity);
	}

	/** Call when the consumer reads the changes. */
	clear(nowMs: number): void {
		for (const map of [this.#expected, this.#written])
			for (const [path, untilMs] of map) if (untilMs <= nowMs) map.delete(path);
		this.#unread.clear();
	}
}
