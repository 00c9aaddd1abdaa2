/** Runs `hfs_config doctor` on a host of the lab. */
import {type Finding} from '../../../src/cli/doctor/finding.ts';
import {type Diagnosis} from '../../../src/cli/doctor/diagnose.ts';
import {type Host} from '../lab/lab-host.ts';

/** Longer than the doctor's own limit of 90 s. */
const TIMEOUT_MS = 150_000;

/**
 * Runs `hfs_config doctor --json` on a host and returns the parsed diagnosis.
 * @throws Error if the command prints nothing.
 */
export const runDoctor = async (host: Host): Promise<Diagnosis> => {
	const {stdout, stderr} = await host.hfs(['doctor', '--json'], {timeoutMs: TIMEOUT_MS});
	if (stdout === '') throw new Error(`no diagnosis on ${host.name}: ${stderr}`);
	return JSON.parse(stdout) as Diagnosis;
};

/** Returns the doctor's own findings, without the reasons of the nodes. */
export const selectOwnFindings = ({findings}: Diagnosis): readonly Finding[] =>
	findings.filter(({check}) => check !== 'agreement');
