/** Stores one JSON line per result, so that the full enumeration can be spread over several runs. */
import {appendFileSync, existsSync, readFileSync, rmSync} from 'node:fs';
import {type Case, formatCaseName} from './cases.ts';
import {type Result} from './run-case.ts';

/** A result with its ISO 8601 timestamp. */
export interface DatedResult extends Result {
	readonly at: string;
}

export interface Summary {
	/** The latest result of each case that still exists. */
	readonly last: readonly DatedResult[];
	/** Earlier failures of cases that have since passed. */
	readonly passedOnRerun: readonly DatedResult[];
}

/**
 * Reduces results to the latest per case. Cases are matched by name, so results for steps that no longer exist are
 * dropped.
 */
export const summarise = (all: readonly Case[], results: readonly DatedResult[]): Summary => {
	const last = new Map<string, DatedResult>();
	for (const result of results) last.set(formatCaseName(result.tried), result);
	const known = new Set(all.map(formatCaseName));
	for (const name of last.keys()) if (!known.has(name)) last.delete(name);
	return {
		last: [...last.values()],
		passedOnRerun: results.filter(
			result => !result.ok && last.get(formatCaseName(result.tried))?.ok === true,
		),
	};
};

export class ResultFile {
	readonly #path: string;

	/** Opens the file. Unless `resume` is set, earlier results are deleted. */
	constructor(path: string, resume: boolean) {
		this.#path = path;
		if (!resume) rmSync(path, {force: true});
	}

	add(result: Result): void {
		appendFileSync(this.#path, `${JSON.stringify({...result, at: new Date().toISOString()})}\n`);
	}

	read(): readonly DatedResult[] {
		if (!existsSync(this.#path)) return [];
		const lines = readFileSync(this.#path, 'utf8').split('\n').filter(Boolean);
		return lines.map(line => JSON.parse(line) as DatedResult);
	}
}
