/** Runs a hook's program once. */
import {runSupervised} from '../../system/subprocess/supervised.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {realClock} from '../../system/util/wait.ts';
import {sanitizeOutput} from '../../deploy/plugins/runners.ts';

export interface HookResult {
	/** Null if the hook was killed by a signal or could not be started. */
	readonly exitCode: number | null;
	readonly tookMs: number;
	/** Why the run failed; undefined for exit code 0. */
	readonly problem: string | undefined;
	/** The first lines of the hook's output. */
	readonly output: readonly string[];
	/** See `SupervisedExit`. */
	readonly killed?: number;
	/** Whether the run has broken this node's connections to the cluster. */
	readonly hasCutOff?: boolean;
}

export interface HookRun {
	/** Resolves only when the process has exited, even after a timeout, so that a hook never runs twice at once. */
	readonly ended: Promise<HookResult>;
	readonly kill: () => void;
}

const OUTPUT_LINES_MAX = 20;

const splitOutput = (output: string): readonly string[] =>
	output
		.split('\n')
		.map(line => sanitizeOutput(line))
		.filter(line => line !== '')
		.slice(0, OUTPUT_LINES_MAX);

/**
 * Runs a hook once, with the changed paths on standard input, each terminated by NUL.
 */
export const runHook = (
	file: string,
	paths: readonly BytePath[],
	{root, limitMs}: {root: string; limitMs: number},
): HookRun => {
	const startMs = realClock.now();
	const input = Buffer.from(paths.map(path => `${path}\0`).join(''), 'latin1');
	const {ended, kill} = runSupervised(file, {env: {HEKAFS_ROOT: root}, input, limitMs});
	const result = ended.then(({code, how, output, killed}): HookResult => ({
		exitCode: code,
		tookMs: Math.round(realClock.now() - startMs),
		problem: code === 0 ? undefined : `${how} ${sanitizeOutput(output, 200)}`.trim(),
		output: splitOutput(output),
		killed,
	}));
	return {ended: result, kill};
};
