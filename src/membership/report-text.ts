/** The texts of the sentinel files, made from the status report: one fact a line, for shell scripts. Pure. */
import {formatReason} from './reason.ts';
import {type Member, reportForAll, type StatusReport} from './report.ts';

const lines = (rows: readonly string[]): string => rows.map(row => `${row}\n`).join('');

/** A field can't contain tabs and newlines. */
const field = (text: string): string => text.replaceAll(/[\t\n\r]/g, ' ');

/**
 * Text by the name of the sentinel file (docs/INTERFACE.md has the columns).
 * `version`, `metrics` and `control` are not made from the report.
 */
export const sentinelTexts = (report: StatusReport): Readonly<Record<string, string>> => ({
	healthy: '',
	writable: '',
	degraded: lines(report.reasons.map(formatReason)),
	reason: report.health === 'healthy' ? '' : lines(report.reasons.map(formatReason)),
	status: `${JSON.stringify(reportForAll(report), null, 2)}\n`,
	members: lines(
		report.members.map(m =>
			[m.uuid, field(m.addresses[0] ?? '-'), m.connected ? 'connected' : 'disconnected'].join('\t'),
		),
	),
	servers: lines(report.servers.map(s => [s.uuid, field(s.address), s.up ? 'up' : 'down'].join('\t'))),
	epoch: lines([String(report.set?.epoch ?? 0)]),
	heals: lines(
		report.heals === null
			? ['unknown']
			: [`pending ${report.heals.pending}`, `split-brain ${report.heals.splitBrain}`],
	),
});

/** The state of a server's brick, for people. This node's own brick may run although its mount is not connected to it. */
export const brickWord = (
	{node, brick}: Pick<StatusReport, 'node' | 'brick'>,
	{uuid, up}: StatusReport['servers'][number],
): 'up' | 'down' | 'runs, not reached' =>
	up ? 'up' : uuid === node.uuid && brick?.running === true ? 'runs, not reached' : 'down';

/** The state of glusterd's connection to a member, for people. glusterd takes minutes to notice that a machine is cut off. */
export const connectionWord = ({connected, answers, joined}: Member): string =>
	connected
		? answers === false && joined !== false
			? 'connected, as it last knew'
			: 'connected'
		: 'disconnected';

/**
 * Text after the number of heals while a server is down. Its needs can be counted only when it is back, and until then GlusterFS heals
 * nothing among the others either (findings/gluster-heals-wait-for-all-bricks.sh).
 */
export const healsAmong = ({servers, heals}: Pick<StatusReport, 'servers' | 'heals'>): string => {
	if (servers.every(({up}) => up)) return '';
	const until = heals?.pending === 0 ? '' : ', until all are up or retired';
	return ` among the servers that are up${until}`;
};
