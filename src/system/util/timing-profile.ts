/** Lets tests shorten the delays that only express a policy. Inactive unless HEKAFS_TIMING_PROFILE is `test`. */

const TEST_DIVISOR = 4;

/**
 * Scales a backoff or the interval of a periodic task. Do not use it for a timeout, or for a delay on which
 * correctness depends, such as those of the lease and of GlusterFS: a busy test machine needs those in full.
 * @param defaultMs The delay in production.
 * @returns The delay for this process, in ms.
 */
export const scalePolicyDelay = (defaultMs: number): number =>
	process.env['HEKAFS_TIMING_PROFILE'] === 'test' ? defaultMs / TEST_DIVISOR : defaultMs;
