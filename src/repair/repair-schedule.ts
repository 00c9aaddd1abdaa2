/** Decides when this config server repairs split brain and heals that never end: soon after a sign of it, and one server at a time. */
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

// Notices heals that stay pending: GlusterFS usually heals by itself, but never completes some heals (split-brain-repair.ts).

/** Longer than GlusterFS' self-heal daemon waits between two attempts. */
export const STALLED_AFTER_MS = 10_000;
/** Each look costs a mount of each brick. After looks that find nothing, the rests grow up to this: large files take their time. */
const PATIENCE_MAX_MS = 40_000;

export class StalledHeals {
	#least = Infinity;
	#sinceMs = 0;
	#patienceMs = STALLED_AFTER_MS;

	/**
	 * To be called now and then.
	 * @param pending how many heals there are; undefined when unknown, or while a server is away, without which nothing can be healed
	 * @returns whether it is time to look for the cause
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
	 * To be called after such a look.
	 * @param found whether there was something to mend
	 */
	looked(found: boolean): void {
		this.#least = Infinity;
		this.#patienceMs = found ? STALLED_AFTER_MS : Math.min(PATIENCE_MAX_MS, this.#patienceMs * 2);
	}
}

/** Each turn looks only at what is known already; a repair takes a second or two. */
const TURNS = {everyMs: 1000, share: 3, restMaxMs: 10_000};
/** How long a sign has to last: a heal under way looks the same for a moment. */
const PATIENCE_MS = 1000;
/** How much longer each further server waits, so that it repairs only if the one before it can't. */
const STAGGER_MS = 4000;
/** The rest after a repair, in which GlusterFS heals. */
const HEALING_MS = 4000;
/** The rest while only the admin can go on. */
const WAITING_MS = 30_000;
/** How long a choice of the admin waits for other servers, which hold the lock while they look. */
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
	/** A stable word. */
	readonly name: string;
	readonly text: string;
	readonly why: string;
}

export class RepairSchedule {
	readonly #o: RepairScheduleOptions;
	readonly #repair: SplitBrainRepair;
	#end: () => void = () => undefined;
	/** When the present sign of split brain was first seen. */
	#sinceMs: number | undefined;
	readonly #stalled = new StalledHeals();
	#restUntilMs = 0;
	#problem = '';
	#running: Promise<unknown> = Promise.resolve();

	constructor(options: RepairScheduleOptions) {
		this.#o = options;
		this.#repair = new SplitBrainRepair({...options, shown: this.#shown});
	}

	/** A path for people: below the mount point. */
	readonly #shown = (file: string): string =>
		path.join(this.#o.mountpoint, pathText(Buffer.from(file, 'latin1')));

	start(): void {
		this.#end = repeat(this.#o.node.paced(TURNS, 'the cluster'), async () => this.#turn());
	}

	get quarantine(): Quarantine {
		return this.#o.quarantine;
	}

	async stop(): Promise<void> {
		this.#end();
		await this.#running;
	}

	/** The repairs that would be made now, for `hfs_config plan`. */
	async planned(): Promise<readonly PlannedRepair[]> {
		const set = this.#mounted();
		if (set === undefined || !this.#isSuspected()) return [];
		return (await this.#inTurn(async () => this.#repair.findings(set))).map(
			({path: file, conflict, resolution}) => ({
				name: 'resolve-split-brain',
				text:
					resolution === undefined
						? `${describeConflict(this.#shown(file), conflict.kind)}: wait until somebody chooses with: hfs_config heal --keep NODE (${conflict.copies.map(({server}) => namesIn(set)(server)).join(', ')})`
						: describeResolution(this.#shown(file), resolution, namesIn(set)),
				why: 'servers have versions of the file that contradict each other',
			}),
		);
	}

	/**
	 * Repairs at once.
	 * @param wanted the server whose copies stay where versions can't decide. Nobody else knows of this choice, so it is tried again while
	 * another node has the lock.
	 * @throws HekafsError HEKAFS_BUSY when a choice could not be carried out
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
					'no version was chosen: another config server repairs, or the server set is being changed',
					{remedy: 'Wait some seconds, then try again.'},
				);
			await sleep(ports, CHOICE_POLL_MS);
		}
	}

	#mounted(): ServerSet | undefined {
		const {node} = this.#o;
		const set = node.current?.set;
		// Nothing is repaired while the set is being changed; the change itself looks for split brain.
		const changing = node.state?.pending != null || node.switching.underWay;
		return set === undefined || changing || !hasServer(set, node.self) ? undefined : set;
	}

	/**
	 * Whether GlusterFS has counted files in split brain, or the whole mount fails although its servers can be reached: then the root
	 * directory may be in split brain.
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

	/** Stops this node's brick when it takes a directory for a symbolic link. The loop starts it again. */
	async #restartIfMistaken(): Promise<void> {
		const {node, loop, brickLog} = this.#o;
		const directory = node.state?.brick?.directory;
		const gfid = directory === undefined ? undefined : await brickLog.mistakenDirectory(directory);
		if (gfid === undefined || this.#mounted() === undefined) return;
		node.ports.log(`heal: restarting this node's brick, which takes directory ${gfid} for a symbolic link`);
		await node.withBrick(async () => node.ports.bricks.stop());
		brickLog.skip();
		loop.nudge();
	}

	/**
	 * Has heals counted when this node's own brick blames another server. Heals are counted rarely while nothing happens, and this look
	 * costs nothing.
	 */
	async #lookAtIndex(set: ServerSet): Promise<void> {
		const {node, loop} = this.#o;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || loop.heals?.pending !== 0) return;
		const others = set.servers.map(({uuid}) => uuid).filter(uuid => uuid !== node.self);
		if ((await node.ports.bricks.blames(directory, others).catch(() => 0)) > 0) loop.countSoon();
	}

	/** How many of the servers that are up come before this one. A server without a brick comes last. */
	#place(set: ServerSet): number {
		const {look, self} = this.#o.node;
		const up = look?.kind === 'seen' ? look.view.up : look?.kind === 'failed' ? look.reachable : undefined;
		const serving = set.servers.filter(({uuid}) => up?.has(uuid) ?? true);
		const place = serving.findIndex(({uuid}) => uuid === self);
		return place < 0 ? serving.length : place;
	}

	/** Lets only one action at a time mount single bricks. */
	async #inTurn<T>(action: () => Promise<T>): Promise<T> {
		const turn = this.#running.then(action);
		this.#running = turn.catch(() => undefined);
		return turn;
	}

	/** @returns undefined when another node has the lock */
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

	/** Mends half-made files on this node's own brick; each server does that for its own. */
	async #mendHalfMade(): Promise<number> {
		const {node} = this.#o;
		const directory = node.state?.brick?.directory;
		const mended = directory === undefined ? 0 : await mendHalfMade(directory, RUNNING_MIN_AGE_MS);
		if (mended > 0) node.ports.log(`heal: mended ${mended} half-made files of this node's brick`);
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

/** @param config has the limits of the quarantine and the policy for split brain */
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
