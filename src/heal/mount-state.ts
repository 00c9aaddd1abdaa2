/** The private mount in use, and what the probes have shown. */
import {TaskEvent} from '../system/util/tasks.ts';
import {type Clock} from '../system/util/wait.ts';
import {type GenerationMount} from './ports.ts';
import {type ProbeResult} from './probe.ts';

/** Owns the current mount and its latest probe. */
export class MountState {
	/**
	 * Makes the controller update the gate at once. Emitted after a switchover, and when the node detects that no mount
	 * will be available for a while.
	 */
	readonly changed = new TaskEvent();
	readonly #clock: Clock;
	#current: GenerationMount | undefined;
	#probe: ProbeResult | undefined;
	#trialProbe: ProbeResult | undefined;
	#respondedAtMs = 0;

	constructor(clock: Clock) {
		this.#clock = clock;
	}

	get current(): GenerationMount | undefined {
		return this.#current;
	}

	get probe(): ProbeResult | undefined {
		return this.#probe;
	}

	/** The latest probe of a mount of the known server set that is not in use yet. */
	get trialProbe(): ProbeResult | undefined {
		return this.#trialProbe;
	}

	/** When the current mount last responded. */
	get respondedAtMs(): number {
		return this.#respondedAtMs;
	}

	/** Replaces the current mount. The caller ends the old one, and records a probe of the new one. */
	use(mount: GenerationMount | undefined): void {
		this.#current = mount;
	}

	/** @param probe Of the current mount (invariant I6); undefined discards the last one. */
	recordProbe(probe: ProbeResult | undefined): void {
		this.#probe = probe;
		if (probe?.kind === 'seen' || probe?.kind === 'local') this.restartTimeout();
	}

	recordTrialProbe(probe: ProbeResult): void {
		this.#trialProbe = probe;
	}

	/** Counts the mount as having responded now. */
	restartTimeout(): void {
		this.#respondedAtMs = this.#clock.now();
	}
}
