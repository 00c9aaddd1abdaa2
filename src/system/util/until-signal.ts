/** Waits for a termination signal. */

/**
 * Resolves on the first SIGTERM or SIGINT. After this call, neither signal terminates the process by itself.
 *
 * The listeners are permanent. While a subprocess runs, execa's listener kills the process if it finds no other
 * listener, and a one-time listener would already be gone by then (see `processEmit` in signal-exit).
 */
export const waitForStopSignal = async (): Promise<NodeJS.Signals> =>
	(firstSignal ??= new Promise(resolve => {
		for (const signal of ['SIGTERM', 'SIGINT'] as const) process.on(signal, resolve);
	}));

let firstSignal: Promise<NodeJS.Signals> | undefined;
