/** An unprivileged user listens on a port of a config server before hekafsd starts. */
import {type Finding} from '../../src/cli/doctor/finding.ts';
import {ROOT, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor, selectOwnFindings} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {asNobody} from '../support/programs.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const getCluster = sharedCluster(bySize({small: 2, full: 3}));

/** A web server that takes the name of the process it displaces. Arguments: port, name. */
const OCCUPY = `process.title = process.argv[2];
require('node:http').createServer((_, response) => response.end()).listen(Number(process.argv[1]), () => console.log('listening'));`;

const findPortFinding = async (host: Host, reason: string): Promise<Finding | undefined> =>
	(await runDoctor(host)).findings.find(({code}) => code === reason);

for (const [port, name, reason] of [
	[8080, 'hekafsd', 'port-in-use'],
	[24_100, 'glusterfsd', 'brick-down'],
] as const)
	soakTest(
		[...LAB, 'gluster'],
		`mounts while a user holds port ${port}, names the process, and recovers`,
		async t => {
			const cluster = await getCluster(t);
			const [h1, h2] = [cluster.host(1), cluster.host(2)];
			await stopHekafsd(cluster.daemon(h2));
			await using occupant = await h2.spawn([...asNobody, 'node', '-e', OCCUPY, String(port), name]);
			await occupant.waitForOutput(/listening/);
			const named = `${port} is in use by ${name} (process ${occupant.pid}, uid 65534)`;
			t.true(
				(await findPortFinding(h2, reason))?.text.includes(named),
				'doctor names it while hekafsd is down',
			);

			await cluster.start(h2);
			await waitForSentinel(h2, 'writable', true);
			await h2.writeFile(`${ROOT}/file`, 'by h2\n');
			t.is(await h1.readFile(`${ROOT}/file`), 'by h2\n');
			await waitFor(
				async () =>
					(await h2.readFile(`${SENTINELS}/reason`))
						.split('\n')
						.some(line => line.startsWith(`${reason}\t`) && line.includes(named)),
				{what: `the reason ${reason} names the process`},
			);

			const [local, remote] = await Promise.all([runDoctor(h2), runDoctor(h1)]);
			t.deepEqual(selectOwnFindings(local), []);
			for (const [{findings}, on] of [
				[local, null],
				[remote, 'h2'],
			] as const)
				t.is(findings.find(({code}) => code === reason)?.remedy.on, on, JSON.stringify(findings));
			t.true(local.findings.find(({code}) => code === reason)!.text.includes(named));

			await h2.run(['kill', String(occupant.pid)]);
			await cluster.waitUntilHealed();
			t.is(await findPortFinding(h2, reason), undefined);
		},
	);
