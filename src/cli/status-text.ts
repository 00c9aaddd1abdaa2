/** Formats the status report for `hfs_config status`: a summary, a table of nodes, and the open problems. */
import {isIP} from 'node:net';
import {type PeerContact} from '../membership/peer-answer.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {hasQuorum} from '../membership/server-set.ts';
import {type Cell, renderRows, wrap} from '../util/text-table.ts';
import {formatAge, formatCount} from './format.ts';
import {type Colour, type Paint} from './terminal.ts';

type SummaryLine = readonly [label: string, text: string, colour?: Colour | undefined];

/** Formats `2026-01-02T03:04:05.678Z` as `2026-01-02 03:04:05 UTC`. */
const formatTime = (iso: string): string => iso.replace('T', ' ').replace(/(\.\d+)?Z$/, ' UTC');

const healthLine = ({health, gate}: StatusReport): SummaryLine => {
	const since = `since ${formatTime(gate.since)}`;
	const colour = ({healthy: 'green', degraded: 'yellow', refusing: 'red'} as const)[health];
	if (gate.state === 'switching')
		return ['Health', `${health} (writes paused for a change or repair ${since})`, colour];
	if (health === 'refusing')
		return ['Health', gate.state === 'refusing' ? `refusing writes ${since}` : 'refusing writes', colour];
	return ['Health', health === 'degraded' ? 'degraded (writes allowed)' : health, colour];
};

const quorumLine = ({set, servers}: StatusReport): SummaryLine => {
	if (set === null) return ['Quorum', 'no config servers known'];
	const up = new Set(servers.filter(server => server.up).map(({uuid}) => uuid));
	const total = set.servers.length;
	const majority = Math.floor(total / 2) + 1;
	// Exactly half of the servers have quorum if they include the first one.
	const first = set.servers[0]!.address;
	const tieBreak = total % 2 === 0 ? ` (or ${total / 2} including ${first})` : '';
	const needed = total === 2 ? `${first} needed` : `${majority} needed${tieBreak}`;
	const text = `${up.size} of ${formatCount(total, 'server')} up, ${needed}`;
	return hasQuorum(set, up) ? ['Quorum', text] : ['Quorum', `lost: ${text}`, 'red'];
};

const mountLine = ({mountpoint, backend, set, copy}: StatusReport): SummaryLine => {
	const parts = [mountpoint];
	if (backend === 'local') parts.push('local directory (not replicated)');
	else parts.push(set === null ? 'no filesystem yet' : `epoch ${set.epoch}`);
	if (copy !== null && copy.checkedAt !== null) parts.push(formatCount(copy.files, 'file'));
	if (copy?.serving === true) parts.push('reading from the local mirror');
	return ['Mount', parts.join(', ')];
};

const healsLine = ({heals, servers}: StatusReport): SummaryLine => {
	if (heals === null) return ['Heals', 'unknown'];
	const {pending, splitBrain} = heals;
	const text = `${pending === 0 ? 'none' : pending} pending${splitBrain === 0 ? '' : `, ${splitBrain} in split brain`}`;
	// While a server is down, its heals cannot be counted, and GlusterFS heals nothing among the others either
	// (findings/gluster-heals-wait-for-all-bricks.sh).
	const note = pending === 0 ? ' on the servers that are up' : ' (paused while a server is down)';
	return ['Heals', servers.every(({up}) => up) ? text : text + note, splitBrain > 0 ? 'red' : undefined];
};

const formatSummary = (report: StatusReport, paint: Paint): string[] => {
	const lines =
		report.backend === 'local'
			? [healthLine(report), mountLine(report)]
			: [healthLine(report), quorumLine(report), mountLine(report), healsLine(report)];
	return renderRows(
		lines.map(([label, text, colour]) => [
			{text: `${label}:`},
			colour === undefined ? {text} : {text, paint: cell => paint(colour, cell)},
		]),
	);
};

type NodeRowState = 'up' | 'down' | 'not-connected' | 'not-joined' | 'unknown';

interface NodeRow {
	readonly uuid: string;
	readonly name: string;
	readonly role: 'server' | 'client' | '-';
	readonly state: NodeRowState;
}

/** Prefers a host name, but retains a leading IP address because the problem descriptions use it. */
const displayName = (uuid: string, addresses: readonly string[]): string => {
	const [first = uuid] = addresses;
	const hostname = addresses.find(address => isIP(address) === 0);
	return hostname === undefined || hostname === first ? first : `${hostname} (${first})`;
};

/** Prefers hekafsd's own poll, because glusterd takes minutes to notice a partition. */
const clientState = ({joined, answers, connected}: Member): NodeRowState => {
	if (joined === false) return 'not-joined';
	if (answers === undefined) return connected ? 'unknown' : 'down';
	return answers ? 'up' : 'down';
};

/** Lists each node once: the servers in the order of the set, then the others by name. */
const listNodes = ({node, servers, members, brick, reasons}: StatusReport): NodeRow[] => {
	const localName = `${node.hostname} (local)`;
	const serverRows = servers.map(({uuid, address, up}): NodeRow => {
		const isLocal = uuid === node.uuid;
		const aliases = members.find(member => member.uuid === uuid)?.addresses ?? [];
		// The local brick can be running before the mount has connected to it.
		const downState = isLocal && brick?.running === true ? 'not-connected' : 'down';
		const name = isLocal ? localName : displayName(uuid, [address, ...aliases]);
		return {uuid, name, role: 'server', state: up ? 'up' : downState};
	});
	const hasJoined = !reasons.some(({code}) => code === 'not-joined');
	const peerRows = members.map((member): NodeRow => {
		// A node outside the cluster trusts no peer, so it knows nothing about their roles or states.
		const state = hasJoined ? clientState(member) : 'unknown';
		const role = hasJoined && state !== 'not-joined' ? 'client' : '-';
		return {uuid: member.uuid, name: displayName(member.uuid, member.addresses), role, state};
	});
	const localRow: NodeRow = {
		uuid: node.uuid,
		name: localName,
		role: hasJoined ? 'client' : '-',
		state: hasJoined ? 'up' : 'not-joined',
	};
	const otherRows = [localRow, ...peerRows]
		.filter(({uuid}) => !servers.some(server => server.uuid === uuid))
		.toSorted((a, b) => a.name.localeCompare(b.name, 'en', {numeric: true}));
	return [...serverRows, ...otherRows];
};

const formatNodes = (report: StatusReport, contacts: readonly PeerContact[], paint: Paint): string[] => {
	const byNode = new Map<string, PeerContact>(contacts.map(contact => [contact.uuid, contact]));
	const rows = listNodes(report).map(({uuid, name, role, state}): Cell[] => {
		const contact = byNode.get(uuid);
		const colour = state === 'up' ? 'green' : state === 'down' ? 'red' : 'yellow';
		const [version, lastSeen] =
			uuid === report.node.uuid
				? [report.version, '']
				: [contact?.version ?? '-', contact === undefined ? '-' : formatAge(contact.ageMs)];
		return [
			{text: name},
			{text: role},
			{text: state, paint: cell => paint(colour, cell)},
			{text: version},
			{text: lastSeen},
		];
	});
	const header = ['NODE', 'ROLE', 'STATE', 'VERSION', 'LAST SEEN'];
	return renderRows([header.map(text => ({text, paint: cell => paint('bold', cell)})), ...rows]);
};

/**
 * Formats each open problem as `code: description`, followed by its indented remedy.
 * @param width Column at which to wrap.
 */
export const formatReasons = (report: StatusReport, paint: Paint, width: number): string[] =>
	report.reasons.flatMap(({code, text, remedy}) => {
		const [first = '', ...rest] = wrap(`${code}: ${text}`, width, '  ', '');
		const label = paint(report.health === 'refusing' ? 'red' : 'yellow', code);
		return [label + first.slice(code.length), ...rest, ...wrap(remedy, width, '  ')];
	});

/**
 * Formats the whole output of `hfs_config status`.
 * @param contacts Version and last contact of the other nodes; empty if they are not available.
 * @param width Column at which to wrap sentences.
 */
export const formatStatus = (
	report: StatusReport,
	contacts: readonly PeerContact[],
	paint: Paint,
	width: number,
): string => {
	const blocks = [
		formatSummary(report, paint),
		report.backend === 'local' ? [] : formatNodes(report, contacts, paint),
		formatReasons(report, paint, width),
		report.reasons.length === 0 ? [] : [paint('dim', 'For a full diagnosis, run: hfs_config doctor')],
	].filter(block => block.length > 0);
	return `${blocks.map(block => block.join('\n')).join('\n\n')}\n`;
};
