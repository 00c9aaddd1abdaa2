/** Compares this node's validators with the other nodes' validators. */
import {type StatusReport} from '../../membership/report.ts';
import {createFinding, type Finding} from './finding.ts';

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
export const compareValidators = (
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
