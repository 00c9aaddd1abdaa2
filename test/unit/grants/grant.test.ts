import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join, posix} from 'node:path';
import test from 'ava';
import * as fc from 'fast-check';
import {Allowance} from '../../../src/grants/allowance.ts';
import {formatCredential, formatGrantToken, loadCredential} from '../../../src/grants/credential.ts';
import {parseServer} from '../../../src/grants/find-gateway.ts';
import {confinePath, type Grant, isGranted} from '../../../src/grants/grant.ts';
import {TOKEN_PATTERN} from '../../../src/membership/join-token.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {FakeClock} from '../../support/fake-clock.ts';

const GRANT: Grant = {
	id: '0'.repeat(16),
	name: 'web',
	read: ['web', 'a/b'].map(assumeBytePath),
	deploy: [assumeBytePath('a/b')],
	review: [],
	owners: [],
};

test('a confined path resolves below a granted directory, as text and as bytes', async t => {
	// U+012E and U+012F become "." and "/" in Latin-1.
	const parts = [
		'web',
		'web/',
		'webs',
		'a',
		'a/b',
		'b',
		'/',
		'/',
		'.',
		'..',
		'\0',
		'\u012e\u012e',
		'\u012f',
		'\n',
		'\u00ff',
	];
	let accepted = 0;
	const property = fc.property(fc.array(fc.constantFrom(...parts), {maxLength: 6}), names => {
		const path = names.join('');
		if (!isGranted(GRANT, 'read', path)) return;
		accepted++;
		const resolved = posix.resolve(
			'/',
			Buffer.from(confinePath(GRANT, 'read', path), 'latin1').toString('latin1'),
		);
		t.is(resolved, `/${path}`);
		t.regex(resolved, /^\/(web|a\/b)(\/[^\0]*)?$/);
	});
	await fc.assert(property, {seed: 1, numRuns: 5000});
	t.true(accepted > 100);
	t.throws(() => confinePath(GRANT, 'deploy', 'web/x'), {message: 'the grant web may not deploy "web/x"'});
});

test('a credential loads as people and CI systems store it, and a bad one is named but not quoted', t => {
	const credential = {id: GRANT.id, name: 'web', pem: 'secret'.repeat(40), members: [], servers: []};
	const text = formatCredential(credential);
	t.is(text.replaceAll(TOKEN_PATTERN, ''), '');
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-credential-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const file = join(directory, 'grant');
	for (const saved of [`${text}\n`, `\ufeff${text} \r\n`, `"${text}"`, text.replaceAll(/.{64}/g, '$&\n')]) {
		t.deepEqual(loadCredential(undefined, {HEKAFS_GRANT: saved}), credential);
		writeFileSync(file, saved);
		t.deepEqual(loadCredential(undefined, {HEKAFS_GRANT_FILE: file}), credential);
	}
	writeFileSync(file, `\ufeff${text}\r\n`, 'utf16le');
	t.deepEqual(loadCredential(file, {HEKAFS_GRANT: 'other'}), credential);
	t.is(loadCredential(undefined, {}), undefined);
	for (const [given, problem] of [
		['', 'is empty'],
		[text.slice(0, -2), 'is mistyped or incomplete'],
		['/etc/web.grant', 'is not the credential of a grant'],
		[formatGrantToken({id: '', secret: '', members: []}), 'is a token, not a credential'],
	])
		t.throws(() => loadCredential(undefined, {HEKAFS_GRANT: given}), {message: `HEKAFS_GRANT ${problem!}`});
	t.throws(() => loadCredential(text, {}), {message: /not the secret itself/});
	t.throws(() => loadCredential('/dev/zero', {}), {message: /is not the credential/});
	t.throws(() => loadCredential(directory, {}), {message: /cannot read the credential/});
});

test('parses the address of a gateway', t => {
	t.deepEqual(
		['h1', 'h1:81', 'fd00::1', '[fd00::1]:81'].map(text => Object.values(parseServer(text, 80)).join(' ')),
		['h1 80', 'h1 81', 'fd00::1 80', 'fd00::1 81'],
	);
	for (const text of ['', 'h1:0', 'h1:x', 'https://h1'])
		t.throws(() => parseServer(text, 80), {code: 'HEKAFS_USAGE'});
});

test('a grant beyond its rate is delayed, then refused, and recovers', async t => {
	const clock = new FakeClock();
	const allowance = new Allowance(clock);
	const counts = {admitted: 0, refused: 0};
	const request = (): void =>
		void allowance.admit(2, new AbortController().signal).then(
			() => counts.admitted++,
			() => counts.refused++,
		);
	for (let i = 0; i < 7000; i++) request();
	await clock.advance(0);
	t.deepEqual(counts, {admitted: 6000, refused: 0});
	await clock.advance(5010);
	request();
	await clock.advance(0);
	t.deepEqual(counts, {admitted: 6501, refused: 500});
});
