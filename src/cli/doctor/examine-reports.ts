/** Checks the status reports for faults that are not reasons: differing keyrings and validators, and low disks. Pure. */
import {type StatusReport} from '../../membership/report.ts';
import {describeSpace} from '../../membership/space.ts';
import {withFindings} from './examine-machine.ts';
import {createFinding, type DoctorCheckResult, type Finding} from './finding.ts';
import {type Observations} from './observations.ts';

/** A status report and the name of the node that sent it; null for this node. */
type ReportWithOrigin = readonly [on: string | null, report: StatusReport];

const listMemberReports = ({members}: Observations): ReadonlyArray<readonly [string, StatusReport]> =>
	(members.kind === 'seen' ? members.value : []).flatMap(({name, report}) =>
		report.kind === 'seen' ? [[name, report.value] as const] : [],
	);

/** Lists the reports of all nodes that have responded, starting with this node. */
export const listReports = (observed: Observations): readonly ReportWithOrigin[] => [
	...(observed.report.kind === 'seen' ? [[null, observed.report.value] as const] : []),
	...listMemberReports(observed),
];

/** Maps the name of each loaded validator to its digest, if the node reports one. */
const digestsByName = ({plugins}: StatusReport): ReadonlyMap<string, string | undefined> =>
	new Map(plugins?.validators.map(({name, digest}) => [name, digest]));

/** A node that is starting may not have loaded its validators yet. */
const isStarting = ({reasons}: StatusReport): boolean => reasons.some(({code}) => code === 'starting');

const describeDifferences = (local: StatusReport, remote: StatusReport, remoteName: string): string[] => {
	const localDigests = digestsByName(local);
	const remoteDigests = digestsByName(remote);
	return [...new Set([...localDigests.keys(), ...remoteDigests.keys()])].toSorted().flatMap(name => {
		if (!remoteDigests.has(name)) return [`${name} is missing on ${remoteName}`];
		if (!localDigests.has(name)) return [`${name} is missing on this node`];
		const digests = [localDigests.get(name), remoteDigests.get(name)];
		return digests.includes(undefined) || digests[0] === digests[1] ? [] : [`${name} has different content`];
	});
};

/**
 * Returns one `validators-differ` finding for each node whose loaded validators differ from the local ones in name or content. Hooks are
 * not compared, because they usually belong to the services of one node.
 * @param peers The host name and status report of each node that responded.
 */
const compareValidators = (
	local: StatusReport,
	peers: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] =>
	peers.flatMap(([name, remote]) => {
		const differences = [local, remote].some(isStarting) ? [] : describeDifferences(local, remote, name);
		if (differences.length === 0) return [];
		const text = `${name} and this node have different validators: ${differences.join(', ')}`;
		return createFinding('validators-differ', remote.node.uuid, text, {
			on: name,
			command: 'hfs_config plugins',
			text: 'Lists the validators there, and any that failed to load. Install the same validators on all nodes.',
		});
	});

const compareKeyrings = (
	own: StatusReport,
	others: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] =>
	others
		.filter(([, report]) => report.keyring !== own.keyring)
		.map(([name, {node}]) =>
			createFinding('keyring-differs', node.uuid, `the keyring of ${name} differs from this node's keyring`, {
				on: name,
				command: 'hfs_config members',
				text: "Synchronize the keyrings by listing the members. If the list still differs from this node's, rejoin the node whose list is wrong.",
			}),
		);

/** Warns of a server whose disk is approaching the reserve. That is not a reason, since the node is still healthy. */
const checkSpace = ([on, {node, space}]: ReportWithOrigin): readonly Finding[] =>
	space?.level === 'low'
		? [
				createFinding(
					'disk-low',
					node.uuid,
					`the brick's disk on ${on ?? 'this node'} has only ${describeSpace(space)}`,
					{
						on,
						command: null,
						text: 'Free space or inodes on that disk, or enlarge it.',
					},
				),
			]
		: [];

/** Compares this node's report with those of the members, and checks the space of all servers. */
export const checkReports = (observed: Observations): DoctorCheckResult => {
	const {report} = observed;
	const others = listMemberReports(observed);
	return withFindings(
		...listReports(observed).flatMap(checkSpace),
		...(report.kind === 'seen'
			? [...compareKeyrings(report.value, others), ...compareValidators(report.value, others)]
			: []),
	);
};
