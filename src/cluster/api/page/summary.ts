/** Condenses a status report into the summary lines and node rows of the status page and of `hfs_config status`. */
import {isIP} from 'node:net';
import {
	type FleetCounts,
	MACHINE_STATES,
	type Member,
	type StatusReport,
} from '../../../membership/report.ts';
import {describeScrubResult, getScrubAgeMs} from '../../../membership/scrub-result.ts';
import {hasQuorum} from '../../../membership/server-set.ts';
import {describeQuota, isNearQuota, QUOTA_REMEDY} from '../../../membership/space.ts';
import {formatAge} from '../../../system/util/format-age.ts';

export interface StatusLine {
	readonly label: 'Quorum' | 'Mount' | 'Quota' | 'Heals' | 'Scrub' | 'Rollout' | 'Machines';
	readonly text: string;
	/** Whether to highlight the line as a problem. */
	readonly isCritical?: boolean;
}

export interface StatusNode {
	readonly uuid: string;
	readonly name: string;
	/** Where the node's status page can be reached; undefined for the local node or if no address is known. */
	readonly address: string | undefined;
	/** `-` for a peer of glusterd that has not joined. */
	readonly role: 'server' | 'client' | '-';
	readonly state: 'up' | 'down' | 'not-connected' | 'not-joined' | 'unknown';
}

export const countNoun = (count: number, noun: string): string => `${count} ${noun}${count === 1 ? '' : 's'}`;

const describeQuorum = ({set, servers}: StatusReport): StatusLine => {
	if (set === null) return {label: 'Quorum', text: 'no config servers known'};
	const up = new Set(servers.filter(server => server.up).map(({uuid}) => uuid));
	const total = set.servers.length;
	// Exactly half of the servers have quorum if they include the first one.
	const first = set.servers[0]!.address;
	const tieBreak = total % 2 === 0 ? ` (or ${total / 2} including ${first})` : '';
	const needed = total === 2 ? `${first} needed` : `${Math.floor(total / 2) + 1} needed${tieBreak}`;
	const text = `${up.size} of ${countNoun(total, 'server')} up, ${needed}`;
	return hasQuorum(set, up)
		? {label: 'Quorum', text}
		: {label: 'Quorum', text: `lost: ${text}`, isCritical: true};
};

const describeMount = ({mountpoint, backend, set, mirror}: StatusReport): StatusLine => {
	const parts = [mountpoint];
	if (backend === 'local') parts.push('local directory (not replicated)');
	else parts.push(set === null ? 'no filesystem yet' : `epoch ${set.epoch}`);
	if (mirror !== null && mirror.checkedAt !== null) parts.push(countNoun(mirror.files, 'file'));
	if (mirror?.serving === true) parts.push('reading from the local mirror');
	return {label: 'Mount', text: parts.join(', ')};
};

const describeUsage = ({quota}: StatusReport): readonly StatusLine[] => {
	if (quota === undefined) return [];
	const isCritical = isNearQuota(quota);
	const advice = isCritical
		? `; writes beyond it fail with EDQUOT. ${QUOTA_REMEDY} hfs_config doctor names the writer.`
		: '';
	return [{label: 'Quota', text: describeQuota(quota) + advice, isCritical}];
};

const describeHeals = ({heals, servers}: StatusReport): StatusLine => {
	if (heals === null) return {label: 'Heals', text: 'unknown'};
	const {pending, splitBrain} = heals;
	const text = `${pending === 0 ? 'none' : pending} pending${splitBrain === 0 ? '' : `, ${splitBrain} in split brain`}`;
	// The heals that are pending for a server cannot be counted while it is down.
	const note = servers.every(({up}) => up) ? '' : ' on the servers that are up';
	return {label: 'Heals', text: text + note, isCritical: splitBrain > 0};
};

/** A single server has nothing to compare its brick with. */
const describeScrub = ({scrub, time}: StatusReport): readonly StatusLine[] =>
	scrub === undefined || scrub.entries === 0
		? []
		: [
				{
					label: 'Scrub',
					text: `${formatAge(getScrubAgeMs(scrub, time))}, ${describeScrubResult(scrub)}`,
					isCritical: scrub.unrepaired > 0,
				},
			];

/** Returns the Quorum, Mount, Quota, Heals and Scrub lines; only Mount for a local backend. */
export const summarizeStatus = (report: StatusReport): readonly StatusLine[] =>
	report.backend === 'local'
		? [describeMount(report)]
		: [
				describeQuorum(report),
				describeMount(report),
				...describeUsage(report),
				describeHeals(report),
				...describeScrub(report),
			];

/** Formats `28 of 30 current, 1 behind, 1 gone`. */
export const describeMachineCounts = (counts: FleetCounts['followers']): string => {
	const total = MACHINE_STATES.reduce((sum, state) => sum + counts[state], 0);
	const others = MACHINE_STATES.filter(state => state !== 'current' && counts[state] > 0);
	return [`${counts.current} of ${total} current`, ...others.map(state => `${counts[state]} ${state}`)].join(
		', ',
	);
};

/** Returns the Rollout and Machines lines, which name nothing; none without followers and hooks. */
export const summarizeFleetCounts = ({fleet}: StatusReport): readonly StatusLine[] => {
	if (fleet === undefined) return [];
	const {followers, members, rolloutSince} = fleet;
	const counts = {...followers};
	for (const state of MACHINE_STATES) counts[state] += members[state];
	const rollout = `running since ${rolloutSince?.slice(11, 19)} UTC, ${countNoun(counts.updating, 'machine')} to go`;
	return [
		{label: 'Rollout', text: rolloutSince === null ? 'none running' : rollout},
		{label: 'Machines', text: describeMachineCounts(counts), isCritical: counts.behind + counts.gone > 0},
	];
};

/** Prefers a host name, but retains a leading IP address because the reasons use it. */
const displayName = (uuid: string, addresses: readonly string[]): string => {
	const [first = uuid] = addresses;
	const hostname = addresses.find(address => isIP(address) === 0);
	return hostname === undefined || hostname === first ? first : `${hostname} (${first})`;
};

/** Prefers hekafsd's own poll, because glusterd takes minutes to notice a partition. */
const clientState = ({joined, answers, connected}: Member): StatusNode['state'] => {
	if (joined === false) return 'not-joined';
	if (answers === undefined) return connected ? 'unknown' : 'down';
	return answers ? 'up' : 'down';
};

/** Lists each node once: the config servers in the order of the server set, then the other nodes by name. */
export const buildNodeRows = ({
	node,
	servers,
	members,
	brick,
	reasons,
}: StatusReport): readonly StatusNode[] => {
	const local = {uuid: node.uuid, name: `${node.hostname} (local)`, address: undefined};
	const serverRows = servers.map(({uuid, address, up}): StatusNode => {
		if (uuid === node.uuid) {
			// The local brick can be running before the mount has connected to it.
			const downState = brick?.running === true ? 'not-connected' : 'down';
			return {...local, role: 'server', state: up ? 'up' : downState};
		}
		const aliases = members.find(member => member.uuid === uuid)?.addresses ?? [];
		const name = displayName(uuid, [address, ...aliases]);
		return {uuid, name, address, role: 'server', state: up ? 'up' : 'down'};
	});
	const hasJoined = !reasons.some(({code}) => code === 'not-joined');
	const peerRows = members.map((member): StatusNode => {
		// A node outside the cluster trusts no peer, so it knows nothing about their roles or states.
		const state = hasJoined ? clientState(member) : 'unknown';
		const role = hasJoined && state !== 'not-joined' ? 'client' : '-';
		return {
			uuid: member.uuid,
			name: displayName(member.uuid, member.addresses),
			address: member.addresses[0],
			role,
			state,
		};
	});
	const localRow: StatusNode = {
		...local,
		role: hasJoined ? 'client' : '-',
		state: hasJoined ? 'up' : 'not-joined',
	};
	const otherRows = [localRow, ...peerRows]
		.filter(({uuid}) => !servers.some(server => server.uuid === uuid))
		.toSorted((a, b) => a.name.localeCompare(b.name, 'en', {numeric: true}));
	return [...serverRows, ...otherRows];
};
