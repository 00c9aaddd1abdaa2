/** The differential test under faults (native-tests/support/clients/fault-schedules.ts). */
import {runFaultSchedules} from '../support/clients/fault-schedules.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {bySize, HEAL_WAIT} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster', 'rsync'] as const;
/** Per schedule. A round takes one to three minutes. */
const ROUNDS = Number(process.env['HEKAFS_ROUNDS'] ?? bySize({small: 1, full: 4}));

for (const servers of [3, 5]) {
	const shared = sharedCluster(servers + 1, servers, {env: HEAL_WAIT});
	const inCi = servers === 3 ? nativeTest : soakTest;
	for (const [declare, schedule] of [
		[inCi, 'servers go in turn before the heal has ended'],
		[soakTest, 'a server starts while the others are silent'],
		[soakTest, 'a partition ends while the others are silent'],
		[soakTest, 'a server is away'],
		[soakTest, 'a node is cut from one server'],
		[soakTest, 'the writer loses power'],
	] as const)
		declare(
			NEEDS,
			`with ${servers} servers, no call fails or differs from a local directory if ${schedule}`,
			async t =>
				runFaultSchedules(
					t,
					await shared(t),
					Array.from({length: ROUNDS}, () => schedule),
				),
		);
}
