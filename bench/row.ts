/** A benchmark row: a directory to work in and the processes that serve it. */

export interface Row extends AsyncDisposable {
	readonly name: string;
	/** Access it only from child processes. */
	readonly directory: string;
	/** The processes whose CPU time counts. Empty for a kernel filesystem. */
	readonly pids: readonly number[];
}

/** Rows that are compared with each other. They are disposed of in reverse order. */
export class Rows implements AsyncDisposable {
	readonly rows: Row[] = [];
	readonly #dependencies: AsyncDisposable[] = [];

	add(row: Row): void {
		this.rows.push(row);
	}

	/** Adds a resource that must outlive the rows, such as bricks. */
	addDependency(dependency: AsyncDisposable): void {
		this.#dependencies.push(dependency);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		for (const part of [...this.#dependencies, ...this.rows].reverse()) await part[Symbol.asyncDispose]();
	}
}

/** Returns the order of the contenders in a round, so that each goes first equally often. */
export const rotate = <T>(items: readonly T[], round: number): T[] => [
	...items.slice(round % items.length),
	...items.slice(0, round % items.length),
];

/**
 * Takes `count` samples of each contender, in rotating order.
 * @param prepare Runs before each turn of all contenders.
 * @returns The samples, in the order of `contenders`.
 */
export const interleave = async <C, S>(
	contenders: readonly C[],
	count: number,
	sample: (contender: C) => Promise<S>,
	prepare?: () => Promise<unknown>,
): Promise<S[][]> => {
	const samples = contenders.map((): S[] => []);
	for (let round = 0; round < count; round++) {
		await prepare?.();
		for (const [i, contender] of rotate([...contenders.entries()], round))
			samples[i]!.push(await sample(contender));
	}
	return samples;
};
