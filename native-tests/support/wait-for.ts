/** Polls a condition until it holds or a deadline passes. Tests use this instead of sleeping. */
import {setTimeout as delay} from 'node:timers/promises';

/** Only guards against hangs. With 50 runnable processes, a one-second operation has taken more than 30 s. */
export const DEFAULT_TIMEOUT_MS = 120_000;

export interface WaitOptions {
	/** Description of the condition, for the error message. */
	readonly what: string;
	/** Time until the wait fails. Default: `DEFAULT_TIMEOUT_MS`. */
	readonly deadlineMs?: number;
	/** Minimum time between two polls. Default: a tenth of the time waited so far, within `DEFAULT_INTERVAL_MS`. */
	readonly intervalMs?: number;
}

/** Most polls start a process, so frequent ones would load the machine throughout a long wait. */
const DEFAULT_INTERVAL_MS = {min: 50, max: 250};
/** The pause after a poll is this many times the poll's duration, to leave CPU time for the system under test. */
const PAUSE_FACTOR = 3;
/** Caps the pause, so that a poll that timed out is not followed by an even longer pause. */
const PAUSE_MAX_MS = 1000;

/**
 * Calls `condition` until it returns a value other than `false`, `null` or `undefined`, and returns that value. An
 * exception from the condition counts as "not yet".
 * @throws Error at the deadline, with the exception of the last poll as its cause.
 */
export const waitFor = async <T>(
	condition: () => T | Promise<T>,
	{what, deadlineMs = DEFAULT_TIMEOUT_MS, intervalMs}: WaitOptions,
): Promise<Exclude<T, false | null | undefined>> => {
	const startMs = performance.now();
	const end = startMs + deadlineMs;
	let lastError: unknown;
	for (;;) {
		const pollStartMs = performance.now();
		try {
			const value = await condition();
			if (value !== false && value !== null && value !== undefined) {
				return value as Exclude<T, false | null | undefined>;
			}
			lastError = undefined;
		} catch (error) {
			lastError = error;
		}
		if (performance.now() >= end) {
			// ava does not print an error's cause.
			const detail = lastError instanceof Error ? `; last error: ${lastError.message}` : '';
			throw new Error(
				`timed out after ${deadlineMs} ms waiting until: ${what}${detail}`,
				lastError === undefined ? {} : {cause: lastError},
			);
		}
		const pollMs = performance.now() - pollStartMs;
		const {min, max} = DEFAULT_INTERVAL_MS;
		const leastMs = intervalMs ?? Math.min(max, Math.max(min, (pollStartMs - startMs) / 10));
		await delay(Math.max(leastMs, Math.min(PAUSE_MAX_MS, PAUSE_FACTOR * pollMs)));
	}
};
