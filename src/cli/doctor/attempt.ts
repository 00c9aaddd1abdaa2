/** Helpers that run the doctor's probes with a timeout and turn failures into values. */
import {type Observed} from './observations.ts';
import {summarizeError} from '../../system/errors.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {withTimeout} from '../../system/util/wait.ts';

/**
 * Runs a probe with a timeout. Never rejects: a failure or timeout becomes an `unseen` result. The probe is not
 * cancelled.
 * @param label Prefix of the failure text, such as `disks`.
 */
export const runProbe = async <T>(
	label: string,
	timeoutMs: number,
	probe: () => Promise<T>,
): Promise<Observed<T>> => {
	try {
		const seen = probe().then((value): Observed<T> => ({kind: 'seen', value}));
		return await withTimeout(seen, timeoutMs, (): Observed<T> => ({
			kind: 'unseen',
			problem: `${label}: timed out after ${timeoutMs / 1000} s`,
		}));
	} catch (error) {
		return {kind: 'unseen', problem: `${label}: ${summarizeError(error)}`};
	}
};

/**
 * Reads the start of a text file in a subprocess, so that a hung disk cannot block the doctor.
 * @returns Undefined if the file does not exist.
 * @throws Error if the read fails or times out.
 */
export const readFileHead = async (file: string, maxBytes: number): Promise<Buffer | undefined> => {
	const {exitCode, stdout, stderr} = await runDiagnosticCommand('head', ['-c', String(maxBytes), '--', file]);
	if (exitCode === 0) return Buffer.from(stdout);
	if (/No such file or directory/.test(stderr)) return undefined;
	throw new Error(stderr.trim() || `cannot read ${file}`);
};
