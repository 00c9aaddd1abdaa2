/**
 * Tracks the paths at which the bricks may differ, so that a heal needs no full scan afterwards (ADR-0025).
 *
 * A heal only copies from one brick to another. Once a listing has found a path equal on all bricks and in the mirror, a
 * heal can therefore change it only after a later change has. Each change, even a failed one, is either queued or causes
 * a full scan. A brick can be altered while it is away, so a listing counts only while all servers stay connected.
 */
import {type ChangedFile, type DirtyQueue, type RemoteChange, toRemoteChange} from './dirty-queue.ts';
import {LISTED_MIN_ENTRIES} from './listings.ts';

interface Listing {
	/** The queue's position before the listing. */
	readonly from: number;
	/** Undefined while the listing is running. */
	differences?: readonly ChangedFile[];
}

export class DivergentPaths {
	readonly #ring: DirtyQueue;
	/** The last arguments of `observe`. */
	#generation = 0;
	#servers = 0;
	#listing: Listing | 'none' | 'deferred' | 'due' = 'none';

	constructor(ring: DirtyQueue) {
		this.#ring = ring;
	}

	get isFullyConnected(): boolean {
		return this.#servers > 0;
	}

	/** Whether the bricks should be listed. */
	get isDue(): boolean {
		return this.#listing === 'due';
	}

	/** Whether a listing is due or running, so that it is too early for `take`. */
	get isPending(): boolean {
		return typeof this.#listing === 'object' ? this.#listing.differences === undefined : this.isDue;
	}

	/**
	 * Call after each decision of the control loop. A listing becomes due at the second decision with all servers, so that
	 * it does not delay the start of the self-heal daemon, which has a deadline (GLUSTER.md G13).
	 * @param servers The number of servers if this generation of the mount is connected to all, and otherwise 0.
	 */
	observe(generation: number, servers: number): void {
		if (generation !== this.#generation || servers !== this.#servers)
			this.#listing = servers === 0 ? 'none' : 'deferred';
		else if (this.#listing === 'deferred') this.#listing = 'due';
		[this.#generation, this.#servers] = [generation, servers];
	}

	/**
	 * Counts a `ResumePoint` as a listing without differences. Requires `isFullyConnected`.
	 * @param from The queue's position before the changes since that point.
	 */
	resume(from: number): void {
		this.#listing = {from, differences: []};
	}

	/**
	 * Call before the connected bricks are listed.
	 * @returns A function to call with the number of bricks that were listed, 0 after a failure, and their differences.
	 */
	beginListing(): (bricks: number, differences: readonly ChangedFile[]) => void {
		const listing: Listing = (this.#listing = {from: this.#ring.head});
		return (bricks, differences) => {
			if (this.#listing !== listing) return;
			if (bricks > 0 && bricks === this.#servers && differences.length < LISTED_MIN_ENTRIES)
				listing.differences = differences;
			else this.#listing = 'none';
		};
	}

	/**
	 * Returns the changes that compare these paths again. The caller must queue them, which keeps them tracked.
	 * @returns undefined if the paths are unknown, or if a full scan costs less.
	 */
	take(): readonly RemoteChange[] | undefined {
		const listing = this.#listing;
		this.#listing = 'none';
		if (typeof listing !== 'object') return undefined;
		const since = this.#ring.readFrom(listing.from);
		if (since === undefined || listing.differences === undefined) return undefined;
		const changes = new Map<string, RemoteChange>();
		for (const change of [...listing.differences, ...since.changes]) {
			const {path, file, directory, isRenamed, isRead} = change;
			changes.set(
				`${file} ${directory} ${isRenamed} ${isRead} ${JSON.stringify(path)}`,
				toRemoteChange(change),
			);
		}
		if (changes.size >= LISTED_MIN_ENTRIES) return undefined;
		this.#listing = {from: since.next, differences: []};
		return [...changes.values()];
	}
}
