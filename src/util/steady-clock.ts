/** A monotonic clock, the same in all threads. */

/** performance.now() starts at 0 in each thread. Reading CLOCK_MONOTONIC as a bigint takes four times as long. */
const THREAD_BEGAN_MS = Number(process.hrtime.bigint()) / 1e6 - performance.now();

/** Milliseconds as a 32-bit number that wraps: `msSince` takes differences. */
export const steadyMs = (): number => (THREAD_BEGAN_MS + performance.now()) | 0;

/** Seconds since the start of the machine as a 32-bit number, which lasts for 68 years. */
export const steadyS = (): number => ((THREAD_BEGAN_MS + performance.now()) / 1000) | 0;

/** Another thread may have noted a time that is later by so much. */
const LATER_MS = 60_000;

/**
 * How long ago a time was, for times of up to 49 days ago. A plain difference of 32 bits is below 0 after 24.8 days, and what is old would
 * count as new.
 * @param thenMs by `steadyMs`
 * @returns ms; a little below 0 when the time was noted after `nowMs`
 */
export const msSince = (thenMs: number, nowMs = steadyMs()): number => {
	const ageMs = (nowMs - thenMs) | 0;
	return ageMs < -LATER_MS ? ageMs + 2 ** 32 : ageMs;
};
