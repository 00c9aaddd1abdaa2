/** Links a short-lived AbortController to a long-lived signal without leaking memory. */
import {setMaxListeners} from 'node:events';

/**
 * Aborts `controller` when `signal` aborts. AbortSignal.any does the same, but in Node.js 20 a long-lived signal
 * permanently retains memory for each result (nodejs/node#55351).
 * @returns A function that removes the link. The caller must always call it.
 */
export const abortWith = (signal: AbortSignal, controller: AbortController): (() => void) => {
	const abort = (): void => controller.abort(signal.reason);
	if (signal.aborted) abort();
	// Many concurrent links are expected, so disable the leak warning.
	setMaxListeners(0, signal);
	signal.addEventListener('abort', abort, {once: true});
	return () => signal.removeEventListener('abort', abort);
};
