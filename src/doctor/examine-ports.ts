/** Finds other processes that hold the port of this node's hekafsd or brick. Pure. */
import {found, judged} from './examine-machine.ts';
import {type Examined, finding, here} from './finding.ts';
import {type Observations} from './observations.ts';

/** Reports each local port of hekafsd or the brick that another process occupies. */
export const examineOwnPorts = ({self, occupiedPorts}: Observations): Examined =>
	judged('ports', occupiedPorts, ports =>
		found(
			...ports.map(({port, pid, description}) => {
				const [user, alternative] =
					port === self.httpPort
						? ['hekafsd', 'set another port with `--listen` on all nodes']
						: [
								'the brick',
								'set another `--brick-port`, restart hekafsd, and run `hfs_config serve --rebuild`',
							];
				return finding(
					'port-in-use',
					`${self.uuid ?? self.hostname}:${port}`,
					`port ${port} is in use by ${description}, so ${user} cannot listen`,
					here(
						pid === undefined ? null : `kill ${pid}`,
						`Stop that process; ${user} then binds the port without a restart. If the process needs the port, ${alternative}.`,
					),
				);
			}),
		),
	);
