/** Runs a task in seed-process.ts. */
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {HekafsError} from '../../system/errors.ts';
import {run} from '../../system/subprocess/command.ts';
import {type SeedTask} from './protocol.ts';

const PROGRAM = fileURLToPath(new URL(`seed-process${extname(import.meta.url)}`, import.meta.url));
/** Only a stalled disk takes this long. */
const TASK_TIMEOUT_MS = 600_000;

/**
 * @returns The number of entries sent or received.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED with the task's error; the errors of `run`.
 */
export const runSeedTask = async (task: SeedTask, signal: AbortSignal): Promise<number> => {
	const options = {input: JSON.stringify(task), timeoutMs: TASK_TIMEOUT_MS, signal};
	const {exitCode, stdout, stderr} = await run(process.execPath, [PROGRAM], options);
	if (exitCode === 0) return Number(stdout);
	throw new HekafsError('HEKAFS_PROGRAM_FAILED', stderr.trim());
};
