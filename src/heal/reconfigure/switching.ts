/**
 * Whether writers of this node wait for a change of the server set, and when that is over. A node that follows the change ends the wait at
 * once (`end`). Only the servers are told of a change that was undone; every other node notices that the old set works again. In a large
 * cluster an idle node defers following until its turn has come (ADR-0082).
 */
import {type SetId} from '../../membership/ids.ts';
import {judge} from '../../membership/verdict.ts';
import {type Clock} from '../ports.ts';
import {type Look} from '../probe.ts';

/** How long clients may take to connect to the bricks of the old set again; they try every 3 s. */
const RECONNECT_LIMIT_MS = 10_000;
/** Rounds of discovery in which no node reports the change, after which it counts as cut off. */
const SILENT_ROUNDS = 2;

interface AnnouncedChange {
	readonly why: string;
	readonly to: SetId;
	untilMs: number;
	/** Whether the fence has cut the mount in use off since. */
	cut: boolean;
	/** Whether no node carries the change out any more. */
	over: boolean;
	silentRounds: number;
	/** When this node's turn comes; undefined when it does not defer, or not any more. */
	turnAtMs: number | undefined;
}

export class Switching {
	readonly #clock: Pick<Clock, 'now'>;
	#change: AnnouncedChange | undefined;

	constructor(clock: Pick<Clock, 'now'>) {
		this.#clock = clock;
	}

	#current(): AnnouncedChange | undefined {
		return this.#change !== undefined && this.#clock.now() < this.#change.untilMs ? this.#change : undefined;
	}

	/** The change for which writers wait, as a sentence; undefined when they don't wait. */
	get why(): string | undefined {
		return this.#current()?.why;
	}

	/** Whether a node still carries the change out, as far as this node knows. */
	get underWay(): boolean {
		return this.#current()?.over === false;
	}

	/** Whether this node does nothing about the change before `resume`. */
	get isDeferred(): boolean {
		return this.#change?.turnAtMs !== undefined;
	}

	/** Whether the turn of a node that defers has come. */
	get isDue(): boolean {
		return this.#clock.now() >= (this.#change?.turnAtMs ?? 0);
	}

	/**
	 * @param to the set that is to follow
	 * @param turnMs defers following for that long; `limitMs` counts from then
	 */
	begin(why: string, to: SetId, limitMs: number, turnMs?: number): void {
		const nowMs = this.#clock.now();
		const turnAtMs = turnMs === undefined ? undefined : nowMs + turnMs;
		const untilMs = (turnAtMs ?? nowMs) + limitMs;
		const cut = this.#current()?.to === to && this.#change!.cut;
		this.#change = {why, to, untilMs, cut, over: false, silentRounds: 0, turnAtMs};
	}

	/** Ends deferring. */
	resume(): void {
		if (this.#change !== undefined) this.#change.turnAtMs = undefined;
	}

	/** The new set is in use here. */
	end(): void {
		this.#change = undefined;
	}

	/** The change was undone, or no node carries it out any more: writers go on as soon as the mount in use works again. */
	undone(): void {
		const change = this.#current();
		if (change === undefined) return;
		change.over = true;
		change.untilMs = Math.min(change.untilMs, this.#clock.now() + RECONNECT_LIMIT_MS);
	}

	/** Called with each look through the mount in use, which is a mount of the old set. */
	looked(look: Look): void {
		const change = this.#current();
		if (change === undefined) return;
		// Behind the fence no client of the old set is served, unless the change was undone.
		if (look.kind === 'failed') change.cut = true;
		else if (look.kind === 'seen' && (change.cut || change.over) && judge(look.view).kind === 'agreed')
			this.end();
	}

	/**
	 * Called after each round of discovery.
	 * @param acting the new sets of the changes that nodes carry out now
	 */
	heard(acting: readonly SetId[]): void {
		const change = this.#current();
		if (change === undefined || change.over) return;
		change.silentRounds = acting.includes(change.to) ? 0 : change.silentRounds + 1;
		// The servers may still complete the change, so writers wait as long as before.
		change.over = change.silentRounds >= SILENT_ROUNDS;
	}
}
