/** A monotonic clock that all threads share. */

/** The global is a getter, which costs as much as reading the clock. */
const {performance} = globalThis;

/**
 * performance.now() starts at 0 in each thread. Adding this offset is four times faster than reading CLOCK_MONOTONIC
 * as a bigint. A delay between the two readings makes the offset too small, and the thread would then use a lease
 * beyond its end, so the best of several samples is taken.
 */
const THREAD_START_MS = Math.max(
	...Array.from({length: 5}, () => Number(process.hrtime.bigint()) / 1e6 - performance.now()),
);

/** Returns the milliseconds since boot, with fractions. */
export const monotonicMs = (): number => THREAD_START_MS + performance.now();

/** Returns the time in milliseconds as a 32-bit number that wraps. Use `msSince` for differences. */
export const steadyMs = (): number => monotonicMs() | 0;

/** A timestamp from another thread may be up to this far ahead of `nowMs`. */
const MAX_AHEAD_MS = 60_000;

/**
 * Returns the age of a timestamp, for up to 49 days. A signed 32-bit difference would turn negative after 24.8 days,
 * and old entries would look new.
 * @param thenMs A value of `steadyMs`.
 * @returns Milliseconds; slightly negative if the timestamp was taken after `nowMs`.
 */
export const msSince = (thenMs: number, nowMs = steadyMs()): number => {
	const ageMs = (nowMs - thenMs) | 0;
	return ageMs < -MAX_AHEAD_MS ? ageMs + 2 ** 32 : ageMs;
};
