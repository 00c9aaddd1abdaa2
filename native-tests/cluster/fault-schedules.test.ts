/** The differential test under faults (native-tests/support/clients/fault-schedules.ts). */
import {runFaultSchedules} from '../support/clients/fault-schedules.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {bySize, HEAL_WAIT} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster', 'rsync'] as const;
/** Per schedule. A round takes about a minute. */
const ROUNDS = bySize({small: 1, full: 5});
const fourNodes = sharedCluster(4, 3, {env: HEAL_WAIT});

for (const [declare, schedule] of [
	[nativeTest, 'servers go in turn before the heal has ended'],
	[soakTest, 'a server is away'],
	[soakTest, 'a node is cut from one server'],
	[soakTest, 'the writer loses power'],
] as const)
	declare(NEEDS, `no call fails or differs from a local directory if ${schedule}`, async t =>
		runFaultSchedules(
			t,
			await fourNodes(t),
			Array.from({length: ROUNDS}, () => schedule),
		),
	);
