/** The fault "damaged replica", and the check that no node is healthy after a scrub that could have seen the damage. */
import {ROOT, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {inBrick, runScrub} from '../support/cluster/scrub.ts';
import {waitFor} from '../support/wait-for.ts';
import type {FaultContext} from './faults.ts';
import {SLOWDOWN} from './workload.ts';

/** How long the fault waits for the end of other faults, and for withdrawn bricks to return. */
const HEALTHY_WAIT_MS = 120_000 * SLOWDOWN;
const CONTENT = 'intact\n';

/**
 * Damages a new file on the host's brick, and runs a scrub on another node.
 * @returns The nodes that were healthy while the damage outlasted the scrub.
 * @throws Error if another fault or a change of the server set prevents one of the steps.
 */
const damageAndScrub = async ({cluster, host}: FaultContext, file: string): Promise<readonly Host[]> => {
	const {hosts} = cluster.lab;
	await waitForSentinel(host, 'healthy', true, HEALTHY_WAIT_MS);
	await host.shell(`mkdir -p "$(dirname ${ROOT}/${file})" && printf %s "$1" >${ROOT}/${file}`, [CONTENT]);
	await inBrick(host, `corrupt ${file} && grep -q ^X ${file}`);
	await runScrub(hosts[(hosts.indexOf(host) + 1) % hosts.length]!);
	// Health first: the damage can only disappear, so it existed at each earlier moment.
	const areHealthy = await Promise.all(hosts.map(async each => each.exists(`${SENTINELS}/healthy`)));
	return (await inBrick(host, `cat ${file}`)) === CONTENT ? [] : hosts.filter((_, i) => areHealthy[i]);
};

/**
 * Uses a file of its own, because a read of damaged content is allowed until a scrub has found it. The clients keep
 * writing meanwhile, so a false alarm of the scrub shows in their ledgers.
 */
export const damageReplica = async (context: FaultContext): Promise<boolean> => {
	const {host, withFaultsPaused, onViolation} = context;
	const directory = `damaged-on-${host.name}`;
	// A fault that was already running can interrupt the steps, which then start over.
	const healthy = await withFaultsPaused(async () =>
		waitFor(async () => damageAndScrub(context, `${directory}/file`), {
			what: 'a scrub of the damaged replica has completed',
			deadlineMs: HEALTHY_WAIT_MS,
			intervalMs: 500,
		}),
	).catch(() => undefined);
	for (const {name} of healthy ?? [])
		onViolation(`${name} was healthy after a scrub, although a replica on ${host.name} was damaged`);
	// The damage of an interrupted fault must not remain for the final comparison of the bricks.
	await waitFor(async () => host.run(['rm', '-rf', `${ROOT}/${directory}`]), {
		what: `${host.name} has removed the damaged file`,
		intervalMs: 500,
	});
	return healthy !== undefined;
};
