/** Announces this node as a writer before it changes the tree, and withdraws the announcement afterwards. */
import createDebug from 'debug';
import {HekafsError} from '../../system/errors.ts';
import {type Clock, sleep} from '../../system/util/wait.ts';
import {ANNOUNCEMENT_STALE_MS, ANNOUNCEMENT_VALID_MS, formatAnnouncement, LEASE_MS} from './protocol.ts';
import {type LeaseTable} from './table.ts';
import {type WritersDirectory} from './writers-directory.ts';

const debug = createDebug('hekafs:lease');

/** How long the announcement outlasts the last change, so that the commands of a script share it. */
export const IDLE_MS = 200;
const TICK_MS = 50;
/** The interval while the directory cannot be written. */
const RETRY_MS = 500;

/** Dependencies of `Announcer`. */
export interface AnnouncerOptions {
	/** Prefix of the announcements' names, which tells an admin who wrote them. */
	readonly node: string;
	readonly table: LeaseTable;
	/** The clock of `table`. */
	readonly clock: Clock;
	/**
	 * Runs `write` as a mutation that the gate has admitted.
	 * @throws If writes are not allowed now, and the errors of `write`.
	 */
	readonly writing: (write: (directory: WritersDirectory) => Promise<void>) => Promise<void>;
	/** Whether an open file has writes whose journal record is not queued yet. */
	readonly hasUnrecordedWrites: () => boolean;
	/** Writes the queued records. Resolves with false if any record since the last call is not in the journal. */
	readonly flushJournal: () => Promise<boolean>;
	/** An announcement that is never removed shows the history that it may lack changes, and from which time. */
	readonly history: {
		/** Gives the cluster time in ms since the epoch. */
		readonly clock: {now(): number};
		/** Writes the queued events, or returns false. Never rejects, and returns well within ANNOUNCEMENT_VALID_MS / 2. */
		flush(): Promise<boolean>;
	};
}

/** Maintains this node's announcement. Runs on the main thread. */
export class Announcer {
	readonly #options: AnnouncerOptions;
	/** The announcements that may exist in the volume, including those whose creation failed. */
	readonly #names = new Set<string>();
	#creating: {readonly directory: WritersDirectory; readonly done: Promise<void>} | undefined;
	/** Counts the changes that the journal will not show, and those for which the scan stamp has been set. */
	#unjournaled = 0;
	#stamped = 0;
	/** When the history first failed to flush since its last success. */
	#historyFailedMs: number | undefined;
	#isMaintaining = false;
	#isStopped = false;

	constructor(options: AnnouncerOptions) {
		this.#options = options;
	}

	/** Whether an announcement is this process's own. */
	owns(name: string): boolean {
		return this.#names.has(name);
	}

	/**
	 * Resolves when this node is announced and no other node has a lease.
	 * @param directory In the mount for which the gate has admitted the waiting mutation. The same object for each mount.
	 * @throws As `WritersDirectory`.
	 */
	async announce(directory: WritersDirectory): Promise<void> {
		if (this.#options.table.announcement === 0) await this.#create(directory);
	}

	/**
	 * Makes an unannounced change visible: ends all leases, and makes every node scan before it uses its mirror again.
	 * @throws As `AnnouncerOptions.writing`. The attempt is then repeated in the background.
	 */
	async invalidate(): Promise<void> {
		this.#unjournaled++;
		try {
			await this.#options.writing(async directory => this.#setNewVersion(directory));
		} catch (error) {
			void this.#maintain();
			throw error;
		}
		await this.#waitUntil(this.#options.clock.now() + LEASE_MS);
	}

	/**
	 * Withdraws the announcement. Call after the last change. If this fails, other nodes remove the announcement later.
	 * @throws As `AnnouncerOptions.writing`.
	 */
	async stop(): Promise<void> {
		this.#isStopped = true;
		// A file that is still open gets no record any more.
		if (this.#options.hasUnrecordedWrites()) this.#unjournaled++;
		if (this.#hasWork && this.#options.table.endAnnouncementIfIdle(0)) await this.#withdraw();
	}

	/** Withdraws the announcement unless a change is running or unrecorded. Throws as `AnnouncerOptions.writing`. */
	async withdraw(): Promise<void> {
		const {table, hasUnrecordedWrites} = this.#options;
		if (
			this.#hasWork &&
			this.#creating === undefined &&
			!hasUnrecordedWrites() &&
			table.endAnnouncementIfIdle(0)
		)
			await this.#withdraw();
	}

	get #hasWork(): boolean {
		return this.#names.size > 0 || this.#stamped !== this.#unjournaled;
	}

	/** Concurrent calls share one announcement, unless the first hangs in a mount that has been replaced. */
	async #create(directory: WritersDirectory): Promise<void> {
		if (this.#creating?.directory !== directory) {
			const done: Promise<void> = this.#add(directory).finally(() => {
				if (this.#creating?.done === done) this.#creating = undefined;
			});
			this.#creating = {directory, done};
			void this.#maintain();
		}
		await this.#creating.done;
	}

	async #add(directory: WritersDirectory): Promise<void> {
		const {node, table, clock, history} = this.#options;
		const name = formatAnnouncement(node, history.clock.now());
		const untilMs = clock.now() + ANNOUNCEMENT_VALID_MS;
		this.#names.add(name);
		await directory.add(name);
		const leasesEndMs = clock.now() + LEASE_MS;
		const isExtended = table.extendAnnouncement(untilMs);
		// The lock only keeps others from removing the announcement of a stopped process, so writes do not depend on it.
		await directory.lock().catch((error: unknown) => debug('cannot lock: %o', error));
		if (isExtended) return;
		await this.#waitUntil(leasesEndMs);
		// If an attempt in a newer mount has replaced this one, the name may have been withdrawn already.
		if (this.#creating?.directory === directory) table.beginAnnouncement(untilMs);
	}

	/** Loops because a timer can fire slightly early. */
	async #waitUntil(endMs: number): Promise<void> {
		const {clock} = this.#options;
		while (clock.now() < endMs) await sleep(clock, Math.ceil(endMs - clock.now()));
	}

	/** Runs until nothing is left to withdraw. */
	async #maintain(): Promise<void> {
		if (this.#isMaintaining) return;
		this.#isMaintaining = true;
		for (let delayMs = TICK_MS; this.#hasWork;) {
			await sleep(this.#options.clock, delayMs);
			if (this.#isStopped) break;
			try {
				await this.#tick();
				delayMs = TICK_MS;
			} catch (error) {
				debug('cannot renew or withdraw the announcement: %o', error);
				delayMs = RETRY_MS;
			}
		}
		this.#isMaintaining = false;
	}

	async #tick(): Promise<void> {
		const {table, writing, hasUnrecordedWrites} = this.#options;
		if (this.#creating !== undefined) return;
		if (this.#stamped !== this.#unjournaled) await writing(async directory => this.#setNewVersion(directory));
		if (!hasUnrecordedWrites() && this.#isIdle()) await this.#withdraw();
		else if (table.announcedForMs < ANNOUNCEMENT_VALID_MS / 2)
			await writing(async directory => {
				// An announcement that began during this tick would be shared, and then removed as a previous one.
				if (this.#creating !== undefined) return;
				const previous = [...this.#names];
				await this.#create(directory);
				if (await this.#flushHistory()) await this.#remove(directory, previous);
			});
	}

	/**
	 * @returns Whether earlier announcements may be removed. They show other nodes that events are missing, but they
	 *   also prevent leases and backups, so a history that stays unwritable delays the removal only for a while.
	 */
	async #flushHistory(): Promise<boolean> {
		const {history, clock} = this.#options;
		if (await history.flush()) {
			this.#historyFailedMs = undefined;
			return true;
		}
		this.#historyFailedMs ??= clock.now();
		return clock.now() - this.#historyFailedMs >= ANNOUNCEMENT_STALE_MS;
	}

	#isIdle(): boolean {
		return this.#creating === undefined && this.#options.table.endAnnouncementIfIdle(IDLE_MS);
	}

	/** The journal is flushed first, so that a node that sees no announcement finds all changes there. */
	async #withdraw(): Promise<void> {
		const names = [...this.#names];
		await this.#options.writing(async directory => {
			const [isComplete, mayRemove] = await Promise.all([this.#options.flushJournal(), this.#flushHistory()]);
			if (!isComplete) this.#unjournaled++;
			await this.#setNewVersion(directory);
			if (!mayRemove) throw new HekafsError('HEKAFS_BUSY', 'the history is not written yet');
			await this.#remove(directory, names);
			if (this.#names.size === 0) await directory.unlock();
		});
	}

	async #setNewVersion(directory: WritersDirectory): Promise<void> {
		const unjournaled = this.#unjournaled;
		await directory.setNewVersion(unjournaled !== this.#stamped);
		this.#stamped = Math.max(this.#stamped, unjournaled);
	}

	async #remove(directory: WritersDirectory, names: readonly string[]): Promise<void> {
		for (const name of names) {
			await directory.remove(name);
			this.#names.delete(name);
		}
	}
}
