import test from 'ava';
import {claimsCluster} from '../../../src/membership/peer-answer.ts';

test('only an untrusted peer with a filesystem or a keyring claims a cluster', t => {
	const claims = (['nothing', 'filesystem', 'keyring'] as const).map(has =>
		claimsCluster({kind: 'untrusted', problem: '', has}),
	);
	t.deepEqual(claims, [false, true, true]);
	t.false(claimsCluster({kind: 'untrusted', problem: 'it does not use TLS'}));
	t.false(claimsCluster({kind: 'silent', problem: ''}));
});
