/** Stores the logs and results of a tier's latest run, so that an interrupted run can be resumed. */
import {
	appendFileSync,
	mkdirSync,
	readdirSync,
	readFileSync,
	renameSync,
	rmSync,
	writeFileSync,
} from 'node:fs';
import {join} from 'node:path';
import {type JobResult, locateJobFiles} from './job.ts';
import {isComplete} from './report.ts';

/**
 * Prepares the directory of a run. Unless the run is resumed, its content is deleted.
 * @returns The jobs that need not run again, by name.
 */
export const openResults = (directory: string, isResumed: boolean): ReadonlyMap<string, JobResult> => {
	if (!isResumed) rmSync(directory, {recursive: true, force: true});
	mkdirSync(directory, {recursive: true});
	const results = readdirSync(directory)
		.filter(name => name.endsWith('.json'))
		// Cast: saveResult wrote the file.
		.map(name => JSON.parse(readFileSync(join(directory, name), 'utf8')) as JobResult);
	// A failure may not recur, so its output must outlast the next attempt.
	for (const {name, details} of results.filter(({failed}) => failed > 0))
		appendFileSync(`${locateJobFiles(directory, name)}.failed`, `${details}\n`);
	return new Map(results.filter(isComplete).map(result => [result.name, result]));
};

/** Stores a result atomically. */
export const saveResult = (directory: string, result: JobResult): void => {
	const file = `${locateJobFiles(directory, result.name)}.json`;
	writeFileSync(`${file}.new`, JSON.stringify(result), {flush: true});
	renameSync(`${file}.new`, file);
};

/** Lists the files that hold the output of jobs that failed before the run was resumed. */
export const listEarlierFailures = (directory: string): string[] =>
	readdirSync(directory).filter(name => name.endsWith('.failed'));
