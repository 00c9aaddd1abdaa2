/** Finds the grants that expire soon, or have expired without a revocation. Pure. */
import {hfsConfigCommand} from './commands.ts';
import {createFinding, type Finding} from './finding.ts';
import {type Observations} from './observations.ts';

/** No finding has a command, because a revocation erases the files of a service that may still need them. */
export const checkGrants = function* ({report, self}: Observations): Generator<Finding> {
	for (const {name, expiresAt, hasExpired} of report.value?.grantExpiries ?? []) {
		const revoke = hfsConfigCommand(self, `grant revoke ${hasExpired ? '--expired ' : ''}${name}`);
		const remedy = {text: `If its holder still needs access, give it a new grant first. Then run: ${revoke}`};
		yield hasExpired
			? createFinding('grant-expired', name, `the grant ${name} expired at ${expiresAt}`, remedy)
			: createFinding('grant-expiring', name, `the grant ${name} expires at ${expiresAt}`, remedy);
	}
};
