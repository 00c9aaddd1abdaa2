/** A manually advanced clock and a seeded random number generator. */
import {type CoalescingClock} from '../../src/system/util/coalescing-clock.ts';

interface Timer {
	readonly atMs: number;
	readonly sequence: number;
	readonly action: () => void;
	cancelled: boolean;
}

const isBefore = (a: Timer, b: Timer): boolean =>
	a.atMs < b.atMs || (a.atMs === b.atMs && a.sequence < b.sequence);

/** Lets all pending promise callbacks run. */
const flushPromises = async (): Promise<void> =>
	new Promise(resolve => {
		setImmediate(resolve);
	});

/** A clock that only moves when a test advances it. */
export class FakeClock implements CoalescingClock {
	#nowMs = 1000;
	#sequence = 0;
	/** A binary heap: the earliest timer is first. */
	readonly #timers: Timer[] = [];

	readonly now = (): number => this.#nowMs;

	readonly after = (ms: number, action: () => void): (() => void) => {
		const timer: Timer = {
			atMs: this.#nowMs + Math.max(0, ms),
			sequence: this.#sequence++,
			action,
			cancelled: false,
		};
		this.#push(timer);
		return () => {
			timer.cancelled = true;
		};
	};

	readonly afterCoalesced = this.after;

	/**
	 * Advances the clock by `ms`, firing timers in order and running promise callbacks after each.
	 * @param afterEach Called after each timer. Returning true stops the clock at that timer.
	 */
	async advance(ms: number, afterEach: () => boolean = () => false): Promise<void> {
		const untilMs = this.#nowMs + ms;
		await flushPromises();
		for (;;) {
			const first = this.#timers[0];
			if (first === undefined || first.atMs > untilMs) break;
			this.#pop();
			if (first.cancelled) continue;
			this.#nowMs = first.atMs;
			first.action();
			await flushPromises();
			if (afterEach()) return;
		}
		this.#nowMs = untilMs;
	}

	/** Advances the clock until `done` returns true. @throws After `limitMs` of simulated time. */
	async until(done: () => boolean, limitMs: number, what: string): Promise<void> {
		await this.advance(0);
		if (!done()) await this.advance(limitMs, done);
		if (!done()) throw new Error(`${what}: not within ${limitMs} ms`);
	}

	/**
	 * Advances the clock until the promise settles, and returns its result. @throws After `limitMs` of simulated time.
	 */
	async settled<T>(promise: Promise<T>, limitMs: number): Promise<T> {
		let settled = false;
		const onSettled = (): void => {
			settled = true;
		};
		promise.then(onSettled, onSettled);
		await this.until(() => settled, limitMs, 'the promise did not settle');
		return promise;
	}

	#push(timer: Timer): void {
		const heap = this.#timers;
		let i = heap.length;
		heap.push(timer);
		while (i > 0) {
			const parent = (i - 1) >> 1;
			if (!isBefore(timer, heap[parent]!)) break;
			heap[i] = heap[parent]!;
			i = parent;
		}
		heap[i] = timer;
	}

	#pop(): void {
		const heap = this.#timers;
		const last = heap.pop()!;
		if (heap.length === 0) return;
		let i = 0;
		for (;;) {
			let child = 2 * i + 1;
			if (child >= heap.length) break;
			if (child + 1 < heap.length && isBefore(heap[child + 1]!, heap[child]!)) child++;
			if (!isBefore(heap[child]!, last)) break;
			heap[i] = heap[child]!;
			i = child;
		}
		heap[i] = last;
	}
}

/** A deterministic random number generator (mulberry32). */
export class SeededRandom {
	#state: number;

	constructor(seed: number) {
		this.#state = seed >>> 0;
	}

	/** Returns a number in [0, 1). */
	next(): number {
		this.#state = (this.#state + 0x6d2b79f5) >>> 0;
		let t = this.#state;
		t = Math.imul(t ^ (t >>> 15), t | 1);
		t ^= t + Math.imul(t ^ (t >>> 7), t | 61);
		return ((t ^ (t >>> 14)) >>> 0) / 2 ** 32;
	}

	/** Returns an integer from 0 to `limit` - 1. */
	below(limit: number): number {
		return Math.floor(this.next() * limit);
	}

	chance(probability: number): boolean {
		return this.next() < probability;
	}

	pick<T>(list: readonly T[]): T {
		return list[this.below(list.length)]!;
	}
}
