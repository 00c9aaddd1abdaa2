/** Slows the monitors of a node down while the cluster is healthy and nothing is written. */
import {type ControllerState} from '../heal/controller-state.ts';
import {times} from '../system/times.ts';
import {TaskEvent, type TaskSchedule} from '../system/util/tasks.ts';

/** Longer than 10 s, so that a program that writes every ten seconds keeps the monitors fast. */
export const QUIET_AFTER_MS = 12_000;
/** Timers with a multiple of this interval share one wake-up (`alignDeadline`). */
export const QUIET_INTERVAL_MS = times.idleProbeMs;

type ActivityNode = Pick<ControllerState, 'isIdle'> & {readonly ports: Pick<ControllerState['ports'], 'now'>};

/** Tracks when a node last saw a write of any node, a change of its gate, or a fault. */
export class Activity {
	/** Emitted when a quiet period ends. */
	readonly resumed = new TaskEvent();
	readonly #node: ActivityNode;
	#seenAtMs: number;

	constructor(node: ActivityNode) {
		this.#node = node;
		this.#seenAtMs = node.ports.now();
	}

	get isQuiet(): boolean {
		return this.#node.ports.now() - this.#seenAtMs >= QUIET_AFTER_MS;
	}

	/** Records activity, which keeps the monitors fast for `QUIET_AFTER_MS`. */
	readonly record = (): void => {
		const wasQuiet = this.isQuiet;
		this.#seenAtMs = this.#node.ports.now();
		if (wasQuiet) this.resumed.emit();
	};

	/**
	 * Returns the interval of a monitor: `activeMs`, or in a quiet period and on an idle client a multiple of
	 * `QUIET_INTERVAL_MS`, rounded down if possible.
	 */
	scaleInterval(activeMs: number): number {
		if (!this.isQuiet && !this.#node.isIdle) return activeMs;
		return Math.max(QUIET_INTERVAL_MS, activeMs - (activeMs % QUIET_INTERVAL_MS));
	}

	/** Returns the schedule of a monitor that runs as `scaleInterval` says, and at once when a quiet period ends. */
	schedule(activeMs: number): TaskSchedule {
		return {on: [this.resumed], atLeastEveryMs: () => this.scaleInterval(activeMs)};
	}
}
