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

	add(row: Row): void {
		this.rows.push(row);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		for (const row of this.rows.toReversed()) await row[Symbol.asyncDispose]();
	}
}

/** Returns the order of the contenders in a round, so that each goes first equally often. */
export const rotate = <T>(items: readonly T[], round: number): T[] => [
	...items.slice(round % items.length),
	...items.slice(0, round % items.length),
];
