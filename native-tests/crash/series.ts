/** Tries cases one after the other on one lab, in an order that needs few changes in between, until they or the time are over. */
import {type Case, caseName, isKeyChange, randomFrom} from './cases.ts';
import {type CrashLab} from './crash-lab.ts';
import {type Result, runCase} from './run-case.ts';
import {runKeyCase} from './run-key-case.ts';

export interface SeriesOptions {
	/** What is left to try, for all labs together: who takes a case takes it out. */
	readonly left: Case[];
	/** No case begins after this, on the clock of `performance.now()`, but for the first ones. */
	readonly untilMs: number;
	/** So many are tried however long they take; default 0. */
	readonly atLeast?: number;
	/** From everything being up again until all is as it should be; default: the bar of docs/RELIABILITY.md. */
	readonly settleLimitMs?: number;
	/** Decides which of several victims a case has. */
	readonly seed: number;
	/** @param evidence what the hekafsds said lately, and what their bricks blame others for, when it went wrong */
	readonly onResult: (result: Result, evidence: string) => void;
}

/** Founding comes last: it costs everything that there is. */
const takeNext = async (lab: CrashLab, left: Case[]): Promise<Case | undefined> => {
	const ready = await lab.readyFor();
	const waiting = left.filter(one => one.change !== 'found');
	const among = waiting.length > 0 ? waiting : left;
	const next = among.find(one => ready.includes(one.change)) ?? among[0];
	if (next !== undefined) left.splice(left.indexOf(next), 1);
	return next;
};

/** The same whatever was tried before, and by which lab. */
const victimOf = (tried: Case, seed: number): number => {
	const text = caseName(tried);
	const number = Buffer.from(text).reduce((sum, byte) => (Math.imul(sum, 31) + byte) | 0, seed);
	return Math.floor(randomFrom(number)() * 1000);
};

/** @returns one result for each case that was tried; the lab is of no more use after one that failed, which is the last then */
export const runSeries = async (
	lab: CrashLab,
	{left, untilMs, atLeast = 0, settleLimitMs = 60_000, seed, onResult}: SeriesOptions,
): Promise<readonly Result[]> => {
	const results: Result[] = [];
	while (performance.now() < untilMs || results.length < atLeast) {
		const one = await takeNext(lab, left);
		if (one === undefined) return results;
		let result: Result;
		try {
			await lab.prepareFor(one);
			const {change} = one;
			result = isKeyChange(change)
				? await runKeyCase(lab, {...one, change}, settleLimitMs)
				: await runCase(lab, one, results.length + 1, victimOf(one, seed), settleLimitMs);
		} catch (error) {
			const problem = error instanceof Error ? error.message : String(error);
			result = {tried: one, ok: false, problem, settledMs: 0, became: 'nothing', acknowledged: 0};
		}
		results.push(result);
		onResult(result, result.ok ? '' : await lab.evidence().catch(String));
		// What a failed case leaves would be counted against those after it.
		if (!result.ok) return results;
	}
	return results;
};

export const resultLine = ({tried, ok, problem, settledMs, became, acknowledged}: Result): string =>
	`${ok ? 'ok' : 'FAILED'}: ${caseName(tried)}: ${became}, ${(settledMs / 1000).toFixed(1)} s, ${acknowledged} acknowledged${problem === '' ? '' : `: ${problem}`}`;
