/** Frees the buffers that a thread no longer uses, sooner than V8 would. */
import {getHeapStatistics, setFlagsFromString} from 'node:v8';
import {runInNewContext} from 'node:vm';
import {trimMalloc} from '../posix/process-memory.ts';

/**
 * V8 waits until a thread has 64 MiB more in buffers. With 20,000 files the follower leaves some 3 MiB behind for each change, and the daemon
 * grew by 50 MiB within twenty changes. So the limit is below what one such change leaves.
 */
const BUFFERS_MAX_BYTES = 2 << 20;

let collect: (() => void) | undefined;
/** The least size of this thread's buffers since the last collection. */
let leastBytes = Infinity;

/** Node has no other way to the collector: the flag gives each new context a function `gc`. */
const collector = (): (() => void) => {
	setFlagsFromString('--expose-gc');
	// V8 defines that function, and the types can't know it.
	return runInNewContext('gc') as () => void;
};

/** Collects this thread's garbage if its buffers have grown by some MiB. That takes milliseconds with a small heap. */
export const freeBuffers = (): void => {
	const bytes = getHeapStatistics().external_memory;
	leastBytes = Math.min(leastBytes, bytes);
	if (bytes - leastBytes < BUFFERS_MAX_BYTES) return;
	(collect ??= collector())();
	trimMalloc();
	leastBytes = getHeapStatistics().external_memory;
};
