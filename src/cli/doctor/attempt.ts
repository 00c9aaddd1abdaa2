/** Helpers that run the doctor's probes with a timeout and turn failures into values. */
import {type Observed} from './observations.ts';
import {summarizeError} from '../../system/errors.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {withTimeout} from '../../system/util/wait.ts';

/** Timeout of one probe, which may run several commands. */
const PROBE_TIMEOUT_MS = 20_000;

/**
 * Runs a probe with a timeout. Never rejects: a failure or timeout becomes a `problem`. The probe is not
 * cancelled.
 * @param label Prefix of the failure text, such as `disks`.
 */
export const runProbe = async <T>(
	label: string,
	probe: () => Promise<T>,
	timeoutMs = PROBE_TIMEOUT_MS,
): Promise<Observed<T>> => {
	try {
		const seen = probe().then((value): Observed<T> => ({value}));
		return await withTimeout(seen, timeoutMs, (): Observed<T> => ({
			problem: `${label}: timed out after ${timeoutMs / 1000} s`,
		}));
	} catch (error) {
		return {problem: `${label}: ${summarizeError(error)}`};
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
