/** The bricks are still executing a call when they lose the connections of its caller (invariant P33). */
import {ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {dropLinks, killMount, saveBesideHeldTruncation} from '../support/faults/held-calls.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServersAndOneClient = sharedCluster(4, 3);
const HOLD_MS = 2000;

const CASES = [
	{test: nativeTest, title: 'that is repeated after its client was killed', disconnect: killMount},
	{test: soakTest, title: 'that is repeated after its links have dropped', disconnect: dropLinks},
	{test: soakTest, title: 'by another node', disconnect: killMount, other: 1},
	{test: soakTest, title: 'on one brick', disconnect: killMount, bricks: 1},
];

for (const [i, {test, title, disconnect, other, bricks = 3}] of CASES.entries())
	test(NEEDS, `a stalled truncation does not empty a later save ${title}`, async t => {
		const cluster = await threeServersAndOneClient(t);
		const {hosts} = cluster.lab;
		const file = `overtaken-${i}`;
		await saveBesideHeldTruncation(file, {
			servers: hosts.slice(0, bricks),
			client: cluster.host(4),
			disconnect,
			...(other !== undefined && {other: cluster.host(other)}),
			holdMs: HOLD_MS,
		});
		for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		for (const server of hosts.slice(0, 3))
			t.is(
				await server.shell(`cat /var/lib/hekafs/bricks/*/${file}`),
				'new\n',
				`the brick of ${server.name}`,
			);
		for (const host of hosts) t.is(await host.readFile(`${ROOT}/${file}`), 'new\n', host.name);
	});
