/** Formats the status report for `hfs_config status`: a summary, a table of nodes, and the open problems. */
import {type FleetMachine} from '../../delivery/fleet/view.ts';
import {buildNodeRows, summarizeFleetCounts, summarizeStatus} from '../../cluster/api/page/summary.ts';
import {type PeerContact} from '../../membership/peer-answer.ts';
import {type StatusReport} from '../../membership/report.ts';
import {detailReasons} from '../../membership/report-text.ts';
import {describeSpace} from '../../membership/space.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {type Cell, renderRows, wrap} from '../../system/util/text-table.ts';
import {formatCount, formatSize} from '../../system/util/format.ts';
import {type Colour, type Paint} from '../terminal.ts';
import {createNodeNamer} from '../find-node.ts';
import {summarizeFleet} from './fleet-summary.ts';
import {formatFleet} from './fleet-text.ts';

const FLEET_ROWS_SHOWN = 10;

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

const spaceLines = ({space}: StatusReport): readonly SummaryLine[] =>
	space === undefined || space.level === 'ok'
		? []
		: [
				[
					'Disk',
					`${space.level === 'low' ? 'low on space' : 'nearly full'}: ${describeSpace(space)}`,
					'yellow',
				],
			];

const historyLines = ({history}: StatusReport): readonly SummaryLine[] => {
	if (history === undefined) return [];
	const {since, bytes, days, limitBytes, fileLimitBytes} = history;
	// The size can be an hour old, so `0 B` would suggest that later changes were not recorded.
	const size = bytes === null || bytes === 0 ? '' : `, ${formatSize(bytes)} at the last check`;
	const extent = since === null ? 'not begun' : `since ${formatTime(since)}${size}`;
	const limits = `${formatCount(days, 'day')}, ${formatSize(limitBytes)}, ${formatSize(fileLimitBytes)} per file`;
	return [['History', `${extent} (limits: ${limits})`]];
};

const formatSummary = (report: StatusReport, paint: Paint): string[] => {
	const lines = [
		healthLine(report),
		...summarizeStatus(report).map(({label, text, isCritical}): SummaryLine => [
			label,
			text,
			isCritical === true ? 'red' : undefined,
		]),
		...historyLines(report),
		...spaceLines(report),
	];
	return renderRows(
		lines.map(([label, text, colour]) => [
			{text: `${label}:`},
			colour === undefined ? {text} : {text, paint: cell => paint(colour, cell)},
		]),
	);
};

const formatNodes = (report: StatusReport, contacts: readonly PeerContact[], paint: Paint): string[] => {
	const byNode = new Map<string, PeerContact>(contacts.map(contact => [contact.uuid, contact]));
	const rows = buildNodeRows(report).map(({uuid, name, role, state}): Cell[] => {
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

const formatWriters = (report: StatusReport, paint: Paint): string[] => {
	const nameNode = createNodeNamer(report);
	const rows = (report.writers ?? []).map(({node, uid, command, path, changesPerMinute}) =>
		[command || '-', nameNode(node), String(uid), String(changesPerMinute), path].map(text => ({text})),
	);
	const header = ['BUSIEST WRITERS', 'NODE', 'UID', 'CHANGES/MIN', 'PATH'];
	return rows.length === 0
		? []
		: renderRows([header.map(text => ({text, paint: cell => paint('bold', cell)})), ...rows]);
};

/**
 * Formats each open problem as `code: description`, followed by its indented remedy.
 * @param width Column at which to wrap.
 */
export const formatReasons = (report: StatusReport, paint: Paint, width: number): string[] =>
	detailReasons(report, 'root').flatMap(({code, text, remedy}) => {
		const [first = '', ...rest] = wrap(`${code}: ${text}`, width, '  ', '');
		const label = paint(report.health === 'refusing' ? 'red' : 'yellow', code);
		return [label + first.slice(code.length), ...rest, ...wrap(remedy, width, '  ')];
	});

/**
 * Formats the whole output of `hfs_config status`.
 * @param contacts Version and last contact of the other nodes; empty if they are not available.
 * @param width Column at which to wrap sentences.
 * @param machines Undefined for a user who may see only their counts.
 */
export const formatStatus = (
	report: StatusReport,
	contacts: readonly PeerContact[],
	paint: Paint,
	width: number,
	machines?: readonly FleetMachine[],
): string => {
	const blocks = [
		formatSummary(report, paint),
		report.backend === 'local' ? [] : formatNodes(report, contacts, paint),
		formatWriters(report, paint),
		...(machines === undefined
			? [summarizeFleetCounts(report).map(({label, text}) => `${label}: ${text}`)]
			: formatFleet(summarizeFleet(machines), paint, FLEET_ROWS_SHOWN)),
		formatReasons(report, paint, width),
		report.reasons.length === 0 ? [] : [paint('dim', 'For a full diagnosis, run: hfs_config doctor')],
	].filter(block => block.length > 0);
	return `${blocks.map(block => block.join('\n')).join('\n\n')}\n`;
};
