/** Finds other processes that hold the port of this node's hekafsd or brick. Pure. */
import {withFindings, checkObserved} from './examine-machine.ts';
import {type DoctorCheckResult, createFinding, localRemedy} from './finding.ts';
import {type Observations} from './observations.ts';

/** Reports each local port of hekafsd or the brick that another process occupies. */
export const checkLocalPorts = ({self, occupiedPorts}: Observations): DoctorCheckResult =>
	checkObserved('ports', occupiedPorts, ports =>
		withFindings(
			...ports.map(({port, pid, description}) => {
				const [service, alternative] =
					port === self.httpPort
						? ['hekafsd', 'set another port with `--listen` on all nodes']
						: [
								'the brick',
								'set another `--brick-port`, restart hekafsd, and run `hfs_config serve --rebuild`',
							];
				return createFinding(
					'port-in-use',
					`${self.uuid ?? self.hostname}:${port}`,
					`port ${port} is in use by ${description}, so ${service} cannot listen`,
					localRemedy(
						pid === undefined ? null : `kill ${pid}`,
						`Stop that process; ${service} then binds the port without a restart. If the process needs the port, ${alternative}.`,
					),
				);
			}),
		),
	);
