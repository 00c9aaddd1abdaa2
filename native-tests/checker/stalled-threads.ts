/** The fault "stalled brick threads", and the check that the stalled call does not overtake a later save (invariant P33). */
import {ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {dropLinks, killMount, saveBesideHeldTruncation} from '../support/faults/held-calls.ts';
import {waitFor} from '../support/wait-for.ts';
import type {FaultContext} from './faults.ts';
import {readClockUs, SLOWDOWN} from './workload.ts';

/** How long the fault waits for the end of other faults, and for withdrawn bricks to return. */
const HEALTHY_WAIT_MS = 120_000 * SLOWDOWN;

/**
 * Holds a truncation in the bricks of the three permanent servers while the host loses its connections. It uses a file of
 * its own, because the clients never truncate one. They keep running meanwhile, so their calls are stalled too.
 */
export const stallBrickThreads = async (context: FaultContext): Promise<boolean> => {
	const {cluster, host, holdMs, withFaultsPaused, onViolation} = context;
	const {hosts} = cluster.lab;
	const file = `stalled-${readClockUs()}`;
	const save = async (): Promise<readonly string[]> => {
		const waitUntilHealthy = async (): Promise<void> => {
			for (const each of hosts) await waitForSentinel(each, 'healthy', true, HEALTHY_WAIT_MS);
		};
		await waitUntilHealthy();
		const disconnect = Math.round(holdMs) % 2 === 0 ? killMount : dropLinks;
		await saveBesideHeldTruncation(file, {servers: hosts.slice(0, 3), client: host, disconnect, holdMs});
		await waitUntilHealthy();
		return Promise.all(hosts.map(async each => each.readFile(`${ROOT}/${file}`)));
	};
	// A fault that was already running can interrupt the steps. The run then draws this fault again.
	const contents = await withFaultsPaused(save).catch(() => undefined);
	for (const [i, content] of (contents ?? []).entries())
		if (content !== 'new\n')
			onViolation(
				`${hosts[i]!.name} reads ${JSON.stringify(content)} after a save beside a stalled truncation`,
			);
	await waitFor(async () => host.run(['rm', '-f', `${ROOT}/${file}`, `${ROOT}/${file}.new`]), {
		what: `${host.name} has removed the saved file`,
		intervalMs: 500,
	});
	return contents !== undefined;
};
