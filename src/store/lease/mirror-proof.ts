/** Proves in which scopes no other node writes, and in which the mirror has every change. */
import {isDeepStrictEqual} from 'node:util';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {type Clock, pollUntil} from '../../system/util/wait.ts';
import {
	computeTreeVersion,
	type WritersState,
	WHOLE_TREE,
	getEffectiveScope,
	listScopesOfPath,
	computeLayout,
	type Scope,
} from './protocol.ts';
import {type LeaseTable} from './table.ts';
import {type WritersDirectory} from './writers-directory.ts';

/** How long one attempt waits for the whole mirror. */
const WAIT = {intervalMs: 10, timeoutMs: 1000};
/**
 * A withdrawal does not change the version, so the announcements are listed again after this fraction of the time for
 * which they have stayed the same. The second maximum applies while they cover the whole tree.
 */
const RELIST = {fraction: 1 / 4, minMs: 50, maxMs: 4000, wholeTreeMaxMs: 250};

/** The subset of the mirror that the proof uses; see src/store/mirror/mirror.ts. */
interface ProvableMirror {
	setBasis(scanStamp: bigint, syncEpoch: number): void;
	/** Schedules the work that is due, and returns a function that tells whether all changes queued so far are applied. */
	catchUp(extent?: 'all' | 'readable'): () => boolean;
	listOutdatedPaths(): readonly BytePath[] | undefined;
}

/** Dependencies of `MirrorProof`. */
export interface MirrorProofOptions {
	readonly table: LeaseTable;
	readonly mirror: ProvableMirror;
	/** Reads all journals to their end and queues their changes for the mirror. Rejects if one cannot be read. */
	readonly readJournals: () => Promise<void>;
	/** As `Announcer.owns`. */
	readonly isOwn: (name: string) => boolean;
	readonly clock: Clock;
}

/** The announcements that existed at some time after a version was read. */
interface AnnouncementListing {
	readonly state: WritersState;
	readonly syncEpoch: number;
	readonly version: bigint;
	readonly layout: number;
	readonly own: readonly string[];
	readonly foreign: readonly string[];
	/** The scopes of all these announcements. */
	readonly scopes: readonly Scope[];
	readonly listedMs: number;
	/** Since when all listings have had this result. */
	readonly sinceMs: number;
	/** The scopes whose changes may be missing from the journal records that this node has read. */
	unread: readonly Scope[];
}

/**
 * Publishes the coverage of leases. A writer sets a new version after it has announced a scope, and flushes its journal
 * before it withdraws. So every change that is possible under a version is either in a scope that a later listing
 * shows, or in the journals after that listing.
 */
export class MirrorProof {
	readonly #options: MirrorProofOptions;
	#listing: AnnouncementListing | undefined;
	#isSuspect = false;
	/** A move also changes other links of a file, which its record does not name. So the mirror must first apply it. */
	#moves: {readonly layout: number; readonly areApplied: () => boolean} | undefined;

	constructor(options: MirrorProofOptions) {
		this.#options = options;
	}

	/** The announcements of other processes in the last listing. */
	get foreign(): readonly string[] {
		return this.#listing?.foreign ?? [];
	}

	/** Makes the next `update` read the version, although no check has found another one. */
	suspectVersion(): void {
		this.#isSuspect = true;
	}

	/**
	 * Updates the coverage, with only the requests that can improve it. Calls must not overlap.
	 * @param syncEpoch From `GateReader`.
	 * @param wanted The scopes in which clients read. The journals are read only if one of them is not announced.
	 * @returns false if the writers' directory has yet to be created.
	 * @throws As `WritersDirectory`; the errors of `readJournals`.
	 */
	async update(directory: WritersDirectory, syncEpoch: number, wanted: readonly Scope[]): Promise<boolean> {
		const {table, mirror} = this.#options;
		let listing = this.#listing;
		const isDue = listing === undefined || this.#isDue(listing);
		if (listing === undefined || isDue || this.#isSuspect || table.hasFoundOtherVersion(listing.listedMs)) {
			const listedMs = this.#options.clock.now();
			this.#isSuspect = false;
			const state = await directory.readState();
			if (state === undefined) return false;
			if (
				listing === undefined ||
				isDue ||
				syncEpoch !== listing.syncEpoch ||
				!isDeepStrictEqual(state, listing.state)
			)
				listing = this.#listing = await this.#list(directory, {state, syncEpoch, listedMs});
		}
		let unapplied = this.#publish(listing);
		const {scopes, unread, layout} = listing;
		const hasUnannounced = (some: readonly Scope[]): boolean => some.some(scope => !scopes.includes(scope));
		if (listing.version === 0n || scopes.includes(WHOLE_TREE) || !hasUnannounced(wanted)) return true;
		if (hasUnannounced(unread)) {
			await this.#readJournals(listing.state, listing.syncEpoch);
			// An announcement whose changes are in no journal is removed after a new scan stamp, possibly before the listing.
			if ((await directory.readState())?.scanStamp !== listing.state.scanStamp) return true;
			listing.unread = scopes;
			if (this.#moves?.layout !== layout) this.#moves = {layout, areApplied: mirror.catchUp('readable')};
			unapplied = this.#publish(listing);
		}
		// The mirror may combine the changes that no client waits for.
		if (hasUnannounced(unapplied)) mirror.catchUp();
		return true;
	}

	/**
	 * Brings the whole mirror up to a state after which a listing has shown no announcement.
	 * @param syncEpoch From `GateReader`, read before `state`.
	 * @returns Whether the mirror has reached that state. If not, it continues in the background.
	 * @throws The errors of `readJournals`.
	 */
	async prove(state: WritersState, syncEpoch: number): Promise<boolean> {
		const {mirror, clock} = this.#options;
		await this.#readJournals(state, syncEpoch);
		return pollUntil(mirror.catchUp(), {...WAIT, clock});
	}

	async #readJournals(state: WritersState, syncEpoch: number): Promise<void> {
		await this.#options.readJournals();
		this.#options.mirror.setBasis(state.scanStamp, syncEpoch);
	}

	#isDue({own, foreign, scopes, listedMs, sinceMs}: AnnouncementListing): boolean {
		const {clock, isOwn} = this.#options;
		const maxMs = scopes.includes(WHOLE_TREE) ? RELIST.wholeTreeMaxMs : RELIST.maxMs;
		const intervalMs = Math.min(maxMs, Math.max(RELIST.minMs, (listedMs - sinceMs) * RELIST.fraction));
		return !own.every(isOwn) || (foreign.length > 0 && clock.now() - listedMs >= intervalMs);
	}

	/** A writer sets the move stamp before it withdraws, so the stamp is read after the listing. */
	async #list(
		directory: WritersDirectory,
		read: Pick<AnnouncementListing, 'state' | 'syncEpoch' | 'listedMs'>,
	): Promise<AnnouncementListing> {
		const {isOwn, table} = this.#options;
		const names = await directory.list();
		table.barriers.recordListing(read.state.version, read.listedMs, names);
		const [own, foreign] = [names.filter(isOwn), names.filter(name => !isOwn(name))];
		const layout = computeLayout(await directory.readMoveStamp(), read.state.scanStamp);
		const version = computeTreeVersion(read.state, read.syncEpoch);
		const before = this.#listing;
		return {
			...read,
			version,
			layout,
			own,
			foreign,
			scopes: names.map(name => getEffectiveScope(name, layout)),
			sinceMs:
				before !== undefined && foreign.every(name => before.foreign.includes(name))
					? before.sinceMs
					: read.listedMs,
			unread: before?.version === version && before.layout === layout ? before.unread : [WHOLE_TREE],
		};
	}

	/** @returns The scopes in which the mirror may lack a change that has been queued. */
	#publish({version, layout, foreign, scopes, unread}: AnnouncementListing): readonly Scope[] {
		const {table, mirror} = this.#options;
		const isKnown = !unread.includes(WHOLE_TREE) && this.#moves!.areApplied();
		if (isKnown) this.#moves = {layout, areApplied: () => true};
		const paths = isKnown ? mirror.listOutdatedPaths() : undefined;
		// The queue can hold thousands of paths, but only their first components determine the scopes.
		const tops = new Set(paths?.map(path => assumeBytePath(path.replace(/\/.*/s, '/*'))));
		const unapplied = paths === undefined ? [WHOLE_TREE] : [...tops].flatMap(listScopesOfPath);
		table.setCoverage({
			version,
			layout,
			// This node may be moving a file that another node writes.
			foreign: foreign.map(name =>
				scopes.includes(WHOLE_TREE) ? WHOLE_TREE : getEffectiveScope(name, layout),
			),
			outdated: [...scopes, ...unread, ...unapplied],
		});
		return unapplied;
	}
}
