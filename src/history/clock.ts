/** The cluster time, by which the history orders the changes of all nodes (ADR-0091). */
import {type ClockSample} from '../membership/peer-answer.ts';
import {monotonicMs} from '../util/steady-clock.ts';

/** A larger change of a clock is a step, as opposed to drift or a better measurement. */
export const CLOCK_STEP_MS = 1000;
/** How fast two clocks may drift apart: 100 ppm, twice the tolerance of a common crystal. */
const DRIFT = 1e-4;

/** Dependencies of `ClusterClock`. */
export interface ClusterClockOptions {
	/**
	 * The latest sample of each config server that responds, or 'local' for this node. Undefined before the first poll.
	 */
	readonly listSamples: () => ReadonlyMap<string, ClockSample | 'local'> | undefined;
	/** Polls all nodes now. Never rejects. */
	readonly poll: () => Promise<unknown>;
	/** Default: Date.now. */
	readonly readWallClock?: () => number;
}

/** Narrows the bounds of an offset with a newer sample. Starts again if the clock was stepped. */
const narrow = (known: ClockSample | undefined, sample: ClockSample): ClockSample => {
	if (known === undefined) return sample;
	const driftMs = (sample.atMs - known.atMs) * DRIFT;
	const minMs = Math.max(known.minMs - driftMs, sample.minMs);
	const maxMs = Math.min(known.maxMs + driftMs, sample.maxMs);
	return minMs <= maxMs ? {minMs, maxMs, atMs: sample.atMs} : sample;
};

/**
 * Estimates the median of the config servers' clocks. A change takes several round trips, and the error is less than
 * one, so a change that starts after another has returned gets the later time on any node.
 */
export class ClusterClock {
	readonly #options: ClusterClockOptions;
	readonly #readWallClock: () => number;
	#bounds: ReadonlyMap<string, ClockSample> = new Map();
	/** This node's wall clock minus `monotonicMs`. */
	#localMs: number;
	/** Whether this node's clock has jumped since the last poll. After a suspend, all samples are wrong. */
	#hasJumped = false;

	constructor(options: ClusterClockOptions) {
		this.#options = options;
		this.#readWallClock = options.readWallClock ?? Date.now;
		this.#localMs = this.#measureLocalOffset();
	}

	/** The cluster time in ms since the epoch, with fractions. */
	now(): number {
		return this.update() + monotonicMs();
	}

	/**
	 * Takes the latest samples into account. Call after each poll.
	 * @returns The cluster time minus `monotonicMs`.
	 */
	update(): number {
		const errorMs = this.#readWallClock() + 0.5 - monotonicMs() - this.#localMs;
		if (Math.abs(errorMs) > 1) this.#localMs = this.#measureLocalOffset();
		this.#hasJumped ||= Math.abs(errorMs) > CLOCK_STEP_MS;
		const bounds = new Map<string, ClockSample>();
		const offsets = [...(this.#options.listSamples() ?? [])].map(([server, sample]) => {
			if (sample === 'local') return this.#localMs;
			const narrowed = narrow(this.#bounds.get(server), sample);
			bounds.set(server, narrowed);
			const {minMs, maxMs} = narrowed;
			// NTP is more precise than these samples, so a clock that they do not contradict counts as right.
			return minMs <= this.#localMs && this.#localMs <= maxMs ? this.#localMs : (minMs + maxMs) / 2;
		});
		this.#bounds = bounds;
		return offsets.sort((a, b) => a - b)[(offsets.length - 1) >> 1] ?? this.#localMs;
	}

	/** Like `update`, but polls the servers first if there are no valid samples. Never rejects. */
	async synchronize(): Promise<number> {
		this.update();
		if (this.#hasJumped || this.#options.listSamples() === undefined) {
			this.#hasJumped = false;
			await this.#options.poll();
		}
		return this.update();
	}

	/** The wall clock has whole milliseconds, so this waits for the next one. */
	#measureLocalOffset(): number {
		const [startMs, untilMs] = [this.#readWallClock(), monotonicMs() + 2];
		let wallMs = startMs;
		while (wallMs === startMs && monotonicMs() < untilMs) wallMs = this.#readWallClock();
		return wallMs - monotonicMs();
	}
}
