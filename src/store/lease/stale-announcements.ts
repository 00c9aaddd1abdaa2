/** Removes the announcements of writers that have died or lost their connection, which would prevent all leases. */
import {ANNOUNCEMENT_STALE_MS} from './protocol.ts';
import {type WritersDirectory} from './writers-directory.ts';

/** Tracks how long each announcement has existed, by this node's monotonic clock. */
export class StaleAnnouncements {
	readonly #now: () => number;
	readonly #isOwn: (name: string) => boolean;
	#firstSeenMs: ReadonlyMap<string, number> = new Map();

	/** @param isOwn Whether this process will withdraw an announcement itself. */
	constructor(now: () => number, isOwn: (name: string) => boolean) {
		this.#now = now;
		this.#isOwn = isOwn;
	}

	/**
	 * Removes the announcements that their writer no longer relies on. While any writer is connected, nothing is
	 * removed: a stopped process could still send the change that it had announced.
	 * @param beforeRemoval Receives the names that are about to be removed.
	 * @returns The names removed.
	 * @throws As `WritersDirectory`.
	 */
	async remove(
		directory: WritersDirectory,
		beforeRemoval?: (names: readonly string[]) => Promise<void>,
	): Promise<readonly string[]> {
		const names = (await directory.list()).filter(name => !this.#isOwn(name));
		const nowMs = this.#now();
		const firstSeenMs = new Map(names.map(name => [name, this.#firstSeenMs.get(name) ?? nowMs]));
		this.#firstSeenMs = firstSeenMs;
		const stale = names.filter(name => nowMs - firstSeenMs.get(name)! >= ANNOUNCEMENT_STALE_MS);
		if (stale.length === 0 || (await directory.isLocked())) return [];
		// The writer's last changes may be missing from its journal.
		await directory.setNewVersion(true);
		await beforeRemoval?.(stale);
		for (const name of stale) await directory.remove(name);
		return stale;
	}
}
