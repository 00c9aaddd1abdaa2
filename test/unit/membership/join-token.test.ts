import test from 'ava';
import {issueToken, parseToken, verifyToken} from '../../../src/membership/join-token.ts';
import {newKey, NOW} from '../../support/keys.ts';
import {filesystemOf, FS, uuidOf} from '../../support/sets.ts';

const [key, other] = await Promise.all([newKey(), newKey()]);
const claims = {
	filesystemId: FS,
	issuer: uuidOf(1),
	expiresAt: NOW.getTime() / 1000 + 60,
	validMinutes: 2,
	removals: 2,
};
const token = issueToken(claims, key);

test('encodes its claims without spaces and pins the key of its issuer', t => {
	t.regex(token, /^hekafs1\.[\w-]+$/);
	t.deepEqual(parseToken(token), {...claims, fingerprint: key.fingerprint});
	t.notThrows(() => verifyToken(token, key, claims, NOW));
});

test('detects a typing error at every position, and a truncated token', t => {
	const mistyped = {code: 'HEKAFS_USAGE', message: /mistyped/};
	for (let at = 0; at < token.length; at++) {
		t.throws(
			() => parseToken(token.slice(0, at) + (token[at] === 'B' ? 'C' : 'B') + token.slice(at + 1)),
			mistyped,
		);
		t.throws(() => parseToken(token.slice(0, at)), mistyped);
	}
});

test('expires', t => {
	t.throws(() => verifyToken(token, key, claims, new Date(claims.expiresAt * 1000)), {
		message: /expired at 2026-01-02T03:05:05/,
	});
});

test('is refused by an issuer whose clock has gone back', t => {
	const earlier = new Date(NOW.getTime() - 3_600_000);
	t.throws(() => verifyToken(token, key, claims, earlier), {message: /was set back/});
});

test('is refused by another key or another filesystem', t => {
	const foreign = {code: 'HEKAFS_UNAUTHENTICATED', message: /not issued for this cluster/};
	t.throws(
		() => verifyToken(issueToken(claims, {...other, fingerprint: key.fingerprint}), key, claims, NOW),
		foreign,
	);
	t.throws(() => verifyToken(token, key, {...claims, filesystemId: filesystemOf(2)}, NOW), foreign);
});

test('is refused after a removal', t => {
	t.throws(() => verifyToken(token, key, {...claims, removals: 3}, NOW), {message: /a node was removed/});
});
