/** Announces the scopes that this node is about to change, renews the announcements, and withdraws them afterwards. */
import {randomInt} from 'node:crypto';
import createDebug from 'debug';
import {LRUCache} from 'lru-cache';
import pLimit from 'p-limit';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type Clock, pollUntil} from '../../system/util/wait.ts';
import {type AnnouncementTable, ANNOUNCEMENTS_MAX, type AnnouncementRow} from './announcement-table.ts';
import {
	ANNOUNCEMENT_STALE_MS,
	ANNOUNCEMENT_VALID_MS,
	formatAnnouncement,
	WHOLE_TREE,
	type Scope,
	parseAnnouncement,
} from './protocol.ts';
import {type LeaseRecall} from './recall.ts';
import {type WritersDirectory} from './writers-directory.ts';

const debug = createDebug('hekafs:lease');

/** How long an announcement outlasts its last change, so that the commands of a script share it. */
export const IDLE_MS = 200;
/**
 * A scope that is changed again after a pause stays announced for this multiple of the pause, so that a periodic writer
 * neither waits nor ends the leases of other nodes. After a pause of more than LINGER_MAX_MS, it does not.
 */
const LINGER_FACTOR = 2.5;
export const LINGER_MAX_MS = times.periodicMs;
const TICK_MS = 50;
/** The interval while all announcements linger, and while the directory cannot be written. */
const SLOW_TICK_MS = 500;
/** How long `withdraw` waits for running changes. */
const DRAIN_TIMEOUT_MS = 2000;

/** Dependencies of `Announcer`. */
export interface AnnouncerOptions {
	/** Prefix of the announcements' names, which tells an admin who wrote them. */
	readonly node: string;
	readonly announcements: AnnouncementTable;
	/** The clock of `announcements`. */
	readonly clock: Clock;
	/**
	 * Runs `write` as a mutation that the gate has admitted.
	 * @throws If writes are not allowed now, and the errors of `write`.
	 */
	readonly writing: (write: (directory: WritersDirectory) => Promise<void>) => Promise<void>;
	readonly recall: Pick<LeaseRecall, 'wait'>;
	/** Returns `LeaseTable.layout`. */
	readonly getLayout: () => number;
	/** Returns a number that changes when a brick may have lost this node's locks. */
	readonly getConnectionEpoch: () => number;
	/** Called after announcements were added or renewed, to find out whether their layout is current. */
	readonly onAnnounced: () => void;
	/**
	 * Queues the journal records of open files whose writes are overdue, or rely on one of these announcements.
	 * @returns The announcements on which the other unrecorded writes rely.
	 */
	readonly recordOpenFiles: (rows: readonly AnnouncementRow[]) => readonly AnnouncementRow[];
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

/** An announcement that may exist in the volume. */
interface OwnAnnouncement {
	readonly name: string;
	readonly scope: Scope;
	readonly layout: number;
	readonly idleMs: number;
	/** As in `Renewal`. */
	writtenMs: number;
	creation?: {readonly directory: WritersDirectory; readonly done: Promise<void>} | undefined;
	/** Absent until the creation has succeeded. */
	row?: AnnouncementRow | undefined;
	isClosed: boolean;
}

/** Maintains this node's announcements. Runs on the main thread. */
export class Announcer {
	readonly #options: AnnouncerOptions;
	readonly #own = new Set<OwnAnnouncement>();
	/** When each recently announced scope was last changed. */
	readonly #changedMs = new LRUCache<Scope, number>({max: ANNOUNCEMENTS_MAX});
	/**
	 * Differs for each process, so that a restarted node does not protect the announcements from before its crash. Byte 0
	 * stands for a foreign name.
	 */
	readonly #lockByte = randomInt(1, 2 ** 47);
	readonly #tickLock = pLimit(1);
	#lockEpoch: number | undefined;
	/** Counts the changes that the journal will not show, and those for which the scan stamp has been set. */
	#unjournaled = 0;
	#stamped = 0;
	/** When the history first failed to flush since its last success. */
	#historyFailedMs: number | undefined;
	#nextTick: {readonly atMs: number; readonly cancel: () => void} | undefined;
	#isStopped = false;

	constructor(options: AnnouncerOptions) {
		this.#options = options;
	}

	/** Whether an announcement is in use, so that a later renewal or the withdrawal will flush the history. */
	get isAnnounced(): boolean {
		return [...this.#own].some(({row, isClosed}) => row !== undefined && !isClosed);
	}

	/** Counts this process's changes that the journal will not show. */
	get unjournaled(): number {
		return this.#unjournaled;
	}

	/** Whether an announcement is this process's own, and has not been withdrawn. */
	owns(name: string): boolean {
		return [...this.#own].some(each => each.name === name);
	}

	/**
	 * Removes those of these announcements that this process has withdrawn before. A heal can resurrect them (GLUSTER.md
	 * G19), and the lock keeps other nodes from removing them.
	 * @throws As `WritersDirectory`.
	 */
	async removeResurrected(directory: WritersDirectory, names: readonly string[]): Promise<void> {
		for (const name of names)
			if (parseAnnouncement(name)?.lockByte === this.#lockByte && !this.owns(name))
				await directory.remove(name);
	}

	/**
	 * Resolves when the scopes are announced, and no lease covers them any more.
	 * @param directory In the mount for which the gate has admitted the waiting mutation. The same object for each mount.
	 * @throws As `WritersDirectory`.
	 */
	async announce(directory: WritersDirectory, scopes: readonly Scope[], layout: number): Promise<void> {
		// Concurrent calls share an announcement, unless the first hangs in a mount that has been replaced.
		const findCreation = (scope: Scope): OwnAnnouncement['creation'] =>
			[...this.#own].find(
				each => each.creation?.directory === directory && each.scope === scope && each.layout === layout,
			)?.creation;
		let missing = scopes.filter(scope => !this.#options.announcements.covers(scope, layout));
		if (missing.length > 0 && this.#own.size >= ANNOUNCEMENTS_MAX / 2) missing = [WHOLE_TREE];
		const added = missing
			.filter(scope => findCreation(scope) === undefined)
			.map(scope => this.#describe(scope, layout));
		if (added.length > 0) {
			const done = this.#create(directory, added);
			for (const each of added) this.#own.add(Object.assign(each, {creation: {directory, done}}));
		}
		await Promise.all(missing.map(async scope => findCreation(scope)?.done));
	}

	/**
	 * Makes an unannounced change visible: ends all leases, and makes every node scan before it uses its mirror again.
	 * @throws As `AnnouncerOptions.writing`. The attempt is then repeated in the background.
	 */
	async invalidate(): Promise<void> {
		this.#unjournaled++;
		try {
			await this.#options.writing(async directory => this.#setScanStamp(directory));
		} catch (error) {
			this.#scheduleTick(TICK_MS);
			throw error;
		}
		await this.#options.recall.wait('tree');
	}

	/**
	 * Withdraws the present announcements as soon as their running changes have ended. Waits up to 2 s for those.
	 * @throws As `AnnouncerOptions.writing`. The attempt is then repeated in the background.
	 */
	async withdraw(): Promise<void> {
		const present = [...this.#own];
		const attempt = async (): Promise<boolean> => {
			for (const each of present) if (each.creation === undefined) this.#close(each);
			await this.#tickLock(async () => this.#tick());
			return !present.some(each => this.#own.has(each));
		};
		await pollUntil(attempt, {intervalMs: TICK_MS, timeoutMs: DRAIN_TIMEOUT_MS, clock: this.#options.clock});
	}

	/** Like `withdraw`, after the last change. If this fails, other nodes remove the announcements later. */
	async stop(): Promise<void> {
		this.#isStopped = true;
		this.#nextTick?.cancel();
		// A file that is still open gets no record any more.
		if (this.#options.recordOpenFiles([]).length > 0) this.#unjournaled++;
		await this.withdraw();
	}

	#describe(scope: Scope, layout: number): OwnAnnouncement {
		const {node, clock, history} = this.#options;
		const pauseMs = clock.now() - (this.#changedMs.get(scope) ?? -Infinity);
		const lingerMs =
			scope === WHOLE_TREE || pauseMs > LINGER_MAX_MS ? 0 : Math.min(LINGER_MAX_MS, pauseMs * LINGER_FACTOR);
		const createdMs = history.clock.now();
		const name = formatAnnouncement({node, createdMs, lockByte: this.#lockByte, scope, layout});
		return {name, scope, layout, idleMs: Math.max(IDLE_MS, lingerMs), writtenMs: createdMs, isClosed: false};
	}

	/** The version is set last, so that a node that has read it also finds the announcements. */
	async #create(directory: WritersDirectory, added: readonly OwnAnnouncement[]): Promise<void> {
		const {announcements, clock, recall, onAnnounced} = this.#options;
		const untilMs = clock.now() + ANNOUNCEMENT_VALID_MS;
		try {
			for (const {name} of added) await directory.add(name);
			await directory.setNewVersion(false);
			await Promise.all([
				this.#lock(directory).then(onAnnounced),
				recall.wait(added.some(({scope}) => scope === WHOLE_TREE) ? 'tree' : 'scopes'),
			]);
			for (const each of added) each.row = announcements.open(each.scope, each.layout, untilMs);
		} finally {
			for (const each of added) Object.assign(each, {creation: undefined, isClosed: each.row === undefined});
			this.#scheduleTick(TICK_MS);
		}
	}

	/** The lock only keeps others from removing the announcements of a stopped process, so writes do not depend on it. */
	async #lock(directory: WritersDirectory): Promise<void> {
		const epoch = this.#options.getConnectionEpoch();
		try {
			if (epoch !== (this.#lockEpoch ?? epoch)) await directory.unlock();
			this.#lockEpoch = epoch;
			await directory.lock(this.#lockByte);
		} catch (error) {
			debug('cannot lock: %o', error);
		}
	}

	/** Ticks continue until nothing is left to withdraw. */
	#scheduleTick(delayMs: number): void {
		const {clock} = this.#options;
		const atMs = clock.now() + delayMs;
		const hasWork = this.#own.size > 0 || this.#stamped !== this.#unjournaled;
		if (this.#isStopped || !hasWork || atMs >= (this.#nextTick?.atMs ?? Infinity)) return;
		this.#nextTick?.cancel();
		const run = async (): Promise<void> => {
			this.#nextTick = undefined;
			try {
				await this.#tick();
				const doAllLinger = [...this.#own].every(({isClosed, idleMs}) => !isClosed && idleMs > SLOW_TICK_MS);
				this.#scheduleTick(doAllLinger ? SLOW_TICK_MS : TICK_MS);
			} catch (error) {
				debug('cannot renew or withdraw an announcement: %o', error);
				this.#scheduleTick(SLOW_TICK_MS);
			}
		};
		this.#nextTick = {atMs, cancel: clock.after(delayMs, () => void this.#tickLock(run))};
	}

	async #tick(): Promise<void> {
		const {announcements, clock, writing, recordOpenFiles, getLayout} = this.#options;
		const unrecorded = recordOpenFiles([]);
		const expiring: OwnAnnouncement[] = [];
		for (const each of this.#own) {
			if (each.row === undefined) continue;
			const {validUntilMs, changedAtMs, isHeld} = announcements.read(each.row);
			const validMs = validUntilMs - clock.now();
			// The whole tree is also used by changes that need less, and these must not keep it announced.
			const isInUse = each.scope !== WHOLE_TREE && (isHeld || unrecorded.includes(each.row));
			const isIdle = !isInUse && clock.now() - changedAtMs >= each.idleMs;
			const isOutdated = each.scope !== WHOLE_TREE && each.layout !== getLayout();
			if (isIdle || isOutdated || validMs <= 0) this.#close(each);
			if (validMs > 0 && validMs < ANNOUNCEMENT_VALID_MS / 2 && (isHeld || !each.isClosed))
				expiring.push(each);
		}
		if (expiring.length > 0) await writing(async directory => this.#renew(directory, expiring));
		if (this.#stamped !== this.#unjournaled) await writing(async directory => this.#setScanStamp(directory));
		const isDrained = ({isClosed, row}: OwnAnnouncement): boolean =>
			isClosed && (row === undefined || !announcements.read(row).isHeld);
		const drained = [...this.#own].filter(isDrained);
		if (drained.length === 0) return;
		if (!this.#isStopped) recordOpenFiles(drained.flatMap(({row}) => row ?? []));
		// A worker may have just taken a file's writes, and not queued their record yet.
		const ended = drained.filter(isDrained);
		await writing(async directory => this.#remove(directory, ended));
	}

	#close(own: OwnAnnouncement): void {
		const {announcements} = this.#options;
		if (own.isClosed || own.row === undefined) return;
		own.isClosed = true;
		announcements.close(own.row);
		this.#changedMs.set(own.scope, announcements.read(own.row).changedAtMs);
	}

	/** A renewal counts only if it completes in time. Otherwise another node may be about to remove the announcement. */
	async #renew(directory: WritersDirectory, expiring: readonly OwnAnnouncement[]): Promise<void> {
		const {announcements, clock, history, onAnnounced} = this.#options;
		const flushedMs = history.clock.now();
		// An append costs the servers as much as the change itself, so a periodic writer collects its events.
		const isDue = expiring.some(({writtenMs}) => Math.abs(flushedMs - writtenMs) >= times.fallbackMs);
		const isWritten = isDue && (await history.flush());
		for (const each of expiring) {
			if (isWritten) each.writtenMs = flushedMs;
			const untilMs = clock.now() + ANNOUNCEMENT_VALID_MS;
			const exists = await directory.renew(each.name, {atMs: history.clock.now(), writtenMs: each.writtenMs});
			if (!exists) this.#unjournaled++;
			announcements.setValidUntil(each.row!, exists ? untilMs : clock.now());
		}
		await this.#lock(directory);
		onAnnounced();
	}

	/**
	 * @returns Whether announcements may be removed. They show other nodes that events are missing, but they also prevent
	 *   leases and backups, so a history that stays unwritable delays the removal only for a while.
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

	/** The journal and the stamps come first, so that a node that sees no announcement finds all its changes there. */
	async #remove(directory: WritersDirectory, ended: readonly OwnAnnouncement[]): Promise<void> {
		const {announcements, flushJournal} = this.#options;
		const [isComplete, mayRemove] = await Promise.all([flushJournal(), this.#flushHistory()]);
		if (!isComplete) this.#unjournaled++;
		if (this.#stamped !== this.#unjournaled) await this.#setScanStamp(directory);
		if (!mayRemove) throw new HekafsError('HEKAFS_BUSY', 'the history is not written yet');
		for (const each of ended) {
			if (each.row !== undefined && announcements.read(each.row).hasMoved) await directory.setMoveStamp();
			await directory.remove(each.name);
			this.#own.delete(each);
			if (each.row !== undefined) announcements.free(each.row);
		}
		if (this.#own.size === 0) await directory.unlock();
	}

	async #setScanStamp(directory: WritersDirectory): Promise<void> {
		const unjournaled = this.#unjournaled;
		await directory.setNewVersion(true);
		this.#stamped = Math.max(this.#stamped, unjournaled);
	}
}
