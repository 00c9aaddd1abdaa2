/** Lets concurrent callers share an expensive operation, as in a database's group commit. */

/**
 * Wraps an operation so that its runs never overlap, and all calls made during one run share the next.
 * @param run Receives the arguments of the calls that it serves.
 * @returns A function that settles with the outcome of a run that began after its call.
 */
export const batchCalls = <Item, Result>(
	run: (items: readonly Item[]) => Promise<Result>,
): ((item: Item) => Promise<Result>) => {
	const waiting: Item[] = [];
	let latest: Promise<Result> | undefined;
	return async item => {
		if (waiting.push(item) === 1 || latest === undefined)
			latest = Promise.allSettled([latest]).then(async () => run(waiting.splice(0)));
		return latest;
	};
};
