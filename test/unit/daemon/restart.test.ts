/** Tests the detection of a restart by systemd. */
import test from 'ava';
import {isRestartAmong, unitIn} from '../../../src/daemon/reload.ts';

test('distinguishes a restart job from a stop job', t => {
	t.true(isRestartAmong('1817 hekafsd.service restart running\n'));
	t.false(isRestartAmong('1817 hekafsd.service stop running\n'));
	t.false(isRestartAmong('1817 restart.service stop running\n'));
	t.false(isRestartAmong('No jobs running.\n'));
	t.false(isRestartAmong(''));
});

test('finds the service unit in the cgroup path', t => {
	t.is(unitIn('0::/system.slice/hekafsd.service\n'), 'hekafsd.service');
	t.is(unitIn('12:pids:/\n1:name=systemd:/system.slice/hekafsd.service\n0::/\n'), 'hekafsd.service');
	t.is(unitIn('0::/user.slice/user-0.slice/session-1.scope\n'), undefined);
	t.is(unitIn(''), undefined);
});
