import test from 'ava';
import {requireBrickAddress} from '../../../../src/cluster/identity/set-address.ts';

test("refuses IPv6 and loopback as a config server's address", async t => {
	await t.notThrowsAsync(requireBrickAddress('10.0.0.3', []));
	for (const address of ['fd00::3', '127.0.1.1', 'localhost'])
		await t.throwsAsync(requireBrickAddress(address, []), {code: 'HEKAFS_REFUSED'}, address);
});

test('accepts a name that is loopback only here, if another member reaches it through IPv4', async t => {
	const check = async (ip: string): Promise<void> =>
		requireBrickAddress('localhost', [{found: 'claimant', address: 'localhost', ip}]);
	await t.notThrowsAsync(check('10.0.0.3'));
	await t.throwsAsync(check('fd00::3'), {code: 'HEKAFS_REFUSED'});
});
