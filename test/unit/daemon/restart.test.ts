/** Tests the detection of a restart by systemd. */
import test from 'ava';
import {hasRestartJob, findServiceUnit} from '../../../src/daemon/reload.ts';

test('distinguishes a restart job from a stop job', t => {
	t.true(hasRestartJob('1817 hekafsd.service restart running\n'));
	t.false(hasRestartJob('1817 hekafsd.service stop running\n'));
	t.false(hasRestartJob('1817 restart.service stop running\n'));
	t.false(hasRestartJob('No jobs running.\n'));
	t.false(hasRestartJob(''));
});

test('finds the service unit in the cgroup path', t => {
	t.is(findServiceUnit('0::/system.slice/hekafsd.service\n'), 'hekafsd.service');
	t.is(findServiceUnit('12:pids:/\n1:name=systemd:/system.slice/hekafsd.service\n0::/\n'), 'hekafsd.service');
	t.is(findServiceUnit('0::/user.slice/user-0.slice/session-1.scope\n'), undefined);
	t.is(findServiceUnit(''), undefined);
});
