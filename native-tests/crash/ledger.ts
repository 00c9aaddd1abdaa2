/** Derives the expected files from a crash writer's ledger and checks a directory against them. Pure. */

export interface ExpectedFiles {
	/** Files that were created and whose removal was never attempted. */
	readonly present: ReadonlySet<number>;
	/** Files that were removed. */
	readonly absent: ReadonlySet<number>;
	/** Number of acknowledged operations. */
	readonly acknowledged: number;
}

export const readLedger = (text: string): ExpectedFiles => {
	const present = new Set<number>();
	const absent = new Set<number>();
	let acknowledged = 0;
	// The last line may be truncated.
	for (const line of text.split('\n').slice(0, -1)) {
		const [phase, operation, number] = line.split(' ');
		const n = Number(number);
		if (phase === 'did') acknowledged++;
		if (phase === 'did' && operation === 'make') present.add(n);
		if (phase === 'try' && operation === 'remove') present.delete(n);
		if (phase === 'did' && operation === 'remove') absent.add(n);
	}
	return {present, absent, acknowledged};
};

/**
 * Describes each difference between the ledger and the directory.
 * @param actual The directory's content by file name.
 */
export const findLedgerViolations = (
	{present, absent}: ExpectedFiles,
	actual: ReadonlyMap<string, string>,
): readonly string[] => [
	...[...present].flatMap(n => {
		const content = actual.get(String(n));
		if (content === undefined) return [`the acknowledged file ${n} is missing`];
		return content === `content ${n}` ? [] : [`file ${n} holds ${JSON.stringify(content)}`];
	}),
	...[...absent].filter(n => actual.has(String(n))).map(n => `the removed file ${n} is back`),
];
