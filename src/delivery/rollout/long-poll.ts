/**
 * Long polls for the results of hooks. A member delays its reply until the results are complete, for at most one polling
 * interval, and the next request follows at the end of that interval. Complete results thus arrive at once, and a member
 * of 0.6.0, which never delays a reply, gets no more requests than any other.
 */
import {type TaskEvent, waitForEvent} from '../../system/util/tasks.ts';
import {type Clock, sleep} from '../../system/util/wait.ts';

export const POLL_MS = 200;

/** Waits until a condition holds after an event, for at most POLL_MS. */
export const delayReply = async (clock: Clock, event: TaskEvent, isReady: () => boolean): Promise<void> => {
	if (!isReady()) await waitForEvent(event, isReady, POLL_MS, clock);
};

/** Returns a function that calls `poll` no sooner than POLL_MS after the start of the previous call. */
export const pacePolls = <T>(clock: Clock, poll: () => Promise<T>): (() => Promise<T>) => {
	let dueMs = -Infinity;
	return async () => {
		if (clock.now() < dueMs) await sleep(clock, dueMs - clock.now());
		dueMs = clock.now() + POLL_MS;
		return poll();
	};
};
