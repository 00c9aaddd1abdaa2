/**
 * Schedules the repair of split brain and stalled heals: soon after the first symptom, and on one server at a time.
 */
import path from 'node:path';
import pLimit from 'p-limit';
import {HekafsError} from '../../system/errors.ts';
import {BrickLog} from '../../gluster/brick-log.ts';
import {requestFullEntryHeals} from '../../gluster/blame.ts';
import {repairPartialCreates, RUNNING_MIN_AGE_MS} from '../../gluster/dirty-flags.ts';
import {clientName} from '../../gluster/volfile.ts';
import {brickLogPath, type GlusterPorts} from '../../heal/gluster-ports.ts';
import {type Controller} from '../../heal/controller.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {isFullyConnected, listConnected} from '../../heal/probe.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {describeSplitBrain} from '../../membership/reasons.ts';
import {hasQuorum, hasServer, type ServerSet} from '../../membership/server-set.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {type Activity} from '../activity.ts';
import {type HealIndexMonitor} from '../brick-health/heal-index-monitor.ts';
import {Quarantine, QuarantineStaging} from '../quarantine/quarantine.ts';
import {GlusterRepair} from './single-bricks.ts';
import {
	type AdminDecision,
	type ConflictPlan,
	NO_REPAIRS,
	type RepairPort,
	type SingleBricks,
	SplitBrainRepair,
	type RepairOptions,
} from './split-brain-repair.ts';
import {describeConflict, describeResolution, makeServerNamer, type SplitBrainPolicy} from './split-brain.ts';

/** Longer than the interval between two attempts of GlusterFS' self-heal daemon. */
export const STALLED_AFTER_MS = 10_000;
/**
 * Each check mounts every brick. Checks that find nothing back off up to this, since large files take long to heal.
 */
const BACKOFF_MAX_MS = 40_000;

/** Detects heals that stay pending. GlusterFS never completes some of them (split-brain-repair.ts). */
export class StalledHeals {
	#lowestCount = Infinity;
	#sinceMs = 0;
	#thresholdMs = STALLED_AFTER_MS;

	/**
	 * Records the current count. Call this periodically.
	 * @param pending Number of pending heals; undefined if unknown, or while a server is down and cannot be healed.
	 * @returns Whether the count has not dropped for so long that the cause should be investigated.
	 */
	update(pending: number | undefined, nowMs: number): boolean {
		if (pending === undefined || pending === 0) {
			this.#lowestCount = Infinity;
			this.#thresholdMs = STALLED_AFTER_MS;
			return false;
		}
		if (pending < this.#lowestCount) {
			this.#lowestCount = pending;
			this.#sinceMs = nowMs;
		}
		return nowMs - this.#sinceMs >= this.#thresholdMs;
	}

	/**
	 * Adjusts the backoff after an investigation.
	 * @param found Whether there was anything to repair.
	 */
	recordCheck(found: boolean): void {
		this.#lowestCount = Infinity;
		this.#thresholdMs = found ? STALLED_AFTER_MS : Math.min(BACKOFF_MAX_MS, this.#thresholdMs * 2);
	}
}

/** A tick only evaluates known state; a repair takes a second or two. */
const INTERVAL_MS = 1000;
/** The support bundle recognizes the task's errors by this name, since they may contain paths (src/cli/doctor/mask.ts). */
export const REPAIR_TASK = 'repair split brain';
/** How long a symptom must persist, since a heal in progress briefly shows the same. */
const CONFIRM_MS = 1000;
/** Extra delay for each further server, so that it repairs only if the previous one cannot. */
const STAGGER_MS = 4000;
/** Pause after a repair, during which GlusterFS heals. */
const HEAL_PAUSE_MS = 4000;
/** Pause while a conflict awaits the admin's choice or an absent server. */
const ADMIN_PAUSE_MS = 30_000;
/** How long the admin's choice or a scrub waits for the lock, which other servers hold during their checks. */
const LOCK_WAIT = {intervalMs: 1000, timeoutMs: 30_000};

export interface RepairScheduleOptions extends Pick<RepairOptions, 'measureClockSkew'> {
	readonly node: ControllerState;
	readonly loop: Controller;
	readonly port: RepairPort;
	readonly brickLog: BrickLog;
	readonly policy: SplitBrainPolicy;
	readonly quarantine: Quarantine;
	readonly mountpoint: string;
	/** Called after a repair, which bypasses the overlay and its journal. Never rejects. */
	readonly onRepaired: () => Promise<void>;
}

/** A repair that would be made now, for `hfs_config heal --dry-run`. */
export interface PlannedRepair {
	/** A stable identifier. */
	readonly name: string;
	readonly text: string;
	readonly why: string;
}

/** Watches for symptoms on this config server and runs the repairs. */
export class RepairSchedule {
	readonly #options: RepairScheduleOptions;
	readonly #repair: SplitBrainRepair;
	/** When the current symptom of split brain was first seen. */
	#sinceMs: number | undefined;
	readonly #stalled = new StalledHeals();
	#pausedUntilMs = 0;
	/** The number of unreachable servers at the last tick. */
	#unreachable: number | undefined;
	/** Serializes the actions that mount single bricks. */
	readonly #withLock = pLimit(1);

	constructor(options: RepairScheduleOptions) {
		this.#options = options;
		this.#repair = new SplitBrainRepair({...options, formatPath: this.#formatPath});
	}

	/** Formats a path for display, below the mount point. */
	readonly #formatPath = (file: BytePath): string =>
		path.join(this.#options.mountpoint, escapePath(pathToBytes(file)));

	/** Starts watching for symptoms. A conflict that a lookup has found does not make the node unhealthy by itself. */
	start(activity: Activity, healIndex: Pick<HealIndexMonitor, 'isEmpty'>): Task {
		return this.#options.node.tasks.run(
			REPAIR_TASK,
			{...activity.schedule(INTERVAL_MS), pauseMs: limitDutyCycle(1 / 3, 10_000)},
			async () => {
				if (this.#isSuspected()) activity.record();
				await this.#tick(healIndex.isEmpty);
			},
		);
	}

	/** The quarantine that receives the losing versions. */
	get quarantine(): Quarantine {
		return this.#options.quarantine;
	}

	/** Waits for the repairs that are running or queued. */
	async drain(): Promise<void> {
		await this.#withLock(() => undefined);
	}

	/** Lists the repairs that would be made now, or else the stalled heals, for `hfs_config heal --dry-run`. */
	async listPlanned(): Promise<readonly PlannedRepair[]> {
		const set = this.#getRepairableSet();
		if (set === undefined) return [];
		const stalled = [...this.#repair.stalled].map(([file, {cause, remedy}]) => ({
			name: 'heal-stalled',
			text: `${this.#formatPath(file)} is not being healed. ${remedy}`,
			why: cause,
		}));
		if (!this.#isSuspected()) return stalled;
		const conflicts = (await this.#withLock(async () => this.#repair.plan(set))).map(
			({path: file, conflict, resolution}) => ({
				name: 'resolve-split-brain',
				text:
					resolution === undefined
						? `${describeConflict(this.#formatPath(file), conflict.kind)}: choose a version with: hfs_config heal --keep NODE (${conflict.replicas.map(({server}) => makeServerNamer(set)(server)).join(', ')})`
						: describeResolution(this.#formatPath(file), resolution, makeServerNamer(set)),
				why: 'the servers have conflicting versions of the file',
			}),
		);
		return [...conflicts, ...stalled];
	}

	/**
	 * Repairs immediately and returns the conflicts found.
	 * @param preferred The server whose replicas win where there is no proof. Only this node knows the choice, so it
	 *   retries while another node holds the lock.
	 * @throws HekafsError HEKAFS_REFUSED unless that server is connected as part of a quorum; HEKAFS_BUSY if the choice
	 *   could not be applied within 30 s.
	 */
	async repairNow(preferred: NodeUuid | undefined): Promise<readonly ConflictPlan[]> {
		if (preferred === undefined) return (await this.#attempt({})) ?? [];
		const {node, loop} = this.#options;
		const [set, up] = [node.current?.set, listConnected(node.probe)];
		if (set !== undefined && up !== undefined && !(up.has(preferred) && hasQuorum(set, up)))
			throw new HekafsError('HEKAFS_REFUSED', '--keep needs a quorum that includes the named config server', {
				remedy: 'To see which servers are up, run: hfs_config status',
			});
		const findings = await this.#retryWhileLocked(async () => this.#attempt({preferred}));
		loop.quorum.replica.allowMerge();
		return findings;
	}

	/**
	 * Resolves the conflicts that wait for a dead server, which is about to be retired.
	 * @throws HekafsError HEKAFS_REFUSED on a client, or if the admin has to choose; HEKAFS_BUSY as `repairNow`.
	 */
	async resolveWithout(retiring: NodeUuid): Promise<void> {
		const {node, loop} = this.#options;
		if (node.state?.brick == null)
			throw new HekafsError('HEKAFS_REFUSED', describeSplitBrain(loop.heals?.splitBrain ?? 1), {
				remedy: 'Run the command on a config server, which resolves the split brain first.',
			});
		const findings = await this.#retryWhileLocked(async () => this.#attempt({retiring}));
		const waiting = findings.filter(({resolution}) => resolution === undefined).length;
		if (waiting > 0)
			throw new HekafsError('HEKAFS_REFUSED', describeSplitBrain(waiting), {
				remedy:
					'List the files with `hfs_config heal --dry-run`, and choose with `hfs_config heal --keep NODE`.',
			});
	}

	async #attempt(decision: AdminDecision): Promise<readonly ConflictPlan[] | undefined> {
		const set = this.#getRepairableSet();
		return set && this.#run(set, decision);
	}

	/**
	 * Runs `use` with each brick mounted on its own, while no other node repairs or changes the server set.
	 * @throws HekafsError HEKAFS_BUSY if another node holds the lock for 30 s; the errors of `RepairPort.open` and `use`.
	 */
	async withLockedBricks<T>(set: ServerSet, use: (bricks: SingleBricks) => Promise<T>): Promise<T> {
		const attempt = async (): Promise<{readonly value: T} | undefined> => {
			// Unmounting releases a partial lock, which would block the other node.
			await using bricks = await this.#options.port.open(set);
			return (await bricks.lock()) ? {value: await use(bricks)} : undefined;
		};
		return (await this.#retryWhileLocked(async () => this.#withLock(attempt))).value;
	}

	/** Repeats an attempt that returns undefined while another node holds the lock. */
	async #retryWhileLocked<T extends object>(attempt: () => Promise<T | undefined>): Promise<T> {
		const result = await pollUntil(attempt, {...LOCK_WAIT, clock: this.#options.node.ports});
		if (result !== undefined) return result;
		throw new HekafsError('HEKAFS_BUSY', 'another node is repairing replicas or changing the server set', {
			remedy: 'Try again in a few seconds.',
		});
	}

	#getRepairableSet(): ServerSet | undefined {
		const {node} = this.#options;
		const set = node.current?.set;
		// Do not repair during a change of the server set, which checks for split brain itself.
		const changing = node.state?.pending != null || node.switching.inProgress;
		return set === undefined || changing || !hasServer(set, node.self) ? undefined : set;
	}

	/**
	 * Whether there are symptoms of split brain. A mount that fails although its servers are reachable is one, because
	 * the root directory may be affected.
	 */
	#isSuspected(): boolean {
		const {node, loop} = this.#options;
		return (
			(loop.heals?.splitBrain ?? 0) > 0 ||
			node.conflictingPaths.size > 0 ||
			(node.probe?.kind === 'failed' && node.probe.reachable.size > 1)
		);
	}

	/** Whether heals stay pending although all servers are up. */
	#areStalled(): boolean {
		const {node, loop} = this.#options;
		return this.#stalled.update(
			loop.heals?.unreachable === 0 ? loop.heals.pending : undefined,
			node.ports.now(),
		);
	}

	async #tick(isIndexEmpty: boolean): Promise<void> {
		await this.#options.quarantine.tick().catch(() => undefined);
		await this.#restartIfMistyped().catch(() => undefined);
		const set = this.#getRepairableSet();
		const {heals} = this.#options.loop;
		if (set === undefined || heals?.pending === 0 || (heals?.unreachable ?? 0) > 0)
			this.#repair.clearStalled();
		// A server that returns may decide the conflicts that are waiting.
		if (heals?.unreachable !== this.#unreachable) this.#pausedUntilMs = 0;
		this.#unreachable = heals?.unreachable;
		const hasSymptom =
			this.#areStalled() || (this.#isSuspected() && !this.#options.loop.quorum.mayHaveObsoleteBlame);
		if (set === undefined || !hasSymptom) {
			this.#sinceMs = undefined;
			this.#pausedUntilMs = 0;
			this.#repair.clearConflicts();
			if (set !== undefined && !isIndexEmpty) await this.#checkIndex(set);
			return;
		}
		const nowMs = this.#options.node.ports.now();
		this.#sinceMs ??= nowMs;
		if (nowMs - this.#sinceMs < CONFIRM_MS + this.#getRank(set) * STAGGER_MS || nowMs < this.#pausedUntilMs)
			return;
		await this.#run(set, {});
	}

	/** Stops the local brick if it mistakes a directory for a symbolic link. The control loop restarts it. */
	async #restartIfMistyped(): Promise<void> {
		const {node, loop, brickLog} = this.#options;
		const directory = node.state?.brick?.directory;
		const gfid = directory === undefined ? undefined : await brickLog.findMistypedDirectory(directory);
		if (gfid === undefined || this.#getRepairableSet() === undefined) return;
		node.ports.log(
			`heal: restarting this node's brick, which mistakes directory ${gfid} for a symbolic link`,
		);
		await node.withBrickLock(async () => node.ports.bricks.stop());
		brickLog.skip();
		loop.requestTick();
	}

	/**
	 * Requests a count of pending heals if the local brick blames another server. An idle cluster rarely runs that count,
	 * and this check of the brick's index is cheap.
	 */
	async #checkIndex(set: ServerSet): Promise<void> {
		const {node, loop} = this.#options;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || loop.heals?.pending !== 0) return;
		const others = set.servers.map(({uuid}) => uuid).filter(uuid => uuid !== node.self);
		if ((await node.ports.bricks.countBlame(directory, others).catch(() => 0)) === 0) return;
		loop.countSoon();
		// glfsheal does not count a directory that has only a data counter, so no stall would lead to its removal.
		await this.#requestFullEntryHeals(directory, set);
	}

	/** Returns the number of running servers that precede this one. A server without a brick comes last. */
	#getRank(set: ServerSet): number {
		const {probe, self} = this.#options.node;
		const up = listConnected(probe);
		const serving = set.servers.filter(({uuid}) => up?.has(uuid) ?? true);
		const rank = serving.findIndex(({uuid}) => uuid === self);
		return rank < 0 ? serving.length : rank;
	}

	/** Returns undefined if another node holds the lock. */
	async #run(set: ServerSet, decision: AdminDecision): Promise<readonly ConflictPlan[] | undefined> {
		const localRepairs = await this.#repairLocalBrick(set);
		const result = await this.#withLock(async () => this.#repair.run(set, decision));
		const {findings, links} = result ?? NO_REPAIRS;
		const found = findings.length + links + localRepairs;
		this.#stalled.recordCheck(found > 0);
		const repaired = findings.some(({resolution}) => resolution !== undefined);
		this.#pausedUntilMs =
			this.#options.node.ports.now() + (findings.length > 0 && !repaired ? ADMIN_PAUSE_MS : HEAL_PAUSE_MS);
		if (found > 0) this.#options.loop.countSoon();
		if (repaired || links + localRepairs > 0) await this.#options.onRepaired();
		return result?.findings;
	}

	/** Repairs what blocks a heal on the local brick; every server does this for its own. Returns the number of repairs. */
	async #repairLocalBrick(set: ServerSet): Promise<number> {
		const {node} = this.#options;
		const directory = node.state?.brick?.directory;
		if (directory === undefined) return 0;
		const repaired = await repairPartialCreates(directory, RUNNING_MIN_AGE_MS);
		if (repaired > 0)
			node.ports.log(
				`heal: repaired ${repaired} partially created ${repaired === 1 ? 'file' : 'files'} on this node's brick`,
			);
		return repaired + (await this.#requestFullEntryHeals(directory, set));
	}

	async #requestFullEntryHeals(directory: string, set: ServerSet): Promise<number> {
		const {probe, ports} = this.#options.node;
		if (!isFullyConnected(probe, set)) return 0;
		const requests = await requestFullEntryHeals(
			directory,
			set.servers.map(({uuid}) => clientName(uuid)),
		);
		if (requests > 0)
			ports.log('heal: requested a full entry heal of directories that have lost their name index');
		return requests;
	}
}

const DAY_MS = 86_400_000;

/** The settings of hekafsd that repairs depend on. */
export interface RepairSettings {
	readonly run: string;
	readonly state: string;
	readonly log: string;
	readonly mountpoint: string;
	readonly splitBrain: SplitBrainPolicy;
	readonly quarantineDays: number;
	readonly quarantineLimitBytes: number;
}

/**
 * Builds the repair schedule with its quarantine and GlusterFS adapters.
 * @param config Supplies the directories, the quarantine limits and the split-brain policy.
 */
export const makeRepairSchedule = (
	config: RepairSettings,
	node: ControllerState,
	loop: Controller,
	gluster: GlusterPorts,
	callbacks: Pick<RepairScheduleOptions, 'onRepaired' | 'measureClockSkew'>,
): RepairSchedule => {
	const staging = new QuarantineStaging(path.join(config.state, 'quarantine'));
	const limits = {maxAgeMs: config.quarantineDays * DAY_MS, maxBytes: config.quarantineLimitBytes};
	const port = new GlusterRepair({
		runDirectory: config.run,
		logDirectory: config.log,
		staging,
		getBrickDirectory: () => node.state?.brick?.directory,
		gluster,
	});
	return new RepairSchedule({
		mountpoint: config.mountpoint,
		...callbacks,
		node,
		loop,
		port,
		brickLog: new BrickLog(brickLogPath(config.log)),
		policy: config.splitBrain,
		quarantine: new Quarantine(node, staging, limits),
	});
};
