/**
 * Runs crash cases in sequence on one lab until none is left or time is up, in an order that needs little preparation
 * between cases.
 */
import {type Case, formatCaseName, isKeyChange, createRandom} from './cases.ts';
import {type CrashLab} from './crash-lab.ts';
import {type Result, runCase} from './run-case.ts';
import {runKeyCase} from './run-key-case.ts';

export interface SeriesOptions {
	/** The queue of cases, shared by all labs. A lab removes each case that it runs. */
	readonly remaining: Case[];
	/** The `performance.now()` value after which no case starts. */
	readonly untilMs: number;
	/** Time allowed from the restart until the cluster is healthy. Default: the limit in docs/reference/RELIABILITY.md. */
	readonly settleLimitMs?: number;
	/** Selects the victim of each case. */
	readonly seed: number;
	/** Called after each case. On failure, `evidence` has recent logs and blame xattrs. */
	readonly onResult: (result: Result, evidence: string) => void;
}

/** Dequeues the next case. Bootstrap cases come last, because they wipe the cluster. */
const takeNext = async (lab: CrashLab, remaining: Case[]): Promise<Case | undefined> => {
	const ready = await lab.listReadyChanges();
	const nonBootstrap = remaining.filter(crashCase => crashCase.change !== 'found');
	const candidates = nonBootstrap.length > 0 ? nonBootstrap : remaining;
	const next = candidates.find(crashCase => ready.includes(crashCase.change)) ?? candidates[0];
	if (next !== undefined) remaining.splice(remaining.indexOf(next), 1);
	return next;
};

/** Derives the victim from the case and the seed alone, so that it does not depend on the order or the lab. */
const pickVictim = (tried: Case, seed: number): number => {
	const text = formatCaseName(tried);
	const number = Buffer.from(text).reduce((sum, byte) => (Math.imul(sum, 31) + byte) | 0, seed);
	return Math.floor(createRandom(number)() * 1000);
};

/** Runs cases and returns their results. It stops at the first failure, after which the lab is unusable. */
export const runSeries = async (
	lab: CrashLab,
	{remaining, untilMs, settleLimitMs = 60_000, seed, onResult}: SeriesOptions,
): Promise<readonly Result[]> => {
	const results: Result[] = [];
	while (performance.now() < untilMs) {
		const crashCase = await takeNext(lab, remaining);
		if (crashCase === undefined) return results;
		let result: Result;
		try {
			await lab.prepareFor(crashCase);
			const {change} = crashCase;
			result = isKeyChange(change)
				? await runKeyCase(lab, {...crashCase, change}, settleLimitMs)
				: await runCase(lab, crashCase, results.length + 1, pickVictim(crashCase, seed), settleLimitMs);
		} catch (error) {
			const problem = error instanceof Error ? error.message : String(error);
			result = {tried: crashCase, ok: false, problem, settledMs: 0, became: 'nothing', acknowledged: 0};
		}
		// A wait that begins after the limit still succeeds if its condition already holds.
		if (result.ok && result.settledMs > settleLimitMs)
			result = {...result, ok: false, problem: `recovery took longer than ${settleLimitMs / 1000} s`};
		results.push(result);
		onResult(result, result.ok ? '' : await lab.collectEvidence().catch(String));
		// The state left by a failed case would make later cases fail too.
		if (!result.ok) return results;
	}
	return results;
};

/** Formats a result as one line. */
export const formatResult = ({tried, ok, problem, settledMs, became, acknowledged}: Result): string =>
	`${ok ? 'ok' : 'FAILED'}: ${formatCaseName(tried)}: ${became}, ${(settledMs / 1000).toFixed(1)} s, ${acknowledged} acknowledged${problem === '' ? '' : `: ${problem}`}`;
