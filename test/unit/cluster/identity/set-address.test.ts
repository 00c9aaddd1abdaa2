import test from 'ava';
import {requireBrickAddress} from '../../../../src/cluster/identity/set-address.ts';

test("refuses loopback as a config server's address, and IPv6 without inet6", async t => {
	await t.notThrowsAsync(requireBrickAddress('10.0.0.3', [], 'inet'));
	await t.notThrowsAsync(requireBrickAddress('fd00::3', [], 'inet6'));
	await t.throwsAsync(requireBrickAddress('fd00::3', [], 'inet'), {message: /needs IPv6/});
	for (const address of ['0::1', 'fe80::3', '::ffff:127.0.0.1', '127.0.1.1', 'localhost'])
		await t.throwsAsync(requireBrickAddress(address, [], 'inet6'), {code: 'HEKAFS_REFUSED'}, address);
});

test('accepts a name that is loopback only here, if another member reaches it through IPv4', async t => {
	const check = async (ip: string): Promise<void> =>
		requireBrickAddress('localhost', [{found: 'claimant', address: 'localhost', ip}], 'inet');
	await t.notThrowsAsync(check('10.0.0.3'));
	await t.throwsAsync(check('fd00::3'), {code: 'HEKAFS_REFUSED'});
});
