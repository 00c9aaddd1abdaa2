/** The signals that ask a program to stop. */

/**
 * Resolves at the first signal that asks for a stop. From now on, none of these signals ends the process by itself.
 * The listeners stay: while a program runs, execa has a listener that ends the process when it finds no other one, and a listener for one
 * time would be gone by then. (signal-exit, `processEmit`; observed)
 */
export const untilSignal = async (): Promise<NodeJS.Signals> =>
	(first ??= new Promise(resolve => {
		for (const signal of ['SIGTERM', 'SIGINT'] as const) process.on(signal, resolve);
	}));

let first: Promise<NodeJS.Signals> | undefined;
