/**
 * Tracks the change of the server set for which this node's writers wait. A switchover ends the wait at once (`end`).
 * Only servers are notified of a rollback; other nodes detect it when the old set works again. In a large cluster, an
 * idle node defers its switchover. It has no client then, and detects a rollback through discovery.
 */
import {type SetId} from '../../membership/ids.ts';
import {verifyMount} from '../../membership/verdict.ts';
import {type Clock} from '../../system/util/wait.ts';
import {type ProbeResult} from '../probe.ts';

/** How long clients may take to reconnect to the bricks of the old set. They retry every 3 s. */
const RECONNECT_LIMIT_MS = 10_000;
/** A server set change counts as interrupted after this many rounds of discovery in which no node reports it. */
const MAX_UNREPORTED_ROUNDS = 2;

interface AnnouncedChange {
	readonly why: string;
	readonly to: SetId;
	untilMs: number;
	/** Whether the current mount has been fenced since the announcement. */
	fenced: boolean;
	/** Whether the change has no coordinator any more. */
	abandoned: boolean;
	unreportedRounds: number;
	/** When the deferred switchover is due; undefined if it is not deferred. */
	dueAtMs: number | undefined;
}

/** Tracks at most one announced change, which expires by itself. */
export class SwitchoverTracker {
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
	get inProgress(): boolean {
		return this.#current()?.abandoned === false;
	}

	/** Whether this node ignores the change until `resume`. */
	get isDeferred(): boolean {
		return this.#change?.dueAtMs !== undefined;
	}

	/** Whether a deferred switchover is due. */
	get isDue(): boolean {
		return this.#clock.now() >= (this.#change?.dueAtMs ?? 0);
	}

	/**
	 * Makes writers wait for a server set change.
	 * @param to The target set.
	 * @param limitMs When the wait expires, counted from the end of any deferral.
	 * @param delayMs Defers the switchover by this long.
	 */
	begin(why: string, to: SetId, limitMs: number, delayMs?: number): void {
		const nowMs = this.#clock.now();
		const dueAtMs = delayMs === undefined ? undefined : nowMs + delayMs;
		const untilMs = (dueAtMs ?? nowMs) + limitMs;
		const fenced = this.#current()?.to === to && this.#change!.fenced;
		this.#change = {why, to, untilMs, fenced, abandoned: false, unreportedRounds: 0, dueAtMs};
	}

	/** Ends the deferral. */
	resume(): void {
		if (this.#change !== undefined) this.#change.dueAtMs = undefined;
	}

	/** Ends the wait, because a verified set is in use. */
	end(): void {
		this.#change = undefined;
	}

	/**
	 * Records that the change was rolled back or abandoned. Writers continue as soon as the current mount works again.
	 */
	markAbandoned(): void {
		const change = this.#current();
		if (change === undefined) return;
		change.abandoned = true;
		change.untilMs = Math.min(change.untilMs, this.#clock.now() + RECONNECT_LIMIT_MS);
	}

	/** Records a probe of the current mount, which is a mount of the old set. */
	recordProbe(probe: ProbeResult): void {
		const change = this.#current();
		if (change === undefined) return;
		// Behind the fence no client of the old set is served, unless the change was rolled back.
		if (probe.kind === 'failed') change.fenced = true;
		else if (
			probe.kind === 'seen' &&
			(change.fenced || change.abandoned) &&
			verifyMount(probe.view).kind === 'agreed'
		)
			this.end();
	}

	/**
	 * Records a round of discovery.
	 * @param activeChanges The target sets of the changes that nodes are coordinating.
	 */
	recordDiscovery(activeChanges: readonly SetId[]): void {
		const change = this.#current();
		if (change === undefined || change.abandoned) return;
		change.unreportedRounds = activeChanges.includes(change.to) ? 0 : change.unreportedRounds + 1;
		// The servers may still complete the change, so the writers' timeout stays as it is.
		change.abandoned = change.unreportedRounds >= MAX_UNREPORTED_ROUNDS;
	}
}
