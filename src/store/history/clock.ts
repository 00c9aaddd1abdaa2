/** The cluster time, by which the history orders the changes of all nodes (ADR-0091). */
import {type ClockSample} from '../../membership/peer-answer.ts';
import {type ClockReport} from '../../membership/report.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ClockPeriod} from './events.ts';

/** A larger change of a clock is a step, as opposed to drift or a better measurement. */
const CLOCK_STEP_MS = 1000;
/** The lead is a whole number of days, so that nodes that raise it at the same time choose the same value. */
const LEAD_UNIT_MS = 86_400_000;
/** How fast two clocks may drift apart: 100 ppm, twice the tolerance of a common crystal. */
const DRIFT = 1e-4;

/** Dependencies of `ClusterClock`. */
export interface ClusterClockOptions {
	/** The latest sample of each config server: 'local' for this node, null without a response. Undefined before the first poll. */
	readonly listSamples: () => ReadonlyMap<string, ClockSample | 'local' | null> | undefined;
	/** The `leadMs` that other nodes report. */
	readonly listLeads: () => readonly number[];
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

/** A server's clock minus `monotonicMs`, and `ClockSample.agreedSinceMs`. */
interface ServerClock {
	readonly offsetMs: number;
	readonly agreedSinceMs: number;
}

/**
 * Returns the median offset. Of two middle clocks that disagree, the one that has agreed with the median for longer
 * counts. In a tie the later one counts, because a clock without a battery restarts in the past.
 */
const selectMedian = (clocks: readonly ServerClock[]): number | undefined => {
	const sorted = clocks.toSorted((a, b) => a.offsetMs - b.offsetMs);
	const [lower, upper] = [sorted[(sorted.length - 1) >> 1], sorted[sorted.length >> 1]];
	if (lower === undefined || upper === undefined) return undefined;
	const isLower =
		upper.offsetMs - lower.offsetMs <= CLOCK_STEP_MS || lower.agreedSinceMs < upper.agreedSinceMs;
	return (isLower ? lower : upper).offsetMs;
};

/**
 * Estimates the *wall time*, which is the median of the config servers' clocks, and the *cluster time*, which is the
 * wall time plus a lead. The lead is 0 until the wall time falls behind a recorded event.
 *
 * A change takes several round trips, and the error is less than one, so a change that starts after another has
 * returned gets the later time on any node.
 */
export class ClusterClock {
	/** Called just before the cluster time is stepped, with the earliest moment of the cause as `monotonicMs`. */
	onStep: (earliestMs: number, ended: ClockPeriod) => void = () => undefined;
	readonly #options: ClusterClockOptions;
	readonly #readWallClock: () => number;
	#bounds: ReadonlyMap<string, ClockSample> = new Map();
	/** This node's wall clock minus `monotonicMs`. */
	#localMs: number;
	/** Whether this node's clock has jumped since the last poll. After a suspend, all samples are wrong. */
	#hasJumped = false;
	/** The wall time minus `monotonicMs`. */
	#medianMs: number;
	#leadMs = 0;
	/** When the oldest sample of `#medianMs` was taken. */
	#sampledMs = monotonicMs();
	#steadySinceMs = this.#sampledMs;
	/** As in `ClockSample`, for this node. */
	#agreedSinceMs = this.#sampledMs;

	constructor(options: ClusterClockOptions) {
		this.#options = options;
		this.#readWallClock = options.readWallClock ?? Date.now;
		this.#localMs = this.#medianMs = this.#measureLocalOffset();
	}

	/** The cluster time minus the wall time. It never decreases. */
	get leadMs(): number {
		return this.#leadMs;
	}

	/** When the last step was noticed, or else when this process started, as `monotonicMs`. */
	get steadySinceMs(): number {
		return this.#steadySinceMs;
	}

	/** Returns the period from `steadySinceMs` until now. */
	describePeriod(): ClockPeriod {
		this.update();
		return this.#getPeriod();
	}

	#getPeriod(): ClockPeriod {
		const offsetMs = this.#medianMs + this.#leadMs;
		return {
			kind: 'clock',
			fromMs: this.#steadySinceMs + offsetMs,
			untilMs: monotonicMs() + offsetMs,
			leadMs: this.#leadMs,
		};
	}

	/** Returns what other nodes need to arrive at the same cluster time. */
	report(): ClockReport {
		this.update();
		const agreedForMs = Math.round(monotonicMs() - this.#agreedSinceMs);
		return {leadMs: this.#leadMs, agreedForMs: agreedForMs >= 0 ? agreedForMs : null};
	}

	/** The cluster time in ms since the epoch, with fractions. */
	now(): number {
		return this.update() + monotonicMs();
	}

	/** Returns the wall time minus this node's clock, in whole ms. */
	measureOffsetMs(): number {
		this.update();
		return Math.round(this.#medianMs - this.#localMs);
	}

	/**
	 * Takes the latest samples into account. Call after each poll.
	 * @returns The cluster time minus `monotonicMs`.
	 */
	update(): number {
		this.#followLocalClock();
		const samples = [...(this.#options.listSamples() ?? [])];
		const bounds = new Map<string, ClockSample>();
		const clocks = samples.flatMap(([server, sample]): ServerClock[] => {
			if (sample === null) return [];
			if (sample === 'local') return [{offsetMs: this.#localMs, agreedSinceMs: this.#agreedSinceMs}];
			const narrowed = narrow(this.#bounds.get(server), sample);
			bounds.set(server, narrowed);
			const {minMs, maxMs} = narrowed;
			// NTP is more precise than these samples, so a clock that they do not contradict counts as right.
			const offsetMs = minMs <= this.#localMs && this.#localMs <= maxMs ? this.#localMs : (minMs + maxMs) / 2;
			return [{offsetMs, agreedSinceMs: sample.agreedSinceMs ?? Infinity}];
		});
		this.#bounds = bounds;
		this.raiseLead(Math.max(0, ...this.#options.listLeads()));
		// A minority of the servers does not set the time.
		if (2 * clocks.length >= samples.length)
			this.#setMedian(selectMedian(clocks) ?? this.#localMs, clocks.length > 1);
		return this.#medianMs + this.#leadMs;
	}

	/** Adopts a lead that another node or an earlier run has used, unless the present one is larger. */
	raiseLead(leadMs: number): void {
		if (leadMs <= this.#leadMs) return;
		this.#noteStep();
		this.#leadMs = leadMs;
	}

	/**
	 * Raises the lead if the cluster time is behind a recorded time. Never rejects.
	 * @returns Whether it has done so.
	 */
	async advancePast(timeMs: number): Promise<boolean> {
		// The samples may predate a step forward.
		if (timeMs - this.now() > CLOCK_STEP_MS) await this.#options.poll();
		const behindMs = timeMs - this.now();
		if (behindMs <= CLOCK_STEP_MS) return false;
		// The extra day leaves room for queued events, and for those of nodes that have not noticed the step yet.
		this.raiseLead(this.#leadMs + (Math.ceil(behindMs / LEAD_UNIT_MS) + 1) * LEAD_UNIT_MS);
		return true;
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

	#followLocalClock(): void {
		const previousMs = this.#localMs;
		if (Math.abs(this.#readWallClock() + 0.5 - monotonicMs() - previousMs) > 1)
			this.#localMs = this.#measureLocalOffset();
		if (Math.abs(this.#localMs - previousMs) <= CLOCK_STEP_MS) return;
		this.#hasJumped = true;
		this.#agreedSinceMs = Infinity;
	}

	/** @param isCompared Whether several clocks have responded. A clock that agrees only with itself proves nothing. */
	#setMedian(medianMs: number, isCompared: boolean): void {
		if (Math.abs(medianMs - this.#medianMs) > CLOCK_STEP_MS) this.#noteStep();
		this.#medianMs = medianMs;
		this.#sampledMs = Math.min(monotonicMs(), ...[...this.#bounds.values()].map(({atMs}) => atMs));
		if (Math.abs(medianMs - this.#localMs) > CLOCK_STEP_MS) this.#agreedSinceMs = Infinity;
		else if (isCompared) this.#agreedSinceMs = Math.min(this.#agreedSinceMs, monotonicMs());
	}

	#noteStep(): void {
		this.onStep(this.#sampledMs, {...this.#getPeriod(), endsInStep: true});
		this.#steadySinceMs = monotonicMs();
	}

	/** The wall clock has whole milliseconds, so this waits for the next one. */
	#measureLocalOffset(): number {
		const [startMs, untilMs] = [this.#readWallClock(), monotonicMs() + 2];
		let wallMs = startMs;
		while (wallMs === startMs && monotonicMs() < untilMs) wallMs = this.#readWallClock();
		return wallMs - monotonicMs();
	}
}
