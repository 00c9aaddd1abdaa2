/** Decides when the updater scans the mount. */
import {type BytePath} from '../../system/util/byte-path.ts';
import {type Clock} from '../../system/util/wait.ts';

/** A client usually makes several changes in a row, so the updater waits for a pause of this length, up to a limit. */
const DEBOUNCE_MS = 100;
const DEBOUNCE_MAX_MS = 500;
/**
 * Under continuous changes, the updater is active for at most 1/UPDATE_SHARE of the time, because it competes with
 * users for the servers. The pause is capped at COOLDOWN_MAX_MS: if quorum is lost, changes made during it are missing
 * from the mirror.
 */
const UPDATE_SHARE = 10;
const COOLDOWN_MAX_MS = 500;
/**
 * The cap while all queued changes are remote. Clients on this node have not seen those. They also wait this long after
 * two batches in a row had the same path, so that one read covers several versions.
 */
const REMOTE_COOLDOWN_MAX_MS = 3000;
/** A longer pass stretches the interval of routine scans in proportion, so that their load does not grow with the tree. */
const ROUTINE_PASS_MS = 1000;
/** Routine scans take at most 1/SCAN_SHARE of the time. */
const SCAN_SHARE = 10;
/** All nodes scan the same bricks. Together their scans take at most CLUSTER_PARTS / nodes of the time. */
const CLUSTER_PARTS = 2;
/** Upper bound for the scan interval, regardless of tree size, cluster size and the speed of the last pass. */
const SCAN_INTERVAL_MAX_MS = 3_600_000;
const PASS_HISTORY = 3;
/** Delay after a failed scan. */
const RETRY_MS = 1000;
/**
 * Delay after a reported change could not be read. A mount that loses one of several servers may fail only briefly.
 */
const RETRY_REPORTED_MS = 250;

/** Delay of the first scan after a restart that has not needed it. The node and its services start meanwhile. */
const RESUMED_SCAN_MS = 10_000;

export interface ClusterScale {
	/** Number of nodes in the cluster; 0 if unknown. */
	readonly nodes: number;
	/** The factor by which this node stretches the intervals of its background work. */
	readonly slowdown: number;
}

/** Returns when the cooldown ends after work from `startMs` to `endMs`. */
const getCooldownEndMs = (startMs: number, endMs: number, maxMs = COOLDOWN_MAX_MS): number =>
	endMs + Math.min(maxMs, (endMs - startMs) * (UPDATE_SHARE - 1));

/** Rate-limits the updater, balancing the mirror's freshness against the load on users. Times are by the given clock. */
export class ScanSchedule {
	readonly #clock: Clock;
	readonly #scanEveryMs: number;
	/** The most recent full passes, oldest first. */
	#passes: ReadonlyArray<{readonly ms: number; readonly files: number}> = [];
	#cooldownUntilMs = 0;
	#remoteCooldownUntilMs = 0;
	/** The end of the pause after a failure, which applies even if a reader waits. */
	#retryMs = 0;
	/** The paths of the previous batch, and when it ended. */
	#previous: {readonly paths: ReadonlySet<BytePath | null>; readonly endMs: number} | undefined;
	/** The last queue position passed to `getApplyTimeMs`, and when the first and the last unapplied change were noticed. */
	#burst: {readonly head: number; readonly firstMs: number; readonly lastMs: number} | undefined;
	/** The cooldown after a full scan delays only the next full scan, never a user's change. */
	#scanCooldownUntilMs = 0;
	#nextScanMs = 0;
	/** The earliest time for a scan that readers wait for. If all nodes keep to it, one scans at a time on average. */
	#affordableMs = 0;

	/** @param scanEveryMs Minimum interval between routine full scans. */
	constructor(clock: Clock, scanEveryMs: number) {
		this.#clock = clock;
		this.#scanEveryMs = scanEveryMs;
	}

	/** When the next full scan is due. */
	get nextScanMs(): number {
		return this.#nextScanMs;
	}

	/** Whether a full scan is due now. */
	get isScanDue(): boolean {
		return this.#clock.now() >= this.#nextScanMs;
	}

	/** Until when reported changes are held back. */
	get cooldownUntilMs(): number {
		return this.#cooldownUntilMs;
	}

	/**
	 * Returns when the queued changes should be applied. A reader that waits ends any cooldown, because it loads the
	 * servers more than the updater does.
	 * @param head The queue's position, which shows whether changes are still arriving.
	 * @param urgency `awaited` if a reader waits for a change; otherwise `local` if one was made or seen on this node.
	 */
	getApplyTimeMs(head: number, urgency: 'awaited' | 'local' | 'remote'): number {
		if (urgency === 'awaited') return this.#retryMs;
		const now = this.#clock.now();
		if (this.#burst?.head !== head) this.#burst = {head, firstMs: this.#burst?.firstMs ?? now, lastMs: now};
		const {firstMs, lastMs} = this.#burst;
		const pauseMs = Math.min(lastMs + DEBOUNCE_MS, firstMs + DEBOUNCE_MAX_MS);
		return Math.max(this.#cooldownUntilMs, pauseMs, urgency === 'remote' ? this.#remoteCooldownUntilMs : 0);
	}

	/**
	 * Records the duration of a full pass.
	 * @param files Files in the mirror. Passes over fewer than half as many are discarded as unrepresentative.
	 */
	recordPass(ms: number, files: number): void {
		const comparable = this.#passes.filter(pass => 2 * pass.files >= files);
		this.#passes = [...comparable, {ms, files}].slice(-PASS_HISTORY);
	}

	/**
	 * Starts the cooldown after applying reported changes, in proportion to the time since `startMs`.
	 * @param paths The paths of those changes.
	 */
	startCooldown(startMs: number, paths: ReadonlyArray<BytePath | null> = []): void {
		const [previous, endMs] = [this.#previous, this.#clock.now()];
		const isRepeated =
			previous !== undefined &&
			startMs - previous.endMs < 2 * REMOTE_COOLDOWN_MAX_MS &&
			paths.some(path => previous.paths.has(path));
		this.#previous = {paths: new Set(paths), endMs};
		this.#cooldownUntilMs = getCooldownEndMs(startMs, endMs);
		this.#remoteCooldownUntilMs = isRepeated
			? endMs + REMOTE_COOLDOWN_MAX_MS
			: getCooldownEndMs(startMs, endMs, REMOTE_COOLDOWN_MAX_MS);
		this.#burst = undefined;
	}

	/** Makes a full scan due now. */
	scanNow(): void {
		this.#nextScanMs = 0;
	}

	/** Postpones the first scan, for which no reader waits. */
	recordResume(): void {
		this.#nextScanMs = this.#clock.now() + RESUMED_SCAN_MS;
	}

	/** Schedules the next full scan after a completed one. */
	recordScan({nodes, slowdown}: ClusterScale, startMs: number): void {
		this.#scanCooldownUntilMs = getCooldownEndMs(startMs, this.#clock.now());
		// Use the fastest pass: one that read a lot or waited for a server does not predict the next.
		const passMs = this.#passes.length === 0 ? 0 : Math.min(...this.#passes.map(({ms}) => ms));
		const share = Math.max(SCAN_SHARE, nodes ** 2 / CLUSTER_PARTS);
		const routineMs =
			Math.max(this.#scanEveryMs * Math.max(1, passMs / ROUTINE_PASS_MS), passMs * share) * slowdown;
		this.#nextScanMs = this.#clock.now() + Math.min(SCAN_INTERVAL_MAX_MS, routineMs);
		this.#affordableMs = this.#clock.now() + passMs * Math.max(1, nodes - 1);
	}

	/** Brings the next full scan forward, because clients read from the servers until it has run. */
	scanWhenAffordable(): void {
		this.#nextScanMs = Math.min(this.#nextScanMs, this.#affordableMs);
	}

	/** Schedules a retry after a failure. */
	recordFailure(): void {
		const now = this.#clock.now();
		this.#nextScanMs = this.isScanDue ? now + RETRY_MS : Math.min(this.#nextScanMs, now + RETRY_MS);
		this.#cooldownUntilMs = this.#retryMs = now + RETRY_REPORTED_MS;
		this.#affordableMs = Math.max(this.#affordableMs, now + RETRY_MS);
	}

	/** Makes a full scan due as soon as the current cooldown ends. */
	scanSoon(): void {
		const cooldownEndMs = Math.max(this.#cooldownUntilMs, this.#scanCooldownUntilMs);
		this.#nextScanMs = this.isScanDue ? cooldownEndMs : Math.min(this.#nextScanMs, cooldownEndMs);
	}
}
