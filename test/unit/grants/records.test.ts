/** The stored form of grants, and the warnings about their expiry. */
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {parseExpiry} from '../../../src/cli/files/past-time.ts';
import {listExpiries} from '../../../src/grants/records.ts';
import {asObserved, doctorReport, onlyFinding} from '../../support/doctor-observations.ts';
import {type GrantSpec, startGateway} from '../../support/grant-gateway.ts';

const [HOUR_MS, DAY_MS] = [3_600_000, 86_400_000];

test('a grant is stored in the format of 0.6.0 only if that states its rights', async t => {
	const member = await startGateway(t);
	const cases: ReadonlyArray<readonly [GrantSpec, number, readonly string[]]> = [
		[{read: ['a']}, 1, ['a']],
		[{read: ['a'], deploy: ['a/b']}, 1, ['a', 'a/b']],
		[{deploy: ['a']}, 2, []],
		[{read: ['a/b'], deploy: ['a']}, 2, ['a/b']],
		[{read: ['a'], review: ['b']}, 2, ['a']],
		[{read: ['a'], grantExpiresAt: '2999-01-01T00:00:00.000Z'}, 2, ['a']],
	];
	for (const [spec, format, read] of cases) {
		const {id} = await member.createToken(spec);
		t.like(JSON.parse(readFileSync(join(member.volume, `.hekafs/grants/${id}.create`), 'utf8')), {format});
		t.deepEqual((await member.list()).find(row => row.id === id)!.read, read);
	}
	await member.stop();
	const restarted = await startGateway(t, {}, {state: member.state});
	t.deepEqual(
		restarted.registry.entries.map(({grant}) => grant),
		member.registry.entries.map(({grant}) => grant),
	);
});

test('a grant warns in its last 14 days or its last quarter, and until it is revoked', async t => {
	const member = await startGateway(t);
	const startMs = Date.now();
	const endIn = (ms: number) => ({read: ['a'], grantExpiresAt: new Date(startMs + ms).toISOString()});
	await member.createGrant({name: 'short', ...endIn(2 * HOUR_MS)});
	await member.createGrant({name: 'long', ...endIn(90 * DAY_MS)});
	await member.createGrant({name: 'endless', read: ['a']});
	await member.createToken({name: 'unused', ...endIn(HOUR_MS)});
	const warn = (ms: number) =>
		listExpiries(member.registry.entries, startMs + ms).map(expiry => {
			const {code, subject} = onlyFinding({report: asObserved(doctorReport({grantExpiries: [expiry]}))});
			return `${code} ${subject}`;
		});
	t.deepEqual(warn(1.4 * HOUR_MS), []);
	t.deepEqual(warn(1.6 * HOUR_MS), ['grant-expiring short']);
	t.deepEqual(warn(75 * DAY_MS), ['grant-expired short']);
	await member.revoke('short');
	t.deepEqual(warn(77 * DAY_MS), ['grant-expiring long']);
});

test('--expires takes a duration or a time, in the future', t => {
	const nowMs = Date.parse('2030-01-01T00:00Z');
	for (const text of ['36h', '2030-01-02 12:00 UTC', `@${(nowMs + 36 * HOUR_MS) / 1000}`])
		t.is(parseExpiry(text, nowMs), '2030-01-02T12:00:00.000Z');
	for (const text of ['0s', '2029-12-30'])
		t.throws(() => parseExpiry(text, nowMs), {message: /is not in the future/});
	for (const text of ['', '90', '-1d', '2h ago', '2030-02-30', '9999999w'])
		t.throws(() => parseExpiry(text, nowMs), {message: /^invalid --expires/});
});
