/** The audit log's entries about private content that holders have received. */
import {appendFileSync, readdirSync, statSync} from 'node:fs';
import {join} from 'node:path';
import {mock} from 'node:test';
import test from 'ava';
import {formatLogLine} from '../../../src/cli/files/log.ts';
import {CONTROL_ENDPOINTS} from '../../../src/cluster/api/control-endpoints.ts';
import {type ControlOptions, DaemonControl} from '../../../src/cluster/api/control-handlers.ts';
import {type Grant} from '../../../src/grants/grant.ts';
import {MACHINES_PER_DAY} from '../../../src/grants/private-reads.ts';
import {GRANT_UID} from '../../../src/system/util/accounts.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {pollUntil} from '../../../src/system/util/wait.ts';
import {startGateway} from '../../support/grant-gateway.ts';
import {NODE_A} from '../../support/http-node.ts';

type Member = Awaited<ReturnType<typeof startGateway>>;

const SOON = {intervalMs: 10, timeoutMs: 20_000};
const WEB: Grant = {id: '1', name: 'web', read: [assumeBytePath('web')], deploy: [], review: [], owners: []};

const show = async ({service}: Member, name: string, ...paths: string[]) =>
	service.recordRead(
		CONTROL_ENDPOINTS['/v1/record-read'].request.parse({
			author: `grant:${name} (u@m)`,
			verb: 'show',
			paths,
			pid: 7,
		}),
	);

/** Returns the lines of `hfs_config log` without their time and node. */
const log = async (
	{reads}: Member,
	query: object = {},
	lines: string[] = [],
	signal = new AbortController().signal,
) => {
	// The cast is safe: the request uses only these parts.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		memberLogs: [],
		readLog: reads,
		journal: {log: async () => Promise.resolve([]), follow: () => () => undefined},
		// The cast is safe: `log` uses only these parts.
	} as unknown as ControlOptions);
	await control.log(CONTROL_ENDPOINTS['/v1/log'].request.parse({reads: true, ...query}), {
		signal,
		progress: () => undefined,
		line: text => lines.push(formatLogLine(text, () => 'h').replace(/^\S+ h /, '')),
	});
	return lines;
};

test('a private read is one line of the log, which paths, grants and times select', async t => {
	const member = await startGateway(t);
	await member.createToken({read: ['db']});
	await show(member, 'dev', 'db/password', 'web/tls');
	const other = await startGateway(t, {}, {volume: member.volume});
	const line = 'grant:dev (u@m) show db/password, web/tls (read private content)';
	for (const query of [
		{},
		{path: 'db'},
		{path: 'db/password'},
		{path: 'web/tls/key'},
		{uid: GRANT_UID, user: 'grant:dev'},
		{sinceMs: 1},
	])
		t.deepEqual(await log(other, query), [line], JSON.stringify(query));
	for (const query of [
		{path: 'db/pass'},
		{uid: GRANT_UID, user: 'grant:de'},
		{uid: 0, user: 'root'},
		{sinceMs: Date.now() + 1000},
		{transaction: 'a'},
		{within: ['db', 'web']},
		{reads: undefined},
	])
		t.deepEqual(await log(other, query), [], JSON.stringify(query));
	member.world.isMounted = false;
	await t.throwsAsync(show(member, 'dev', 'db/password'), {code: 'HEKAFS_REFUSED'});
});

test('log --follow shows each private read once, also after a damaged entry', async t => {
	const member = await startGateway(t);
	await member.createToken({read: ['db']});
	await show(member, 'dev', 'a');
	const [lines, stopping] = [[] as string[], new AbortController()];
	const ended = t.throwsAsync(log(member, {follow: true}, lines, stopping.signal), {
		code: 'HEKAFS_NOT_RUNNING',
	});
	await pollUntil(() => lines.length > 0, SOON);
	appendFileSync(join(member.volume, '.hekafs/reads', NODE_A), '\n{"timeMs":');
	await show(member, 'dev', 'b');
	await pollUntil(() => lines.length > 1, SOON);
	stopping.abort();
	await ended;
	t.deepEqual(
		lines.map(line => line.split(' ')[3]),
		['a', 'b'],
	);
});

test('a reader in a loop evicts only its own repetitions, and many paths make one short entry', async t => {
	const member = await startGateway(t, {}, {readsBytes: 4000});
	await member.createToken({read: ['db']});
	await show(member, 'dev', 'db/password');
	await show(member, 'loop', 'db/first');
	for (let i = 0; i < 150; i++) await show(member, 'loop', 'db/password');
	const lines = await log(member);
	t.regex(lines[0]!, /^grant:dev /);
	t.regex(lines[1]!, /db\/first/);
	t.deepEqual(readdirSync(join(member.volume, '.hekafs/reads')), [NODE_A]);
	t.true(statSync(join(member.volume, '.hekafs/reads', NODE_A)).size < 4200);
	await show(member, 'dev', 'key', ...Array.from({length: 5000}, (_, i) => `db/${i}`));
	t.regex((await log(member)).at(-1)!, / show key, db \(/);
});

test.serial(
	'followers leave a bounded number of entries a day, whatever their names and restarts',
	async t => {
		const member = await startGateway(t);
		await member.createToken({read: ['web']});
		const connectAll = async ({reads}: Member, prefix: string) =>
			Promise.all(
				Array.from({length: 1000}, async (_, i) => reads.addFollower({grant: WEB, machine: `${prefix}${i}`})),
			);
		for (let i = 0; i < 3; i++) await member.reads.addFollower({grant: WEB, machine: 'm0'});
		t.deepEqual(await log(member), ['grant:web (m0) follow web (read private content)']);
		await connectAll(member, 'm');
		const restarted = await startGateway(t, {}, {volume: member.volume});
		await connectAll(restarted, 'new');
		const lines = await log(restarted);
		t.is(lines.length, MACHINES_PER_DAY + 1);
		t.regex(lines.at(-1)!, /^grant:web \(further machines\) /);
		const tomorrow = Date.now() + 86_400_000;
		const now = mock.method(Date, 'now', () => tomorrow);
		t.teardown(() => now.mock.restore());
		await restarted.reads.addFollower({grant: WEB, machine: 'm0'});
		t.is((await log(restarted)).length, MACHINES_PER_DAY + 2);
	},
);

test('the followers of many grants share the appends of their entries', async t => {
	const member = await startGateway(t);
	await member.createToken({read: ['web']});
	const writes = mock.method(member.registry, 'openForWriting');
	const grants = Array.from({length: 200}, (_, i) => ({...WEB, id: String(i), name: `g${i}`}));
	await Promise.all(grants.map(async grant => member.reads.addFollower({grant, machine: 'm'})));
	t.is((await log(member)).length, grants.length);
	t.is(writes.mock.callCount(), 2);
});

test('the entry of a follower is stored once the member can write again', async t => {
	const member = await startGateway(t);
	await member.createToken({read: ['web']});
	member.world.isMounted = false;
	await member.reads.addFollower({grant: WEB, machine: 'm'});
	t.deepEqual(await log(member), []);
	member.world.isMounted = true;
	t.true(await pollUntil(async () => (await log(member)).length === 1, SOON));
});
