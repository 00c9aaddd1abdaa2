/**
 * Detects a brick that was rolled back (src/membership/brick-clock.ts), stops it, and has it rebuilt from the other
 * servers. Each server writes a rollback stamp to its brick and records the stamps of the others.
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

/** A rollback by less than this interval may go unnoticed. */
const TURNS = {everyMs: 10_000, share: 20, restMaxMs: 60_000};
/** Minimum interval between writes of the recorded stamps to disk. */
const KEPT_MS = 60_000;
const FIRST_REST_MS = 60_000;
const LONGEST_REST_MS = 600_000;

/** Returns undefined if the brick is missing or its stamp is unreadable. */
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

/** Advances this server's rollback stamp, and compares it with the stamp that other servers have recorded for it. */
export class BrickAges {
	readonly #o: BrickAgesOptions;
	readonly #known = new Map<NodeUuid, ServerClock>();
	/** Servers that have reported their recorded stamps since this process started. */
	readonly #heard = new Set<NodeUuid>();
	#filesystemId: string | undefined;
	#seen: string | undefined;
	#keptAtMs = -KEPT_MS;
	#problem = '';
	/** Backoff after a failed rebuild, since each attempt briefly blocks all writers. */
	#restMs = 0;
	#restsUntilMs = 0;
	#end: () => void = () => undefined;

	constructor(options: BrickAgesOptions) {
		this.#o = options;
	}

	/** Starts the background loop. */
	start(): void {
		this.#end = repeat(TURNS, async () => this.#turn());
	}

	/** Stops the loop and persists the recorded stamps. */
	stop(): void {
		this.#end();
		this.#keep(0);
	}

	/** Returns the stamps for this node's status report; undefined if it is not a config server. */
	told(): readonly ServerClock[] | undefined {
		return this.#o.node.state?.brick == null ? undefined : [...this.#known.values()];
	}

	/**
	 * Merges the stamps from other nodes' reports, and stops a rolled-back brick. Call this before the reports can start
	 * the brick.
	 */
	learn(reports: readonly StatusReport[]): void {
		this.#follow();
		const set = this.#o.node.state?.set;
		for (const {node, filesystemId, clocks} of reports) {
			// A stamp can stop a brick, so trust this node's own server set and not the sender's claim to be a server.
			if (set === undefined || !hasServer(set, node.uuid)) continue;
			if (clocks === undefined || filesystemId !== this.#filesystemId) continue;
			this.#heard.add(node.uuid);
			for (const clock of clocks) this.#remember(clock);
		}
		this.#forget();
		this.#judge();
	}

	/**
	 * Drops the stamps of servers that have left. One that returns either joins with a new brick or finds itself
	 * retired.
	 */
	#forget(): void {
		const {state, self} = this.#o.node;
		for (const server of this.#known.keys())
			if (server !== self && state?.set !== undefined && !hasServer(state.set, server))
				this.#known.delete(server);
	}

	/** Reloads the stamps when this node's filesystem ID changes, since another filesystem has other bricks. */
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
		// A single server's brick cannot be rebuilt from others.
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
			const problem = `cannot update the rollback stamp or rebuild the brick: ${describeError(error)}`;
			if (problem !== this.#problem) this.#o.node.ports.log(problem);
			this.#problem = problem;
		}
	}

	/**
	 * Advances the stamp, but only after every running server has reported its recorded stamps. Until then the brick may
	 * be rolled back, and a new stamp would hide that.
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

	/** Persists the recorded stamps, unless that was done less than `everyMs` ago. */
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
