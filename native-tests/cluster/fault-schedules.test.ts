/** The differential test under faults (native-tests/support/clients/fault-schedules.ts). */
import {runFaultSchedules} from '../support/clients/fault-schedules.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster', 'rsync'] as const;
const ROUNDS = bySize({small: 1, full: 20});
/** Beside other tests on a slow machine, a heal outlasts the default wait. The full size has the settings that ship. */
const ENVIRONMENT = bySize({small: {HEKAFS_WRITE_WAIT: '50', HEKAFS_DEADLINE: '60'}, full: {}});
const fourNodes = sharedCluster(4, 3, {env: ENVIRONMENT});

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
