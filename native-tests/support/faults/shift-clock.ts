/** Gives hekafsd a wrong wall clock. Linux has no namespace for that clock, so it is shifted inside the process. */

/**
 * Returns the environment for a Node.js process whose clock is ahead by `byMs`.
 * @param file While this file has a number, that is the shift instead. Replace the file to step the clock.
 */
export const shiftClock = (byMs: number, file?: string): Record<string, string> => {
	const code = `import {existsSync, readFileSync} from 'node:fs';
		const [Real, file] = [Date, ${JSON.stringify(file)}];
		const now = () => (file && existsSync(file) ? Number(readFileSync(file)) : ${byMs}) + Real.now();
		globalThis.Date = class extends Real {
			constructor(...args) { super(...(args.length === 0 ? [now()] : args)); }
			static now = now;
		};`;
	return {NODE_OPTIONS: `--import=data:text/javascript;base64,${Buffer.from(code).toString('base64')}`};
};
