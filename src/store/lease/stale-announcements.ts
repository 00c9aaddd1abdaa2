/** Removes the announcements of writers that have died or lost their connection, which would prevent leases. */
import {type AnnouncedPeriod} from '../history/history.ts';
import {ANNOUNCEMENT_STALE_MS, ANNOUNCEMENT_VALID_MS, parseAnnouncement, isBarrier} from './protocol.ts';
import {type WritersDirectory} from './writers-directory.ts';

/**
 * Returns the periods in which the writers of these announcements may have made changes that the history lacks. Skips
 * foreign names.
 * @throws As `WritersDirectory`.
 */
export const readAnnouncedPeriods = async (
	directory: WritersDirectory,
	names: readonly string[],
): Promise<readonly AnnouncedPeriod[]> => {
	const periods: AnnouncedPeriod[] = [];
	for (const name of names) {
		const announcement = parseAnnouncement(name);
		if (announcement === undefined) continue;
		const {node, createdMs} = announcement;
		const {atMs = createdMs, writtenMs = createdMs} = (await directory.readRenewal(name)) ?? {};
		periods.push({node, fromMs: writtenMs, untilMs: atMs + ANNOUNCEMENT_VALID_MS});
	}
	return periods;
};

/** What this node knows of an announcement, by its own monotonic clock. */
interface Observation {
	/** `Renewal.atMs`; undefined if no renewal has been seen. */
	renewal: number | undefined;
	/** Since when the announcement has had no other renewal. */
	sinceMs: number;
	readMs: number;
}

/** Each announcement is read at most this often, so that short ones are never read. */
const READ_INTERVAL_MS = ANNOUNCEMENT_STALE_MS / 3;
/** With many announcements, the interval is this long per announcement. */
const READ_SPACING_MS = 1000;

/** Tracks how long each announcement has gone without a renewal. */
export class StaleAnnouncements {
	readonly #now: () => number;
	#observed: ReadonlyMap<string, Observation> = new Map();

	constructor(now: () => number) {
		this.#now = now;
	}

	/**
	 * Removes the announcements that their writer no longer relies on. Those of a writer that is still connected stay: a
	 * stopped process could still send the change that it had announced.
	 * @param names The announcements of other processes, as recently listed.
	 * @param beforeRemoval Receives the periods of the announcements that are about to be removed.
	 * @returns The names removed.
	 * @throws As `WritersDirectory`.
	 */
	async remove(
		directory: WritersDirectory,
		names: readonly string[],
		beforeRemoval: (periods: readonly AnnouncedPeriod[]) => Promise<void>,
	): Promise<readonly string[]> {
		const startMs = this.#now();
		this.#observed = new Map(
			// Only the recovery of its transaction may remove a barrier.
			names
				.filter(name => !isBarrier(name))
				.map(name => [
					name,
					this.#observed.get(name) ?? {renewal: undefined, sinceMs: startMs, readMs: startMs},
				]),
		);
		const expired: string[] = [];
		for (const [name, seen] of this.#observed) {
			if (startMs - seen.readMs < Math.max(READ_INTERVAL_MS, names.length * READ_SPACING_MS)) continue;
			const renewal = (await directory.readRenewal(name))?.atMs;
			seen.readMs = this.#now();
			if (renewal !== seen.renewal) Object.assign(seen, {renewal, sinceMs: seen.readMs});
			if (startMs - seen.sinceMs < ANNOUNCEMENT_STALE_MS) continue;
			if (!(await directory.isLocked(parseAnnouncement(name)?.lockByte ?? 0))) expired.push(name);
		}
		if (expired.length === 0) return [];
		// An announcement that has been withdrawn since the listing has no renewal either.
		const stale = (await directory.list()).filter(name => expired.includes(name));
		if (stale.length === 0) return [];
		// The writer's last changes may be missing from its journal.
		await directory.setNewVersion(true);
		await beforeRemoval(await readAnnouncedPeriods(directory, stale));
		for (const name of stale) await directory.remove(name);
		return stale;
	}
}
