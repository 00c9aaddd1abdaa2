/** The grammar of times and durations, for `--at`, `--since`, `--ttl` and `--expires`. */
import {type PastTime} from '../../deploy/plan/host.ts';
import {HekafsError} from '../../system/errors.ts';
import {parseNodeUuid} from '../../membership/ids.ts';
import {type CommandContext} from '../context.ts';
import {findNode} from '../find-node.ts';
import {fetchStatus} from '../inspect/status.ts';

/** The description of a time in the help. */
export const AT_HELP = "an age ('10 minutes ago', 2h), a time ('2026-01-31 12:00'), or a line of `log`";

const UNITS: ReadonlyArray<readonly [RegExp, number]> = [
	[/^(s|secs?|seconds?)$/, 1000],
	[/^(m|mins?|minutes?)$/, 60_000],
	[/^(h|hours?)$/, 3_600_000],
	[/^(d|days?)$/, 86_400_000],
	[/^(w|weeks?)$/, 7 * 86_400_000],
];

/**
 * Parses a duration such as `90s`, `2h` or `10 minutes`.
 * @returns Milliseconds; undefined for any other text.
 */
export const parseDuration = (text: string): number | undefined => {
	const [, count, unit = ''] = /^(\d{1,7}) ?([a-z]+)$/.exec(text) ?? [];
	const unitMs = UNITS.find(([pattern]) => pattern.test(unit))?.[1];
	return unitMs === undefined ? undefined : Number(count) * unitMs;
};

/** Date.parse accepts far more than this, and guesses. */
const TIMESTAMP = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|UTC|[+-]\d\d:?\d\d)?)?$/;
const LOG_LINE = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z) +(\S+)/;

/** Returns NaN for anything but an existing date with an optional time. Without a zone, the time is local. */
const parseTimestamp = (text: string): number => {
	const [, date, time = '00:00', zone = ''] = TIMESTAMP.exec(text) ?? [];
	// Date.parse turns February 30 into March 2.
	if (date === undefined || new Date(date).getUTCDate() !== Number(date.slice(-2))) return NaN;
	return Date.parse(`${date}T${time}${zone === 'UTC' ? 'Z' : zone}`);
};

/** Like `parseTimestamp`, and also accepts `@SECONDS` since the epoch. */
const parseMoment = (text: string): number =>
	/^@\d{1,11}(\.\d+)?$/.test(text) ? Math.floor(Number(text.slice(1)) * 1000) : parseTimestamp(text);

/**
 * Parses an age, a timestamp, `@SECONDS` since the epoch, or a line of `hfs_config log`, of which the time and the node
 * are enough. Pure.
 * @throws HekafsError HEKAFS_USAGE for any other text.
 */
export const parseTime = (
	option: '--at' | '--since',
	given: string,
): {readonly ageMs: number} | {readonly timeMs: number; readonly nodeName?: string} => {
	const text = given.trim();
	const ageMs = parseDuration(text.replace(/ ago$/, ''));
	if (ageMs !== undefined) return {ageMs};
	const [, loggedAt, nodeName] = LOG_LINE.exec(text) ?? [];
	const timeMs = parseMoment(loggedAt ?? text);
	if (timeMs >= 0) return nodeName === undefined ? {timeMs} : {timeMs, nodeName};
	throw new HekafsError('HEKAFS_USAGE', `invalid ${option} '${given}'`, {
		remedy:
			"Give an age such as '10 minutes ago', a time such as '2026-01-31 12:00', or a line of hfs_config log in quotes.",
	});
};

/** Parses `--since` into milliseconds since the Unix epoch. Throws as `parseTime`. */
export const parseSince = (given: string, nowMs: number): number => {
	const since = parseTime('--since', given);
	return 'ageMs' in since ? Math.max(0, nowMs - since.ageMs) : since.timeMs;
};

/**
 * Parses `--expires`, a duration from now or a time, into ISO 8601.
 * @throws HekafsError HEKAFS_USAGE for any other text, or a time that is not in the future.
 */
export const parseExpiry = (given: string, nowMs: number): string => {
	const durationMs = parseDuration(given.trim());
	const timeMs = durationMs === undefined ? parseMoment(given.trim()) : nowMs + durationMs;
	// A later year has more than four digits.
	if (timeMs > nowMs && timeMs < Date.UTC(10_000)) return new Date(timeMs).toISOString();
	const problem =
		timeMs <= nowMs ? `--expires '${given}' is not in the future` : `invalid --expires '${given}'`;
	throw new HekafsError('HEKAFS_USAGE', problem, {
		remedy: "Give a duration such as 12h or 90d, or a future time in the form 'YYYY-MM-DD HH:MM'.",
	});
};

/**
 * Parses `--at`, and resolves the node of a log line.
 * @throws HekafsError HEKAFS_USAGE for an invalid value or an unknown node.
 */
export const resolveAt = async (context: CommandContext, given: string): Promise<PastTime> => {
	const at = parseTime('--at', given);
	if ('ageMs' in at || at.nodeName === undefined) return at;
	const node =
		parseNodeUuid(at.nodeName) ?? (await findNode(at.nodeName, (await fetchStatus(context)).report));
	return {timeMs: at.timeMs, node};
};
