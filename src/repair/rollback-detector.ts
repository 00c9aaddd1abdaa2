/**
 * Recognises a brick that was rolled back (src/membership/brick-clock.ts), keeps it from being served, and has the other servers fill a new
 * one. For that, each server keeps a clock in its brick and remembers those of the other servers.
 */
import {describeError} from '../errors.ts';
import {changeSeenIn, readBrickClock, removeOldRecords, writeBrickClock} from '../gluster/brick-directory.ts';
import {type Changes} from '../heal/reconfigure/coordinator.ts';
import {type Loop} from '../heal/controller.ts';
import {type Node} from '../heal/controller-state.ts';
import {type NodeStateStore} from '../heal/node-state-store.ts';
import {JOURNAL_DIRECTORY} from '../journal/format.ts';
import {
	type BrickClock,
	formatBrickClock,
	isEarlier,
	NO_CLOCK,
	parseBrickClock,
	type ServerClock,
	ticked,
} from '../membership/brick-clock.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type StatusReport} from '../membership/report.ts';
import {hasServer} from '../membership/server-set.ts';
import {repeat} from '../util/repeat.ts';

/** A brick that is rolled back by less than this may go unnoticed. */
const TURNS = {everyMs: 10_000, share: 20, restMaxMs: 60_000};
/** How often the remembered clocks are written to the disk at most. */
const KEPT_MS = 60_000;
const FIRST_REST_MS = 60_000;
const LONGEST_REST_MS = 600_000;

/** Undefined when there is no brick, or its clock can't be read. */
const clockIn = (brick: string): BrickClock | undefined => {
	const text = readBrickClock(brick);
	return text === null ? NO_CLOCK : parseBrickClock(text ?? '');
};

export interface BrickAgesOptions {
	readonly node: Node;
	readonly loop: Pick<Loop, 'decision' | 'plannedCorrection'>;
	readonly changes: Pick<Changes, 'rebuild'>;
	readonly store: Pick<NodeStateStore, 'readBrickClocks' | 'writeBrickClocks'>;
}

export class BrickAges {
	readonly #o: BrickAgesOptions;
	readonly #known = new Map<NodeUuid, ServerClock>();
	/** Servers that have reported the clocks they remember since this process began. */
	readonly #heard = new Set<NodeUuid>();
	#filesystemId: string | undefined;
	#seen: string | undefined;
	#keptAtMs = -KEPT_MS;
	#problem = '';
	/** How long to leave the cluster alone after a rebuild that failed: each attempt holds up all writers for a moment. */
	#restMs = 0;
	#restsUntilMs = 0;
	#end: () => void = () => undefined;

	constructor(options: BrickAgesOptions) {
		this.#o = options;
	}

	start(): void {
		this.#end = repeat(TURNS, async () => this.#turn());
	}

	stop(): void {
		this.#end();
		this.#keep(0);
	}

	/** The clocks that this node reports to the others; undefined on a node that is no config server. */
	told(): readonly ServerClock[] | undefined {
		return this.#o.node.state?.brick == null ? undefined : [...this.#known.values()];
	}

	/** Takes over the clocks from other nodes' reports. To be called before a brick is started after a report. */
	learn(reports: readonly StatusReport[]): void {
		this.#follow();
		const set = this.#o.node.state?.set;
		for (const {node, filesystemId, clocks} of reports) {
			// A stamp can stop a brick, so this node's own set decides who is a server, and not the sender's claim.
			if (set === undefined || !hasServer(set, node.uuid)) continue;
			if (clocks === undefined || filesystemId !== this.#filesystemId) continue;
			this.#heard.add(node.uuid);
			for (const clock of clocks) this.#remember(clock);
		}
		this.#forget();
		this.#judge();
	}

	/** Forgets the servers that have left. One that comes back either joins with a new brick or finds itself retired. */
	#forget(): void {
		const {state, self} = this.#o.node;
		for (const server of this.#known.keys())
			if (server !== self && state?.set !== undefined && !hasServer(state.set, server))
				this.#known.delete(server);
	}

	/** Forgets the clocks when this node belongs to another filesystem, which has other bricks. */
	#follow(): void {
		const {node, store} = this.#o;
		const filesystemId = node.state?.filesystemId;
		if (filesystemId === this.#filesystemId) return;
		this.#filesystemId = filesystemId;
		this.#known.clear();
		this.#heard.clear();
		const kept = store.readBrickClocks();
		if (kept !== undefined && kept.filesystemId === filesystemId)
			kept.servers.forEach(each => this.#remember(each));
	}

	#remember(clock: ServerClock): void {
		if (isEarlier(this.#known.get(clock.server) ?? NO_CLOCK, clock)) this.#known.set(clock.server, clock);
	}

	#judge(): void {
		const {node} = this.#o;
		const {state, self} = node;
		const directory = state?.brick?.directory;
		const known = this.#known.get(self);
		// A single server can't be filled by others: its brick is all there is.
		if (directory === undefined || known === undefined || state?.set.servers.length === 1) return;
		const clock = clockIn(directory);
		if (clock === undefined || !isEarlier(clock, known)) return;
		const reason = reasonFor.brickOutdated(clock, known);
		if (node.outdated !== directory) node.ports.log(reason.text);
		node.outdated = directory;
		node.problems.set('brick', reason);
		void node.withBrick(async () => node.ports.bricks.stop()).catch(() => undefined);
	}

	async #turn(): Promise<void> {
		try {
			await this.#tick();
			await this.#rebuild();
			this.#keep(KEPT_MS);
			this.#problem = '';
		} catch (error) {
			const problem = `the age of the brick: ${describeError(error)}`;
			if (problem !== this.#problem) this.#o.node.ports.log(problem);
			this.#problem = problem;
		}
	}

	/**
	 * Advances the clock, but only after every server that is up has reported what it remembers. Before that the brick may be a rolled-back
	 * one, and a new clock would hide it.
	 */
	async #tick(): Promise<void> {
		const {node, loop} = this.#o;
		const {self, look, state} = node;
		const directory = state?.brick?.directory;
		if (directory === undefined || directory === node.outdated || look?.kind !== 'seen') return;
		const {up} = look.view;
		if (loop.decision.verdict !== 'agreed' || !up.has(self)) return;
		if (![...up].every(uuid => uuid === self || this.#heard.has(uuid))) return;
		const seen = await changeSeenIn(directory, JOURNAL_DIRECTORY);
		const clock = clockIn(directory);
		if (clock === undefined || (seen === this.#seen && clock !== NO_CLOCK)) return;
		const now = ticked(clock, Date.now());
		await writeBrickClock(directory, formatBrickClock(now));
		await removeOldRecords(directory);
		this.#seen = seen;
		this.#remember({server: self, ...now});
	}

	async #rebuild(): Promise<void> {
		const {node, loop, changes} = this.#o;
		const {now} = node.ports;
		if (now() < this.#restsUntilMs || node.busy) return;
		if ((await loop.plannedCorrection()).kind !== 'rebuild-brick') return;
		try {
			await changes.rebuild({wait: false, progress: text => node.ports.log(text)});
			this.#restMs = 0;
		} catch (error) {
			this.#restMs = Math.min(LONGEST_REST_MS, 2 * this.#restMs || FIRST_REST_MS);
			this.#restsUntilMs = now() + this.#restMs;
			throw error;
		}
	}

	/** @param everyMs does nothing if the last time was less than this ago */
	#keep(everyMs: number): void {
		const {node, store} = this.#o;
		const {state} = node;
		const nowMs = node.ports.now();
		if (state?.brick == null || state.filesystemId !== this.#filesystemId) return;
		if (nowMs - this.#keptAtMs < everyMs) return;
		this.#keptAtMs = nowMs;
		store.writeBrickClocks({filesystemId: state.filesystemId, servers: [...this.#known.values()]});
	}
}
