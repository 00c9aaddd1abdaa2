/**
 * Tracks the change of the server set for which this node's writers wait. A switchover ends the wait at once (`end`).
 * Only servers are notified of a rollback; other nodes detect it when the old set works again. In a large cluster, an
 * idle node defers its switchover (ADR-0082).
 */
import {type SetId} from '../../membership/ids.ts';
import {judge} from '../../membership/verdict.ts';
import {type Clock} from '../ports.ts';
import {type Look} from '../probe.ts';

/** How long clients may take to reconnect to the bricks of the old set. They retry every 3 s. */
const RECONNECT_LIMIT_MS = 10_000;
/** A change counts as interrupted after this many rounds of discovery in which no node reports it. */
const SILENT_ROUNDS = 2;

interface AnnouncedChange {
	readonly why: string;
	readonly to: SetId;
	untilMs: number;
	/** Whether the current mount has been fenced since the announcement. */
	cut: boolean;
	/** Whether the change has no coordinator any more. */
	over: boolean;
	silentRounds: number;
	/** When the deferred switchover is due; undefined if it is not deferred. */
	turnAtMs: number | undefined;
}

/** Tracks at most one announced change, which expires by itself. */
export class Switching {
	readonly #clock: Pick<Clock, 'now'>;
	#change: AnnouncedChange | undefined;

	constructor(clock: Pick<Clock, 'now'>) {
		this.#clock = clock;
	}

	#current(): AnnouncedChange | undefined {
		return this.#change !== undefined && this.#clock.now() < this.#change.untilMs ? this.#change : undefined;
	}

	/** Describes the change for which writers wait; undefined if they do not wait. */
	get why(): string | undefined {
		return this.#current()?.why;
	}

	/** Whether a node is still coordinating the change, as far as this node knows. */
	get underWay(): boolean {
		return this.#current()?.over === false;
	}

	/** Whether this node ignores the change until `resume`. */
	get isDeferred(): boolean {
		return this.#change?.turnAtMs !== undefined;
	}

	/** Whether a deferred switchover is due. */
	get isDue(): boolean {
		return this.#clock.now() >= (this.#change?.turnAtMs ?? 0);
	}

	/**
	 * Makes writers wait for a change.
	 * @param to The target set.
	 * @param limitMs When the wait expires, counted from the end of any deferral.
	 * @param delayMs Defers the switchover by this long.
	 */
	begin(why: string, to: SetId, limitMs: number, turnMs?: number): void {
		const nowMs = this.#clock.now();
		const turnAtMs = turnMs === undefined ? undefined : nowMs + turnMs;
		const untilMs = (turnAtMs ?? nowMs) + limitMs;
		const cut = this.#current()?.to === to && this.#change!.cut;
		this.#change = {why, to, untilMs, cut, over: false, silentRounds: 0, turnAtMs};
	}

	/** Ends the deferral. */
	resume(): void {
		if (this.#change !== undefined) this.#change.turnAtMs = undefined;
	}

	/** Ends the wait, because a verified set is in use. */
	end(): void {
		this.#change = undefined;
	}

	/**
	 * Records that the change was rolled back or abandoned. Writers continue as soon as the current mount works again.
	 */
	undone(): void {
		const change = this.#current();
		if (change === undefined) return;
		change.over = true;
		change.untilMs = Math.min(change.untilMs, this.#clock.now() + RECONNECT_LIMIT_MS);
	}

	/** Records a probe of the current mount, which is a mount of the old set. */
	looked(look: Look): void {
		const change = this.#current();
		if (change === undefined) return;
		// Behind the fence no client of the old set is served, unless the change was rolled back.
		if (look.kind === 'failed') change.cut = true;
		else if (look.kind === 'seen' && (change.cut || change.over) && judge(look.view).kind === 'agreed')
			this.end();
	}

	/**
	 * Records a round of discovery.
	 * @param activeChanges The target sets of the changes that nodes are coordinating.
	 */
	heard(acting: readonly SetId[]): void {
		const change = this.#current();
		if (change === undefined || change.over) return;
		change.silentRounds = acting.includes(change.to) ? 0 : change.silentRounds + 1;
		// The servers may still complete the change, so the writers' timeout stays as it is.
		change.over = change.silentRounds >= SILENT_ROUNDS;
	}
}
