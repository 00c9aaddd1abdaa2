/** Timeouts, polling and retries, on the real clock or on an injected one. */

export interface Clock {
	/** Milliseconds, monotonic. */
	readonly now: () => number;
	/**
	 * Calls `action` once after `ms` milliseconds.
	 * @returns A function that cancels the timer.
	 */
	readonly after: (ms: number, action: () => void) => () => void;
}

const createClock = (keepsAlive: boolean): Clock => ({
	now: () => performance.now(),
	after: (ms, action) => {
		const timer = setTimeout(action, ms);
		if (!keepsAlive) timer.unref();
		return () => clearTimeout(timer);
	},
});

/** The default clock. Its timers keep the process alive. */
export const realClock = createClock(true);
/** Like `realClock`, but its timers do not keep the process alive. */
export const unrefClock = createClock(false);

/**
 * Resolves after `ms` milliseconds on the given clock.
 * @throws The signal's reason, as soon as it aborts.
 */
export const sleep = async (clock: Clock, ms: number, signal?: AbortSignal): Promise<void> =>
	new Promise((resolve, reject) => {
		signal?.throwIfAborted();
		const abort = (): void => {
			cancel();
			// The cast is safe: all signals here abort with an error.
			reject(signal?.reason as Error);
		};
		const cancel = clock.after(ms, () => {
			signal?.removeEventListener('abort', abort);
			resolve();
		});
		signal?.addEventListener('abort', abort, {once: true});
	});

/** A timer that can be set again, also by its own action. */
export class Timer {
	readonly #start: () => () => void;
	#cancel: (() => void) | undefined;

	/** Calls `action` after `ms` milliseconds. */
	constructor(clock: Clock, ms: number, action: () => void) {
		this.#start = () => clock.after(ms, action);
		this.#cancel = this.#start();
	}

	/** Starts the delay again, unless the timer was stopped. */
	restart(): void {
		this.#cancel?.();
		this.#cancel &&= this.#start();
	}

	stop(): void {
		this.#cancel?.();
		this.#cancel = undefined;
	}
}

/** Calls `action` every `ms` milliseconds, as for a heartbeat. A background job is a task instead (tasks.ts). */
export const startInterval = (clock: Clock, ms: number, action: () => void): Timer => {
	const timer = new Timer(clock, ms, () => {
		timer.restart();
		action();
	});
	return timer;
};

/** Name resolution and a connection each need a turn of the event loop. */
const CONNECT_TIMER_STEPS = 5;

/**
 * Calls `action` after `ms` milliseconds, or later if this process was blocked or not scheduled meanwhile. A plain timer
 * would then fire before a completed connection is seen, so the delay is split into steps, between which the event loop
 * polls the sockets.
 * @returns A function that cancels the timer.
 */
export const startConnectTimer = (ms: number, action: () => void): (() => void) => {
	let steps = 0;
	const timer = startInterval(realClock, Math.max(1, Math.ceil(ms / CONNECT_TIMER_STEPS)), () => {
		if (++steps < CONNECT_TIMER_STEPS) return;
		timer.stop();
		action();
	});
	return () => timer.stop();
};

/** Returns a signal that aborts after `ms` milliseconds of real time. It does not keep the process alive. */
export const abortAfter = (ms: number): AbortSignal => AbortSignal.timeout(ms);

/**
 * Waits for `work` for at most `ms` milliseconds, and always clears the timer. After a timeout, `work` is not
 * cancelled, and its result or error is ignored.
 * @returns The result of `work`, or that of `onTimeout`.
 * @throws The error of `work` or of `onTimeout`.
 */
export const withTimeout = async <T, F>(
	work: PromiseLike<T>,
	ms: number,
	onTimeout: () => F,
	clock = realClock,
): Promise<T | F> => {
	let cancel = (): void => undefined;
	const expired = new Promise<void>(resolve => (cancel = clock.after(ms, resolve)));
	try {
		return await Promise.race([work, expired.then(onTimeout)]);
	} finally {
		cancel();
	}
};

interface PollSchedule {
	/** The delay between the end of one attempt and the start of the next. */
	readonly intervalMs: number;
	/** The first attempt that ends after this time is the last. An attempt is never interrupted. */
	readonly timeoutMs: number;
	readonly clock?: Clock;
}

/**
 * Calls `check` at once, then repeatedly until it returns a truthy value.
 * @returns The last result of `check`, which is falsy after a timeout.
 * @throws The first error of `check`.
 */
export const pollUntil = async <T>(
	check: () => T | Promise<T>,
	{intervalMs, timeoutMs, clock = realClock}: PollSchedule,
): Promise<T> => {
	const deadlineMs = clock.now() + timeoutMs;
	for (;;) {
		const result = await check();
		if (result || clock.now() >= deadlineMs) return result;
		await sleep(clock, intervalMs);
	}
};

/**
 * Calls `attempt` at once, then repeatedly until it succeeds.
 * @throws The first error for which `isRetryable` is false, or the last error after a timeout.
 */
export const retry = async <T>(
	attempt: () => Promise<T>,
	isRetryable: (error: unknown) => boolean,
	{intervalMs, timeoutMs, clock = realClock}: PollSchedule,
): Promise<T> => {
	const deadlineMs = clock.now() + timeoutMs;
	for (;;) {
		try {
			return await attempt();
		} catch (error) {
			if (!isRetryable(error) || clock.now() >= deadlineMs) throw error;
		}
		await sleep(clock, intervalMs);
	}
};

/**
 * Returns a function that calls `action` after `delayMs`, once for all calls in that time. Disposal cancels a pending call,
 * whose timer would delay the exit of the process.
 */
export const mergeCalls = (clock: Clock, delayMs: number, action: () => void): (() => void) & Disposable => {
	let cancel: (() => void) | undefined;
	const call = (): void => {
		cancel ??= clock.after(delayMs, () => {
			cancel = undefined;
			action();
		});
	};
	return Object.assign(call, {[Symbol.dispose]: () => cancel?.()});
};

/** Returns a function whose concurrent callers share one call of `work`. Each gets a call that starts after its own. */
export const shareCalls = <T>(work: () => Promise<T>): (() => Promise<T>) => {
	let running: Promise<unknown> = Promise.resolve();
	let next: Promise<T> | undefined;
	return async () =>
		(next ??= running.then(async () => {
			next = undefined;
			const result = work();
			running = result.catch(() => undefined);
			return result;
		}));
};
