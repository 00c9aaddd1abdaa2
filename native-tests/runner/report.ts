/** Formats the end of a test run. Pure. */
import {type JobResult} from './job.ts';
import {type Times, type TimeTable} from './times.ts';

const SLOWEST_SHOWN = 10;
/** CI may show only the end of the output, so one failure must not displace the others. */
const DETAIL_LINES = 90;
/** Matches a long run of removed or added lines in ava's diff. The first ones show how a failure began. */
const LONG_DIFF = /^((?: {2}[+-] .*\n){10})(?: {2}[+-] .*\n)+/gm;

/** Whether every test of a job has run and passed. */
export const isComplete = ({failed, skipped}: JobResult): boolean => failed === 0 && skipped.length === 0;

/** Returns the result of a check that the runner has made itself. It passes if there are no problems. */
export const toCheckResult = (name: string, problems: readonly string[]): JobResult => ({
	name,
	files: [],
	executed: [],
	times: {},
	titles: [],
	passed: Number(problems.length === 0),
	failed: Number(problems.length > 0),
	skipped: [],
	details: problems.join('\n'),
});

/** Lists the skipped tests as `JOB: TITLE`. */
export const listSkipped = (results: readonly JobResult[]): string[] =>
	results.flatMap(({name, skipped}) => skipped.map(title => `${name}: ${title}`));

/** Returns the times of all jobs as one table. */
export const collectTimes = (results: readonly JobResult[]): TimeTable =>
	Object.fromEntries(results.flatMap(({times}) => Object.entries(times)));

/** Formats wall and CPU time. The CPU time is 0 if it could not be measured. */
export const describeTimes = ({wall, cpu}: Times): string =>
	`${wall.toFixed(0)} s${cpu === 0 ? '' : `, CPU ${cpu.toFixed(0)} s`}`;

/** Returns the lines about the slowest files, the failures and the skipped tests. */
export const formatReport = (results: readonly JobResult[]): string[] => {
	const section = (title: string, lines: readonly string[]): string[] =>
		lines.length === 0 ? [] : [`— ${title}`, ...lines];
	const timed = Object.entries(collectTimes(results)).toSorted(([, a], [, b]) => b.wall - a.wall);
	const failures = results.filter(({failed}) => failed > 0);
	return [
		...section(
			'slowest files',
			timed.length < 2
				? []
				: timed.slice(0, SLOWEST_SHOWN).map(([name, times]) => `  ${name}: ${describeTimes(times)}`),
		),
		...failures.flatMap(({name, details}) =>
			section(
				`failure of ${name}`,
				details
					.replaceAll(LONG_DIFF, '$1  …\n')
					.split('\n')
					.filter(line => line.trim() !== '')
					.slice(-DETAIL_LINES),
			),
		),
		...section(
			'failed',
			failures.map(({name}) => `✘ ${name}`),
		),
		...section('skipped', listSkipped(results)),
	];
};
