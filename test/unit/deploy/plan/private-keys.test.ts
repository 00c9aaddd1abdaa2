/** The recognition of private keys. */
import {generateKeyPairSync} from 'node:crypto';
import test from 'ava';
import {hasPrivateKey, isOnlyPem, mayQuotePem} from '../../../../src/deploy/plan/private-keys.ts';

const {privateKey, publicKey} = generateKeyPairSync('ec', {namedCurve: 'P-256'});
const KEY = privateKey.export({format: 'pem', type: 'pkcs8'});
const PUBLIC = publicKey.export({format: 'pem', type: 'spki'});

test('finds a private key in any of its usual forms', t => {
	for (const text of [
		KEY,
		PUBLIC + KEY,
		privateKey.export({format: 'pem', type: 'sec1', cipher: 'aes-128-cbc', passphrase: 'secret'}),
		KEY.replaceAll('PRIVATE', 'OPENSSH PRIVATE'),
		KEY.replaceAll('PRIVATE KEY', 'PGP PRIVATE KEY BLOCK'),
		KEY.replaceAll('\n', '\r\n'),
		KEY.replaceAll('\n', ' '),
		`key: |\n${KEY.replaceAll(/^/gm, '  ')}`,
		JSON.stringify({key: KEY}),
		JSON.stringify(KEY.split('\n'), null, 2),
		`client-key-data: ${Buffer.from(KEY).toString('base64')}`,
	])
		t.true(hasPrivateKey(Buffer.from(text)), text);
});

test('takes neither a public key nor a mention of the header for a private key', t => {
	for (const text of [
		PUBLIC,
		Buffer.from(PUBLIC).toString('base64'),
		`grep -e '${KEY.split('\n')[0]!}' "$1"\n`,
	])
		t.false(hasPrivateKey(Buffer.from(text)), text);
});

test('tells a quoted line of a file that has only PEM from an ordinary message', t => {
	const ed25519 = generateKeyPairSync('ed25519').privateKey.export({format: 'pem', type: 'pkcs8'});
	for (const text of [KEY, PUBLIC + KEY.replaceAll('\n', '\r\n'), ed25519]) {
		t.true(isOnlyPem(Buffer.from(text)), text);
		for (const line of text.match(/^\S{64}/gm)!) t.true(mayQuotePem(`unknown directive "${line}"`), line);
	}
	for (const text of [
		`${KEY}password hunter2\n`,
		'-----BEGIN PRIVATE KEY-----\nMARKER\n-----END PRIVATE KEY-----\n',
	])
		t.false(isOnlyPem(Buffer.from(text)), text);
	t.false(mayQuotePem('SSLCertificateKeyFile: duplicate location "/a" in /etc/hekafs/nginx/sites/site2:1'));
});
