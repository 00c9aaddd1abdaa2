/**
 * A mutex between threads in one 32-bit word of shared memory. It is normally not held across system calls that can
 * hang.
 */

const FREE = 0;
const HELD = 1;
/** Held with possible waiters, one of which the release must wake. */
const CONTENDED = 2;
/** Most sections take a microsecond, so spin before sleeping. */
const SPINS = 200;

/** The three-state futex mutex of U. Drepper, "Futexes are tricky", section "Mutex, take 2". Not recursive. */
export class SharedLock {
	readonly #shared: Int32Array;
	readonly #index: number;

	/**
	 * @param shared Shared memory in which the mutex is initially zero.
	 * @param index Position of the mutex in `shared`.
	 */
	constructor(shared: Int32Array, index: number) {
		this.#shared = shared;
		this.#index = index;
	}

	/** Runs the section with the lock held. */
	run<T>(section: () => T): T {
		this.#acquire();
		try {
			return section();
		} finally {
			this.#release();
		}
	}

	#acquire(): void {
		const shared = this.#shared;
		const index = this.#index;
		for (let i = 0; i < SPINS; i++) if (Atomics.compareExchange(shared, index, FREE, HELD) === FREE) return;
		while (Atomics.exchange(shared, index, CONTENDED) !== FREE) Atomics.wait(shared, index, CONTENDED);
	}

	#release(): void {
		if (Atomics.exchange(this.#shared, this.#index, FREE) === CONTENDED)
			Atomics.notify(this.#shared, this.#index, 1);
	}
}
