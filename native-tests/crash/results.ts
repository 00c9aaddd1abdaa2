/** What was tried so far, over several runs: one JSON line for each case, so that the whole enumeration can be done in pieces. */
import {appendFileSync, existsSync, readFileSync, rmSync} from 'node:fs';
import {type Case, caseName} from './cases.ts';
import {type Result} from './run-case.ts';

/** A result and when it came about, ISO 8601. */
export interface Dated extends Result {
	readonly at: string;
}

export interface Summary {
	/** The last result of each case that is still one. */
	readonly last: readonly Dated[];
	/** Cases that failed once and were right later, by what went wrong. */
	readonly passedOnRerun: readonly Dated[];
}

/** A case is known by its name: a plan that was changed since has other ones. Pure. */
export const summarise = (all: readonly Case[], results: readonly Dated[]): Summary => {
	const last = new Map<string, Dated>();
	for (const result of results) last.set(caseName(result.tried), result);
	const known = new Set(all.map(caseName));
	for (const name of last.keys()) if (!known.has(name)) last.delete(name);
	return {
		last: [...last.values()],
		passedOnRerun: results.filter(result => !result.ok && last.get(caseName(result.tried))?.ok === true),
	};
};

export class ResultFile {
	readonly #path: string;

	/** @param goOn false: what was tried before counts no more */
	constructor(path: string, goOn: boolean) {
		this.#path = path;
		if (!goOn) rmSync(path, {force: true});
	}

	add(result: Result): void {
		appendFileSync(this.#path, `${JSON.stringify({...result, at: new Date().toISOString()})}\n`);
	}

	read(): readonly Dated[] {
		if (!existsSync(this.#path)) return [];
		const lines = readFileSync(this.#path, 'utf8').split('\n').filter(Boolean);
		return lines.map(line => JSON.parse(line) as Dated);
	}
}
