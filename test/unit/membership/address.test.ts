import test from 'ava';
import {
	formatHostPort,
	isAddress,
	isPort,
	isLocalOnly,
	normalizeAddress,
} from '../../../src/membership/address.ts';

for (const good of ['h1', 'a.b-c.example', '192.168.122.21', '::1', 'fe80::1', 'node_1', '3com.example', 'A'])
	test(`accepts the address ${good}`, t => t.true(isAddress(good)));

const bad = [
	'',
	'a b',
	'a\nb',
	'-a',
	'a-',
	'a..b',
	'.a',
	'a.',
	'1.2.3',
	'999.1.1.1',
	'fe80::1%eth0',
	'a"b',
	'a/b',
	'user@host',
	'h:80',
	'[::1]',
	'ü',
	'x'.repeat(64),
	'a.'.repeat(200) + 'a',
	'a,b',
	'*',
	'a\u0000',
];
for (const text of bad) test(`rejects the address ${JSON.stringify(text)}`, t => t.false(isAddress(text)));

test('accepts only integer ports from 1 to 65535', t => {
	t.true(isPort(1) && isPort(65_535));
	for (const n of [0, 65_536, 1.5, Number.NaN, -1]) t.false(isPort(n));
});

test('brackets an IPv6 address before a port', t => {
	t.is(formatHostPort('h1', 80), 'h1:80');
	t.is(formatHostPort('::1', 80), '[::1]:80');
});

test('spells IPv6 addresses as GlusterFS accepts them', t => {
	t.deepEqual(
		['FD00:0::01', 'fd00::', '::ffff:10.0.0.1', '64:ff9b::10.0.0.1', 'fe80::1%eth0', 'H1'].map(
			normalizeAddress,
		),
		['fd00::1', 'fd00::0', '10.0.0.1', '64:ff9b::a00:1', 'fe80::1%eth0', 'H1'],
	);
});

test('recognizes addresses that other nodes cannot use', t => {
	const local = ['127.0.1.1', '0.0.0.0', '::', '0:0::1', 'FE80::1', 'localhost'];
	t.deepEqual([...local, '10.0.0.127', 'fd00::1', '127.example'].filter(isLocalOnly), local);
});
