/** Ends the parts of the daemon: all of them at the end, or those that a failed start has left. */
import {describeError} from '../errors.ts';

/** Undoes the steps of a failed start in reverse order. (Node 20 lacks AsyncDisposableStack.) */
export class Cleanup implements AsyncDisposable {
	readonly #actions: Array<() => Promise<void> | void> = [];

	add(action: () => Promise<void> | void): void {
		this.#actions.push(action);
	}

	/** The start has succeeded, so nothing is undone. */
	release(): void {
		this.#actions.length = 0;
	}

	/** Runs every action, even if one before it has failed. */
	async [Symbol.asyncDispose](): Promise<void> {
		for (const action of this.#actions.reverse()) await (async () => action())().catch(() => undefined);
	}
}

/**
 * Parts that hang are left behind earlier. hekafsd ends itself after this time if its stop hangs nevertheless: sooner than systemd does
 * (TimeoutStopSec), and before `umount` gives up.
 */
export const STOP_DEADLINE_MS = 35_000;

/** More than any part needs: glusterfs has 5 s to end by itself, then the kernel has 3 s to release it. */
const PART_LIMIT_MS = 9000;

/**
 * Stops the parts one after the other. A part that fails or hangs does not keep the later ones from ending. Never rejects.
 * @param log gets a line for each part that did not end properly
 * @param parts their names and how to end them, in that order
 * @param limitMs for each part; one that hangs longer is left behind
 */
export const stopParts = async (
	log: (text: string) => void,
	parts: Readonly<Record<string, () => PromiseLike<void> | void>>,
	limitMs = PART_LIMIT_MS,
): Promise<void> => {
	for (const [name, stop] of Object.entries(parts)) {
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<string>(resolve => {
			timer = setTimeout(resolve, limitMs, `it has not ended after ${limitMs} ms`);
		});
		const ended = (async () => stop())().then(() => undefined, describeError);
		const problem = await Promise.race([ended, late]);
		clearTimeout(timer);
		if (problem !== undefined) log(`stopping ${name}: ${problem}`);
	}
};
