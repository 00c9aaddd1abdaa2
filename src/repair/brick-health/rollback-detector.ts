/**
 * Detects a brick that was rolled back (src/membership/rollback-stamp.ts), stops the brick, and requests a rebuild from
 * the other servers. Each server writes a rollback stamp to its brick and records the stamps of the others.
 */
import {
	readJournalPositions,
	readRollbackStamp,
	removeOldChangelogs,
	writeRollbackStamp,
} from '../../gluster/brick-directory.ts';
import {type ChangeCoordinator} from '../../heal/reconfigure/coordinator.ts';
import {type Controller} from '../../heal/controller.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {type NodeStateStore} from '../../heal/node-state-store.ts';
import {JOURNAL_DIRECTORY} from '../../store/journal/format.ts';
import {
	type RollbackStamp,
	formatRollbackStamp,
	isEarlier,
	NO_STAMP,
	parseRollbackStamp,
	type ServerStamp,
	advanceStamp,
} from '../../membership/rollback-stamp.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {type StatusReport} from '../../membership/report.ts';
import {hasServer} from '../../membership/server-set.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {scalePolicyDelay} from '../../system/util/timing-profile.ts';
import {type Activity} from '../activity.ts';
import {type HealIndexMonitor} from './heal-index-monitor.ts';

/** A rollback by less than this interval may go unnoticed. */
const INTERVAL_MS = scalePolicyDelay(10_000);
/** Minimum interval between writes of the recorded stamps to disk. */
const PERSIST_EVERY_MS = 60_000;
const INITIAL_BACKOFF_MS = 60_000;
const MAX_BACKOFF_MS = 600_000;

/** Returns undefined if the brick is missing or its stamp is unreadable. */
const readStamp = async (brick: string): Promise<RollbackStamp | undefined> => {
	const text = await readRollbackStamp(brick);
	return text === null ? NO_STAMP : parseRollbackStamp(text ?? '');
};

export interface RollbackDetectorOptions {
	readonly node: ControllerState;
	readonly loop: Pick<Controller, 'decision' | 'planAction'>;
	readonly changes: Pick<ChangeCoordinator, 'rebuild'>;
	readonly store: Pick<NodeStateStore, 'readRollbackStamps' | 'writeRollbackStamps'>;
	/** Requests a server's status report, bypassing all caches. */
	readonly fetchReport: (server: NodeUuid) => Promise<StatusReport>;
}

/** Advances this server's rollback stamp, and compares it with the stamp that other servers have recorded for it. */
export class RollbackDetector {
	readonly #options: RollbackDetectorOptions;
	readonly #stamps = new Map<NodeUuid, ServerStamp>();
	#filesystemId: string | undefined;
	#lastJournalPositions: string | undefined;
	#persistedAtMs = -PERSIST_EVERY_MS;
	/** Backoff after a failed rebuild, since each attempt briefly blocks all writers. */
	#backoffMs = 0;
	#retryAtMs = 0;

	constructor(options: RollbackDetectorOptions) {
		this.#options = options;
	}

	/** Starts advancing the stamp, and rebuilding the brick if that is needed. */
	start(activity: Activity, healIndex: HealIndexMonitor): Task {
		return this.#options.node.tasks.run(
			'update the rollback stamp or rebuild the brick',
			{
				...healIndex.schedule(() => activity.scaleInterval(INTERVAL_MS)),
				pauseMs: limitDutyCycle(1 / 20, 60_000),
			},
			async () => {
				await this.#advanceStamp();
				await this.#rebuild();
				await this.persist(PERSIST_EVERY_MS);
			},
		);
	}

	/** Returns the stamps for this node's status report; undefined if it is not a config server. */
	getStamps(): readonly ServerStamp[] | undefined {
		return this.#options.node.state?.brick == null ? undefined : [...this.#stamps.values()];
	}

	/**
	 * Merges the stamps from other nodes' reports, and stops a rolled-back brick. Call this before the reports can start
	 * the brick; the check takes the brick lock at once, so there is no need to wait for it. Never rejects.
	 */
	async applyReports(reports: readonly StatusReport[]): Promise<void> {
		this.#trackFilesystem();
		const set = this.#options.node.state?.set;
		for (const {node, filesystemId, clocks} of reports) {
			// A stamp can stop a brick, so trust this node's own server set and not the sender's claim to be a server.
			if (set === undefined || !hasServer(set, node.uuid)) continue;
			if (clocks === undefined || filesystemId !== this.#filesystemId) continue;
			for (const clock of clocks) this.#recordStamp(clock);
		}
		this.#dropFormerServers();
		const {node} = this.#options;
		if (this.#stamps.has(node.self)) await node.withBrickLock(async () => this.#checkForRollback());
	}

	/**
	 * Drops the stamps of servers that have left. One that returns either joins with a new brick or finds itself
	 * retired.
	 */
	#dropFormerServers(): void {
		const {state, self} = this.#options.node;
		for (const server of this.#stamps.keys())
			if (server !== self && state?.set !== undefined && !hasServer(state.set, server))
				this.#stamps.delete(server);
	}

	/** Reloads the stamps when this node's filesystem ID changes, since another filesystem has other bricks. */
	#trackFilesystem(): void {
		const {node, store} = this.#options;
		const filesystemId = node.state?.filesystemId;
		if (filesystemId === this.#filesystemId) return;
		this.#filesystemId = filesystemId;
		this.#stamps.clear();
		const stored = store.readRollbackStamps();
		if (stored !== undefined && stored.filesystemId === filesystemId)
			stored.servers.forEach(each => this.#recordStamp(each));
	}

	#recordStamp(clock: ServerStamp): void {
		if (isEarlier(this.#stamps.get(clock.server) ?? NO_STAMP, clock)) this.#stamps.set(clock.server, clock);
	}

	/** Requires the brick lock. */
	async #checkForRollback(): Promise<void> {
		const {node} = this.#options;
		const {state, self} = node;
		const directory = state?.brick?.directory;
		const recorded = this.#stamps.get(self);
		// A single server's brick cannot be rebuilt from others.
		if (directory === undefined || recorded === undefined || state?.set.servers.length === 1) return;
		const clock = await readStamp(directory);
		if (clock === undefined || !isEarlier(clock, recorded)) return;
		const reason = reasonFor.brickRolledBack(clock, recorded);
		if (!node.brick.isHeld('rolled-back', directory)) node.ports.log(reason.text);
		node.brick.hold('rolled-back', directory, reason);
		await node.ports.bricks.stop().catch(() => undefined);
	}

	/**
	 * Advances the stamp if the filesystem has changed. A new stamp would hide a rollback, and a snapshot of a virtual
	 * machine also rolls back this process. So the stamp is chosen first, and written only if reports requested after
	 * that show no rollback. A process that resumes between these steps writes a stamp from before the snapshot.
	 * @throws The system error if the stamp cannot be written.
	 */
	async #advanceStamp(): Promise<void> {
		const {node, loop, fetchReport} = this.#options;
		const {self, probe, state} = node;
		const directory = state?.brick?.directory;
		if (directory === undefined || node.brick.isHeld('rolled-back') || probe?.kind !== 'seen') return;
		const {up} = probe.view;
		if (loop.decision.verdict !== 'agreed' || !up.has(self)) return;
		const journalPositions = await readJournalPositions(directory, JOURNAL_DIRECTORY);
		const clock = await readStamp(directory);
		if (clock === undefined || (journalPositions === this.#lastJournalPositions && clock !== NO_STAMP))
			return;
		const now = advanceStamp(clock, Date.now());
		const others = [...up].filter(uuid => uuid !== self);
		const reports = await Promise.all(others.map(fetchReport)).catch(() => undefined);
		const hasStamps = (report: StatusReport): boolean =>
			report.clocks !== undefined && report.filesystemId === state?.filesystemId;
		if (reports?.every(hasStamps) !== true) return;
		await this.applyReports(reports);
		if (node.brick.isHeld('rolled-back', directory)) return;
		await writeRollbackStamp(directory, formatRollbackStamp(now));
		await removeOldChangelogs(directory);
		this.#lastJournalPositions = journalPositions;
		this.#recordStamp({server: self, ...now});
	}

	async #rebuild(): Promise<void> {
		const {node, loop, changes} = this.#options;
		const {now} = node.ports;
		if (now() < this.#retryAtMs || node.busy) return;
		if ((await loop.planAction()).kind !== 'rebuild-brick') return;
		try {
			await changes.rebuild({wait: false, progress: text => node.ports.log(text)});
			this.#backoffMs = 0;
		} catch (error) {
			this.#backoffMs = Math.min(MAX_BACKOFF_MS, 2 * this.#backoffMs || INITIAL_BACKOFF_MS);
			this.#retryAtMs = now() + this.#backoffMs;
			throw error;
		}
	}

	/** Persists the recorded stamps, unless that was done less than `intervalMs` ago. */
	async persist(intervalMs = 0): Promise<void> {
		const {node, store} = this.#options;
		const {state} = node;
		const nowMs = node.ports.now();
		if (state?.brick == null || state.filesystemId !== this.#filesystemId) return;
		if (nowMs - this.#persistedAtMs < intervalMs) return;
		this.#persistedAtMs = nowMs;
		await store.writeRollbackStamps({filesystemId: state.filesystemId, servers: [...this.#stamps.values()]});
	}
}
