import test from 'ava';
import {openPortCommand} from '../../../../src/cli/doctor/commands.ts';
import {type Observations} from '../../../../src/cli/doctor/observations.ts';
import {
	asObserved,
	BETA,
	findingCodes,
	GAMMA,
	HEALTHY,
	onlyFinding,
	REACH,
} from '../../../support/doctor-observations.ts';

const resolveBeta = (...addresses: string[]) => ({
	names: [{name: 'beta', node: BETA.uuid, addresses, problem: ''}],
});

test('asks for inet6 only if IPv4 is not enough', t => {
	const ipv4Only = ['glusterd.vol'] as const;
	const reach = asObserved({...REACH, addresses: [{uuid: HEALTHY.self.uuid!, address: 'fd00::1'}]});
	t.deepEqual(findingCodes({ipv4Only, ...resolveBeta('fd00::2', '10.0.0.2')}), []);
	for (const need of [
		resolveBeta('fd00::2'),
		{names: [], localAddress: 'fd00::1'},
		{members: asObserved([{...BETA, reach}, GAMMA])},
	]) {
		t.deepEqual(findingCodes({ipv4Only, ...need}), ['ipv6-disabled']);
		t.deepEqual(findingCodes(need), []);
	}
});

test('restarts only the daemons that lack IPv6', t => {
	const command = (ipv4Only: Observations['ipv4Only'], units = ['glusterd', 'hekafsd']) =>
		onlyFinding({ipv4Only, names: [], localAddress: 'fd00::1', self: {...HEALTHY.self, units}}).remedy
			.command;
	t.regex(command(['glusterd.vol'])!, /^sed .* restart glusterd && systemctl restart hekafsd$/);
	t.is(command(['glusterd']), 'systemctl restart glusterd');
	t.is(command(['hekafsd'], []), 'hfs_config reload');
	t.is(command(['listen', 'hekafsd']), null);
});

test('opens a port in ip6tables if that has rules', t => {
	t.regex(openPortCommand({kind: 'iptables', chains: [], hasIpv6Rules: true}, 80)!, /&& ip6tables -I INPUT/);
});
