/**
 * Schedules the repair of split brain and stalled heals: soon after the first symptom, and on one server at a time.
 */
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {BrickLog} from '../gluster/brick-log.ts';
import {mendHalfMade, RUNNING_MIN_AGE_MS} from '../gluster/dirty-flags.ts';
import {brickLogIn, type GlusterPorts} from '../heal/gluster-ports.ts';
import {type Loop} from '../heal/controller.ts';
import {type Node} from '../heal/controller-state.ts';
import {sleep} from '../heal/ports.ts';
import {pathText} from '../journal/log.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {repeat} from '../util/repeat.ts';
import {Quarantine, Staging} from './quarantine.ts';
import {GlusterRepair} from './single-bricks.ts';
import {
	type ConflictPlan,
	NOTHING,
	repairFailed,
	type RepairPort,
	SplitBrainRepair,
} from './split-brain-repair.ts';
import {describeConflict, describeResolution, namesIn, type SplitBrainPolicy} from './split-brain.ts';

/** Longer than the interval between two attempts of GlusterFS' self-heal daemon. */
export const STALLED_AFTER_MS = 10_000;
/**
 * Each check mounts every brick. Checks that find nothing back off up to this, since large files take long to heal.
 */
const PATIENCE_MAX_MS = 40_000;

/** Detects heals that stay pending. GlusterFS never completes some of them (split-brain-repair.ts). */
export class StalledHeals {
	#least = Infinity;
	#sinceMs = 0;
	#patienceMs = STALLED_AFTER_MS;

	/**
	 * Records the current count. Call this periodically.
	 * @param pending Number of pending heals; undefined if unknown, or while a server is down and cannot be healed.
	 * @returns Whether the count has not dropped for so long that the cause should be investigated.
	 */
	turn(pending: number | undefined, nowMs: number): boolean {
		if (pending === undefined || pending === 0) {
			this.#least = Infinity;
			this.#patienceMs = STALLED_AFTER_MS;
			return false;
		}
		if (pending < this.#least) {
			this.#least = pending;
			this.#sinceMs = nowMs;
		}
		return nowMs - this.#sinceMs >= this.#patienceMs;
	}

	/**
	 * Adjusts the backoff after an investigation.
	 * @param found Whether there was anything to repair.
	 */
	looked(found: boolean): void {
		this.#least = Infinity;
		this.#patienceMs = found ? STALLED_AFTER_MS : Math.min(PATIENCE_MAX_MS, this.#patienceMs * 2);
	}
}

/** A tick only evaluates known state; a repair takes a second or two. */
const TURNS = {everyMs: 1000, share: 3, restMaxMs: 10_000};
/** How long a symptom must persist, since a heal in progress briefly shows the same. */
const PATIENCE_MS = 1000;
/** Extra delay for each further server, so that it repairs only if the previous one cannot. */
const STAGGER_MS = 4000;
/** Pause after a repair, during which GlusterFS heals. */
const HEALING_MS = 4000;
/** Pause while a conflict awaits the admin's choice. */
const WAITING_MS = 30_000;
/** How long the admin's choice waits for the lock, which other servers hold during their checks. */
const CHOICE_LIMIT_MS = 30_000;
const CHOICE_POLL_MS = 1000;

export interface RepairScheduleOptions {
	readonly node: Node;
	readonly loop: Loop;
	readonly port: RepairPort;
	readonly brickLog: BrickLog;
	readonly policy: SplitBrainPolicy;
	readonly quarantine: Quarantine;
	readonly mountpoint: string;
}

/** A repair that would be made now, for `hfs_config plan`. */
export interface PlannedRepair {
	/** A stable identifier. */
	readonly name: string;
	readonly text: string;
	readonly why: string;
}

/** Watches for symptoms on this config server and runs the repairs. */
export class RepairSchedule {
	readonly #o: RepairScheduleOptions;
	readonly #repair: SplitBrainRepair;
	#end: () => void = () => undefined;
	/** When the current symptom of split brain was first seen. */
	#sinceMs: number | undefined;
	readonly #stalled = new StalledHeals();
	#restUntilMs = 0;
	#problem = '';
	#running: Promise<unknown> = Promise.resolve();

	constructor(options: RepairScheduleOptions) {
		this.#o = options;
		this.#repair = new SplitBrainRepair({...options, shown: this.#shown});
	}

	/** Formats a path for display, below the mount point. */
	readonly #shown = (file: string): string =>
		path.join(this.#o.mountpoint, pathText(Buffer.from(file, 'latin1')));

	/** Starts the background loop. */
	start(): void {
		this.#end = repeat(this.#o.node.paced(TURNS, 'the cluster'), async () => this.#turn());
	}

	/** The quarantine that receives the losing versions. */
	get quarantine(): Quarantine {
		return this.#o.quarantine;
	}

	/** Stops the loop and waits for a running repair. */
	async stop(): Promise<void> {
		this.#end();
		await this.#running;
	}

	/** Lists the repairs that would be made now, for `hfs_config plan`. */
	async planned(): Promise<readonly PlannedRepair[]> {
		const set = this.#mounted();
		if (set === undefined || !this.#isSuspected()) return [];
		return (await this.#inTurn(async () => this.#repair.findings(set))).map(
			({path: file, conflict, resolution}) => ({
				name: 'resolve-split-brain',
				text:
					resolution === undefined
						? `${describeConflict(this.#shown(file), conflict.kind)}: choose a version with: hfs_config heal --keep NODE (${conflict.copies.map(({server}) => namesIn(set)(server)).join(', ')})`
						: describeResolution(this.#shown(file), resolution, namesIn(set)),
				why: 'the servers have conflicting versions of the file',
			}),
		);
	}

	/**
	 * Repairs immediately and returns the conflicts found.
	 * @param preferred The server whose replicas win if the versions cannot be ordered. Only this node knows the choice,
	 *   so it retries while another node holds the lock.
	 * @throws HekafsError HEKAFS_BUSY if the choice could not be applied within 30 s.
	 */
	async now(wanted: NodeUuid | undefined): Promise<readonly ConflictPlan[]> {
		const {ports} = this.#o.node;
		const deadline = ports.now() + CHOICE_LIMIT_MS;
		for (;;) {
			const set = this.#mounted();
			const findings = set === undefined ? undefined : await this.#run(set, wanted);
			if (findings !== undefined || wanted === undefined) return findings ?? [];
			if (ports.now() >= deadline)
				throw new HekafsError(
					'HEKAFS_BUSY',
					'cannot apply the choice: another config server is repairing, or the server set is being changed',
					{remedy: 'Try again in a few seconds.'},
				);
			await sleep(ports, CHOICE_POLL_MS);
		}
	}

	#mounted(): ServerSet | undefined {
		const {node} = this.#o;
		const set = node.current?.set;
		// Do not repair during a change of the server set, which checks for split brain itself.
		const changing = node.state?.pending != null || node.switching.underWay;
		return set === undefined || changing || !hasServer(set, node.self) ? undefined : set;
	}

	/**
	 * Whether there are symptoms of split brain. A mount that fails although its servers are reachable is one, because
	 * the root directory may be affected.
	 */
	#isSuspected(): boolean {
		const {node, loop} = this.#o;
		return (
			(loop.heals?.splitBrain ?? 0) > 0 ||
			node.contradictory.size > 0 ||
			(node.look?.kind === 'failed' && node.look.reachable.size > 1)
		);
	}

	/** Whether heals stay pending although all servers are up. */
	#areStalled(): boolean {
		const {heals} = this.#o.loop;
		return this.#stalled.turn(heals?.unreachable === 0 ? heals.pending : undefined, performance.now());
	}

	async #turn(): Promise<void> {
		await this.#o.quarantine.turn().catch(() => undefined);
		await this.#restartIfMistaken().catch(() => undefined);
		const set = this.#mounted();
		const isSign = this.#areStalled() || this.#isSuspected();
		if (set === undefined || !isSign) {
			this.#sinceMs = undefined;
			this.#restUntilMs = 0;
			this.#o.node.problems.delete('split-brain');
			if (set !== undefined) await this.#lookAtIndex(set);
			return;
		}
		const nowMs = performance.now();
		this.#sinceMs ??= nowMs;
		if (nowMs - this.#sinceMs < PATIENCE_MS + this.#place(set) * STAGGER_MS || nowMs < this.#restUntilMs)
			return;
		await this.#run(set, undefined).catch((error: unknown) => {
			const problem = repairFailed(error);
			if (problem !== this.#problem) this.#o.node.ports.log(problem);
			this.#problem = problem;
		});
	}

	/** Stops the local brick if it mistakes a directory for a symbolic link. The control loop restarts it. */
	async #restartIfMistaken(): Promise<void> {
		const {node, loop, brickLog} = this.#o;
		const directory = node.state?.brick?.directory;
		const gfid = directory === undefined ? undefined : await brickLog.mistakenDirectory(directory);
		if (gfid === undefined || this.#mounted() === undefined) return;
		node.ports.log(
			`heal: restarting this node's brick, which mistakes directory ${gfid} for a symbolic link`,
		);
		await node.withBrick(async () => node.ports.bricks.stop());
		brickLog.skip();
		loop.nudge();
	}

	/**
	 * Triggers a heal count if the local brick blames another server. An idle cluster counts heals rarely, and this
	 * check is cheap.
	 */
	async #lookAtIndex(set: ServerSet): Promise<void> {
		const {node, loop} = this.#o;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || loop.heals?.pending !== 0) return;
		const others = set.servers.map(({uuid}) => uuid).filter(uuid => uuid !== node.self);
		if ((await node.ports.bricks.blames(directory, others).catch(() => 0)) > 0) loop.countSoon();
	}

	/** Returns the number of running servers that precede this one. A server without a brick comes last. */
	#place(set: ServerSet): number {
		const {look, self} = this.#o.node;
		const up = look?.kind === 'seen' ? look.view.up : look?.kind === 'failed' ? look.reachable : undefined;
		const serving = set.servers.filter(({uuid}) => up?.has(uuid) ?? true);
		const place = serving.findIndex(({uuid}) => uuid === self);
		return place < 0 ? serving.length : place;
	}

	/** Serializes the actions that mount single bricks. */
	async #inTurn<T>(action: () => Promise<T>): Promise<T> {
		const turn = this.#running.then(action);
		this.#running = turn.catch(() => undefined);
		return turn;
	}

	/** Returns undefined if another node holds the lock. */
	async #run(set: ServerSet, wanted: NodeUuid | undefined): Promise<readonly ConflictPlan[] | undefined> {
		const halfMade = await this.#mendHalfMade();
		const result = await this.#inTurn(async () => this.#repair.run(set, wanted));
		const {findings, links} = result ?? NOTHING;
		const found = findings.length + links + halfMade;
		this.#stalled.looked(found > 0);
		this.#problem = '';
		const repaired = findings.some(({resolution}) => resolution !== undefined);
		this.#restUntilMs = performance.now() + (findings.length > 0 && !repaired ? WAITING_MS : HEALING_MS);
		if (found > 0) this.#o.loop.countSoon();
		return result?.findings;
	}

	/** Repairs partially created files on the local brick; every server does this for its own brick. */
	async #mendHalfMade(): Promise<number> {
		const {node} = this.#o;
		const directory = node.state?.brick?.directory;
		const mended = directory === undefined ? 0 : await mendHalfMade(directory, RUNNING_MIN_AGE_MS);
		if (mended > 0)
			node.ports.log(
				`heal: repaired ${mended} partially created ${mended === 1 ? 'file' : 'files'} on this node's brick`,
			);
		return mended;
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
	node: Node,
	loop: Loop,
	gluster: GlusterPorts,
): RepairSchedule => {
	const staging = new Staging(path.join(config.state, 'quarantine'));
	const limits = {maxAgeMs: config.quarantineDays * DAY_MS, maxBytes: config.quarantineLimitBytes};
	const port = new GlusterRepair({
		runDirectory: config.run,
		logDirectory: config.log,
		staging,
		addressOf: gluster.addressOf,
		reachable: gluster.reachable,
		tls: gluster.tls,
	});
	return new RepairSchedule({
		mountpoint: config.mountpoint,
		node,
		loop,
		port,
		brickLog: new BrickLog(brickLogIn(config.log)),
		policy: config.splitBrain,
		quarantine: new Quarantine(node, staging, limits),
	});
};
