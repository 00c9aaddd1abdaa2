/** Stores the logs and results of a tier's latest run, so that an interrupted run can be resumed. */
import {mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {type JobResult} from './job.ts';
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
	return new Map(results.filter(isComplete).map(result => [result.name, result]));
};

/** Stores a result atomically. */
export const saveResult = (directory: string, result: JobResult): void => {
	const file = join(directory, `${result.name.replaceAll(/\W+/g, '-')}.json`);
	writeFileSync(`${file}.new`, JSON.stringify(result), {flush: true});
	renameSync(`${file}.new`, file);
};
