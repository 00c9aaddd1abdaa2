/** Links what ends soon to a signal that lives as long as the process. */
import {setMaxListeners} from 'node:events';

/**
 * Aborts `controller` when `signal` is aborted. AbortSignal.any does the same, but with Node 20 a long-lived signal keeps something of each
 * result for good (nodejs/node#55351).
 * @returns ends the link; to be called in any case
 */
export const abortWith = (signal: AbortSignal, controller: AbortController): (() => void) => {
	const abort = (): void => controller.abort(signal.reason);
	if (signal.aborted) abort();
	// Many links at once are no leak.
	setMaxListeners(0, signal);
	signal.addEventListener('abort', abort, {once: true});
	return () => signal.removeEventListener('abort', abort);
};
