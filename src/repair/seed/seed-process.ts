/**
 * Runs one `SeedTask`: reads it as JSON from standard input, and prints the number of entries. This is a separate
 * process, so that a stalled disk blocks no thread of hekafsd.
 */
import {readFileSync} from 'node:fs';
import {describeError} from '../../system/errors.ts';
import {applyBrick} from './apply-brick.ts';
import {exportBrick} from './export-brick.ts';
import type {SeedTask} from './protocol.ts';

const main = async (): Promise<void> => {
	const task = JSON.parse(readFileSync(0, 'utf8')) as SeedTask;
	process.stdout.write(String(task.kind === 'export' ? exportBrick(task) : await applyBrick(task)));
};

main().catch((error: unknown) => {
	process.stderr.write(describeError(error));
	process.exitCode = 1;
});
