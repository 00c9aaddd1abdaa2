import test from 'ava';
import {reachRequestSchema, reachResponseSchema} from '../../../src/membership/reach.ts';
import {REACH} from '../../support/doctor-observations.ts';
import {NODE_A} from '../../support/http-node.ts';

const parseReachResponse = (value: unknown) => reachResponseSchema.safeParse(value).data;

test('parses a response, and rejects unsafe text that an admin might paste', t => {
	t.deepEqual(parseReachResponse(REACH), REACH);
	t.is(
		parseReachResponse({...REACH, ports: [{port: 1, result: 'silent', problem: 'a\u001bb'}]})?.ports[0]
			?.problem,
		'a b',
	);
	for (const chain of ['inet filter input; reboot', 'arp a b', 'inet $(x) y'])
		t.is(parseReachResponse({...REACH, firewall: {kind: 'nftables', chains: [chain]}}), undefined, chain);
	for (const changes of [
		{called: 'a b'},
		{ports: [{port: 0, result: 'open', problem: ''}]},
		{addresses: [{uuid: NODE_A, address: '`x`'}]},
		{firewall: {kind: 'other', chains: []}},
	])
		t.is(parseReachResponse({...REACH, ...changes}), undefined, JSON.stringify(changes));
	t.is(parseReachResponse(null), undefined);
});

test('accepts a request with one to four ports', t => {
	const isValidRequest = (value: unknown): boolean => reachRequestSchema.safeParse(value).success;
	t.true(isValidRequest({ports: [8080, 24_100]}));
	for (const ports of [[], [0], [1, 2, 3, 4, 5], ['8080']]) t.false(isValidRequest({ports}));
});
