/**
 * Lets tests shorten the delays that only express a policy, and trade memory for CPU time.
 * Inactive unless HEKAFS_TIMING_PROFILE is `test`.
 */

const TEST_DIVISOR = 4;

/** Whether this process belongs to a short test. */
export const hasTestProfile = (): boolean => process.env['HEKAFS_TIMING_PROFILE'] === 'test';

/**
 * Scales a backoff or the interval of a periodic task. Do not use it for a timeout, or for a delay on which
 * correctness depends, such as those of the lease and of GlusterFS: a busy test machine needs those in full.
 * @param defaultMs The delay in production.
 * @returns The delay for this process, in ms.
 */
export const scalePolicyDelay = (defaultMs: number): number =>
	hasTestProfile() ? defaultMs / TEST_DIVISOR : defaultMs;
