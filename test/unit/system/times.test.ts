/** Tests the warnings about timeouts that are too short for a guarantee. */
import test from 'ava';
import {parseDaemonConfig} from '../../../src/daemon/settings/config.ts';
import {checkTimeouts} from '../../../src/system/times.ts';

const warn = (...flags: string[]): readonly string[] =>
	checkTimeouts(parseDaemonConfig(flags, {HEKAFS_CONFIG: '/dev/null'}));

test('the default timeouts keep all guarantees', t => {
	t.deepEqual(warn(), []);
});

test('a warning about a short timeout names the flag, the guarantee and the value needed', t => {
	t.regex(warn('--write-wait', '5').join('\n'), /^with --write-wait 5, .*P6.* at least 7$/);
	t.regex(warn('--write-deadline', '8.5').join('\n'), /^with --write-deadline 8.5, .*P6.* at least 9$/);
	t.regex(warn('--read-deadline', '2').join('\n'), /^with --read-deadline 2, .*P4.* at least 9$/);
	t.is(warn('--deadline', '8.5').length, 2);
});
