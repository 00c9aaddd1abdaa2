/**
 * The gate: the value that says whether mutations are admitted. Only the main thread writes it: heal/controller.ts opens and closes it, and
 * heal/controller-state.ts closes it for a change. The overlay's worker threads read it, so it lies in shared memory. It starts as `refusing`. When the
 * loop no longer renews the lease, an open gate counts as `switching`: mutations wait, and are then refused (P3).
 */
import {steadyMs, steadyS} from '../util/steady-clock.ts';
import {type Generation} from './ids.ts';

/** `refusing`: a mutation gets EROFS at once. `switching`: it waits, bounded, for `open`. */
export type GateState = 'refusing' | 'switching' | 'open';
const STATES = ['refusing', 'switching', 'open'] as const satisfies readonly GateState[];

export interface GateView {
	readonly state: GateState;
	readonly generation: Generation;
	readonly epoch: number;
	/** Writes are admitted, but something is not as it should be. */
	readonly degraded: boolean;
	/** A server is away, or may lack changes: GlusterFS may deny names that exist, and bring back others. */
	readonly unhealed: boolean;
}

const STATE = 0;
const GENERATION = 1;
const EPOCH = 2;
const DEGRADED = 3;
/** Incremented at each change; waiting readers sleep on it. */
const CHANGES = 4;
/** The number of mutations in progress. */
const IN_FLIGHT = 5;
/** By `steadyMs`. */
const LEASE_UNTIL = 6;
/** When `switching` began, on the same clock. */
const SWITCHING_SINCE = 7;
const UNHEALED = 8;
/** By `steadyS`. */
const WHOLE_AT = 9;
const CELLS = 10;

/** How long an open gate stays open without renewal; then it is `switching`. The loop renews it at each turn, every 0.5 to 3 s. */
export const GATE_LEASE_MS = 5000;

export const createGateBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(CELLS * Int32Array.BYTES_PER_ELEMENT);

/** Reads the gate and admits mutations; any thread. */
export class GateReader {
	protected readonly cells: Int32Array;
	readonly #now: () => number;

	constructor(buffer: SharedArrayBuffer, now: () => number = steadyMs) {
		this.cells = new Int32Array(buffer);
		this.#now = now;
	}

	view(): GateView {
		return {
			state: this.state,
			generation: Atomics.load(this.cells, GENERATION) as Generation,
			epoch: Atomics.load(this.cells, EPOCH),
			degraded: Atomics.load(this.cells, DEGRADED) === 1,
			unhealed: Atomics.load(this.cells, UNHEALED) === 1,
		};
	}

	get state(): GateState {
		const state = this.#stored();
		// The writer is late, usually for a moment on a busy machine, so mutations wait for it.
		return state === 'open' && ((Atomics.load(this.cells, LEASE_UNTIL) - this.#now()) | 0) <= 0
			? 'switching'
			: state;
	}

	#stored(): GateState {
		return STATES[Atomics.load(this.cells, STATE)] ?? 'refusing';
	}

	/** How many ms ago the main thread last renewed the lease. */
	get renewedMsAgo(): number {
		return GATE_LEASE_MS + ((this.#now() - Atomics.load(this.cells, LEASE_UNTIL)) | 0);
	}

	/** Whether all servers are up, with nothing to heal. A closed gate says nothing of them, and one that fell silent may be the reason. */
	get isHealed(): boolean {
		return this.state === 'open' && Atomics.load(this.cells, UNHEALED) === 0;
	}

	/** When the filesystem was last seen with all its servers, and nothing to heal, by `steadyS`; 0: never. */
	get wholeAtS(): number {
		return Atomics.load(this.cells, WHOLE_AT);
	}

	/**
	 * Asks to mutate. The mutation is counted as in progress *before* the state is read. So the main thread can't miss it when it closes
	 * the gate and waits until none is in progress (P1).
	 * @param waitMs how long to wait while the gate is `switching`, counted from the begin of that state: the kernel runs the mutations of
	 * a directory one by one, so separate waits would add up (P5)
	 * @returns the generation in which the mutation is admitted; 0 when refused. After a non-zero answer call `leave`.
	 */
	enter(waitMs: number): number {
		for (;;) {
			const changes = Atomics.load(this.cells, CHANGES);
			Atomics.add(this.cells, IN_FLIGHT, 1);
			const state = this.state;
			if (state === 'open') return Atomics.load(this.cells, GENERATION);
			this.leave();
			// Stored as `open`: the lease has run out.
			const since = this.#stored() === 'open' ? LEASE_UNTIL : SWITCHING_SINCE;
			const left = (Atomics.load(this.cells, since) + waitMs - this.#now()) | 0;
			if (state === 'refusing' || left <= 0) return 0;
			Atomics.wait(this.cells, CHANGES, changes, left);
		}
	}

	leave(): void {
		Atomics.sub(this.cells, IN_FLIGHT, 1);
	}

	get inFlight(): number {
		return Atomics.load(this.cells, IN_FLIGHT);
	}
}

/** The writer's side of the gate. */
export class Gate extends GateReader {
	readonly #clock: () => number;

	constructor(buffer: SharedArrayBuffer = createGateBuffer(), now: () => number = steadyMs) {
		super(buffer, now);
		this.#clock = now;
		this.buffer = buffer;
	}

	readonly buffer: SharedArrayBuffer;

	/**
	 * Stores a new state and wakes waiting readers.
	 * @returns whether anything that a reader can see has changed
	 */
	set(view: GateView): boolean {
		const before = this.view();
		// `open` is left first and entered last, so that no reader sees `open` with another generation's number.
		if (view.state === 'switching' && Atomics.load(this.cells, STATE) !== STATES.indexOf('switching'))
			Atomics.store(this.cells, SWITCHING_SINCE, this.#clock());
		if (view.state !== 'open') Atomics.store(this.cells, STATE, STATES.indexOf(view.state));
		Atomics.store(this.cells, GENERATION, view.generation);
		Atomics.store(this.cells, EPOCH, view.epoch);
		Atomics.store(this.cells, DEGRADED, view.degraded ? 1 : 0);
		Atomics.store(this.cells, UNHEALED, view.unhealed ? 1 : 0);
		if (view.state === 'open' && !view.unhealed) Atomics.store(this.cells, WHOLE_AT, steadyS());
		this.renew();
		if (view.state === 'open') Atomics.store(this.cells, STATE, STATES.indexOf('open'));
		const changed =
			before.state !== view.state ||
			before.generation !== view.generation ||
			before.epoch !== view.epoch ||
			before.degraded !== view.degraded;
		if (changed) {
			Atomics.add(this.cells, CHANGES, 1);
			Atomics.notify(this.cells, CHANGES);
		}
		return changed;
	}

	/** Lets the time for which mutations wait at `switching` begin now. */
	waitAnew(): void {
		Atomics.store(this.cells, SWITCHING_SINCE, this.#clock());
	}

	/** Prolongs the lease of an open gate; `set` does so at each turn of the loop. */
	renew(): void {
		Atomics.store(this.cells, LEASE_UNTIL, (this.#clock() + GATE_LEASE_MS) | 0);
	}
}
