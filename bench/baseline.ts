/** Provides the build that a benchmark compares this one with. */
import {existsSync, mkdirSync} from 'node:fs';
import {join, resolve} from 'node:path';
import {buildOldCommit} from '../native-tests/support/daemon/old-build.ts';

/** Returns the path of the baseline's built clone. A commit is built below `scratch`. */
export const resolveBaseline = async (baseline: string, scratch: string): Promise<string> => {
	if (existsSync(join(baseline, 'dist/bin/hekafsd.js'))) return resolve(baseline);
	process.stderr.write(`${baseline} is not a built clone; building it as a commit\n`);
	const directory = join(scratch, 'baseline');
	mkdirSync(directory);
	await buildOldCommit(directory, baseline);
	return directory;
};
