/** Prepares a shared cluster for a test that relies on an exact history. */
import {type Host} from '../lab/lab-host.ts';

/** Ends the gaps that the faults of earlier tests have left in the history. A query scans the whole tree then. */
export const closeHistoryGaps = async (host: Host): Promise<void> => {
	await host.hfs(['diff', 'keys', '--at', '0s']);
};
