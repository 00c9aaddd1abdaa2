/** Renders the sentinel files from the status report, one item per line for shell scripts. Pure. */
import {formatReason, type Reason} from './reason.ts';
import {toPublicReport, type StatusReport} from './report.ts';

const joinLines = (rows: readonly string[]): string => rows.map(row => `${row}\n`).join('');

/** Replaces the characters that separate fields and lines. */
const sanitizeField = (text: string): string => text.replaceAll(/[\t\n\r]/g, ' ');

/**
 * Returns the reasons, with the files added to `write-reverted`. The reasons in the report
 * itself name no files, because they are logged and sent to any HTTP client.
 * @param audience For `users`, only files that everyone may read are named.
 */
export const detailReasons = (
	{reasons, history}: StatusReport,
	audience: 'root' | 'users',
): readonly Reason[] => {
	const commands = (history?.reverted ?? []).flatMap(({command, isPublic}) =>
		isPublic || audience === 'root' ? [command] : [],
	);
	return reasons.map(reason =>
		reason.code === 'write-reverted' && commands.length > 0
			? {...reason, remedy: `${reason.remedy} To restore, run: ${commands.join('; ')}`}
			: reason,
	);
};

/**
 * Renders the sentinel files, keyed by file name. docs/reference/INTERFACE.md describes the columns. `version`, `metrics` and
 * `control` do not come from the report.
 */
export const renderSentinels = (report: StatusReport): Readonly<Record<string, string>> => ({
	healthy: '',
	writable: '',
	degraded: joinLines(detailReasons(report, 'users').map(formatReason)),
	reason: report.health === 'healthy' ? '' : joinLines(detailReasons(report, 'users').map(formatReason)),
	status: `${JSON.stringify(toPublicReport(report), null, 2)}\n`,
	members: joinLines(
		report.members.map(m =>
			[m.uuid, sanitizeField(m.addresses[0] ?? '-'), m.connected ? 'connected' : 'disconnected'].join('\t'),
		),
	),
	servers: joinLines(
		report.servers.map(s => [s.uuid, sanitizeField(s.address), s.up ? 'up' : 'down'].join('\t')),
	),
	epoch: joinLines([String(report.set?.epoch ?? 0)]),
	heals: joinLines(
		report.heals === null
			? ['unknown']
			: [`pending ${report.heals.pending}`, `split-brain ${report.heals.splitBrain}`],
	),
});
