/** Generates the crash test tables of docs/RELIABILITY.md. Pure. */
import {withGenerated} from '../support/generated-part.ts';
import {type Case, caseName, CHANGES, FAULTS, isKeyChange} from './cases.ts';
import {type Dated} from './results.ts';
import {type Result} from './run-case.ts';

export interface Run {
	/** All cases, whether or not they were run. */
	readonly all: readonly Case[];
	/** The latest result of each case that was run. */
	readonly results: readonly Dated[];
	/** Earlier failures of cases that have since passed. */
	readonly passedOnRerun: readonly Dated[];
}

const TABLES = [
	{subject: 'set', begin: '<!-- begin: written by npm run test:crash -->'},
	{subject: 'keyring', begin: '<!-- begin: keyring, written by npm run test:crash -->'},
] as const;
const END = '<!-- end -->';

const seconds = (ms: number): string => (ms / 1000).toFixed(1);

/** Nearest-rank quantile; 0 for an empty list. */
const quantile = (sorted: readonly number[], q: number): number =>
	sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * q))] ?? 0;

const row = (title: string, all: readonly Case[], results: readonly Result[]): string => {
	const struck = results.filter(result => result.became !== 'nothing');
	const times = struck
		.filter(result => result.ok)
		.map(result => result.settledMs)
		.toSorted((a, b) => a - b);
	const cells = [
		title,
		all.length,
		results.length,
		results.filter(result => result.ok).length,
		struck.filter(result => result.became.startsWith('the new')).length,
		struck.filter(result => result.became.startsWith('the old')).length,
		`${seconds(quantile(times, 0.5))} s`,
		`${seconds(times.at(-1) ?? 0)} s`,
	];
	return `| ${cells.join(' | ')} |`;
};

/** Formats a title and one line per result, or nothing if there are no results. */
const listed = (title: string, results: readonly Dated[]): readonly string[] =>
	results.length === 0
		? []
		: [
				'',
				title,
				'',
				...results.map(({tried, problem}) => `- ${caseName(tried)}: ${problem.replaceAll(/\s+/g, ' ')}`),
			];

const section = ({all, results, passedOnRerun}: Run, subject: string): string => {
	const failed = results.filter(result => !result.ok);
	const acknowledged = results.reduce((sum, result) => sum + result.acknowledged, 0);
	const times = results.map(({at}) => at.slice(0, 16).replace('T', ' ')).toSorted();
	return [
		`${times[0] ?? 'never'} to ${times.at(-1) ?? 'never'} (UTC): ${results.length} of ${all.length} cases tried, ${results.length - failed.length} passed, ${failed.length} failed; ${acknowledged} acknowledged operations were verified afterwards.`,
		'',
		`| | cases | tried | passed | new ${subject} | old ${subject} | recovery, median | longest |`,
		'|---|---|---|---|---|---|---|---|',
		...CHANGES.filter(change => all.some(one => one.change === change)).map(change =>
			row(
				change,
				all.filter(one => one.change === change),
				results.filter(result => result.tried.change === change),
			),
		),
		...Object.entries(FAULTS)
			.filter(([fault]) => all.some(one => one.fault === fault))
			.map(([fault, title]) =>
				row(
					title,
					all.filter(one => one.fault === fault),
					results.filter(result => result.tried.fault === fault),
				),
			),
		...listed('Failed:', failed),
		...listed('Failed at first, but passed on a rerun:', passedOnRerun),
	].join('\n');
};

/** Returns the document with its generated tables replaced. A table is unchanged if none of its cases was run. */
export const reliabilityText = (document: string, run: Run): string =>
	TABLES.reduce((text, {subject, begin}) => {
		const belongs = ({change}: Case): boolean => isKeyChange(change) === (subject === 'keyring');
		const results = run.results.filter(({tried}) => belongs(tried));
		if (results.length === 0) return text;
		const passedOnRerun = run.passedOnRerun.filter(({tried}) => belongs(tried));
		return withGenerated(
			text,
			begin,
			END,
			section({all: run.all.filter(belongs), results, passedOnRerun}, subject),
		);
	}, document);
