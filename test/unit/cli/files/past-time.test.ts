/** The forms of `--at`. */
import test from 'ava';
import {parseSince, parseTime} from '../../../../src/cli/files/past-time.ts';

test('parses ages, timestamps and lines of the log', t => {
	const timeMs = Date.UTC(2026, 0, 31, 12, 0, 5, 250);
	const cases = {
		'10 minutes ago': {ageMs: 600_000},
		'1 hour ago': {ageMs: 3_600_000},
		'90s': {ageMs: 90_000},
		'2026-01-31T12:00:05.250Z': {timeMs},
		'2026-01-31 12:00:05.25 UTC': {timeMs},
		'2026-01-31T13:00:05.250+01:00': {timeMs},
		[`@${timeMs / 1000}`]: {timeMs},
		'2026-01-31': {timeMs: new Date(2026, 0, 31).getTime()},
		'2026-01-31 12:00': {timeMs: new Date(2026, 0, 31, 12).getTime()},
		'2026-01-31T12:00:05.250Z h2 root rm[7] unlink a b': {timeMs, nodeName: 'h2'},
	};
	for (const [text, expected] of Object.entries(cases)) t.deepEqual(parseTime('--at', text), expected, text);
});

test('refuses to guess', t => {
	for (const text of [
		'',
		'10',
		'5 months ago',
		'yesterday',
		'2026-02-30',
		'2026-13-01',
		'2026-01-31 25:00',
		'1/2/26',
	])
		t.throws(() => parseTime('--at', text), {code: 'HEKAFS_USAGE'}, text);
});

test('--since has the grammar of --at', t => {
	t.is(parseSince('15 minutes ago', 1_000_000), 100_000);
	t.is(parseSince('1w', 1000), 0);
	t.is(parseSince('1970-01-01T00:00:01.000Z h1 root', 0), 1000);
	t.throws(() => parseSince('5', 0), {code: 'HEKAFS_USAGE', message: "invalid --since '5'"});
});
