import * as fs from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {examineFleet} from '../../../../src/cli/doctor/observe-fleet.ts';
import {summarizeFleet} from '../../../../src/cli/inspect/fleet-summary.ts';
import {DeploymentLog} from '../../../../src/delivery/fleet/deployment-log.ts';
import {Fleet} from '../../../../src/delivery/fleet/fleet.ts';
import {type FleetMachine, type FleetQuery} from '../../../../src/delivery/fleet/view.ts';
import {DELIVERY_ENDPOINTS} from '../../../../src/delivery/rollout/endpoints.ts';
import {type ListedFollower} from '../../../../src/delivery/rollout/protocol.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {type Commit} from '../../../../src/store/watch/source.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {makeScratch} from '../../../support/follower-trees.ts';
import {uuidOf} from '../../../support/sets.ts';

const toPaths = (...paths: string[]) => paths.map(assumeBytePath);
const WEB = assumeBytePath('web');

const toCommit = (number: number, path: string, top = path): Commit => ({
	id: `d${number}`,
	paths: new Map([[assumeBytePath(path), true]]),
	note: {verb: 'apply', top, author: 'ci@runner', message: `message ${number}`},
	timeMs: number * 1000,
	isLocal: false,
});

/** Members whose background tasks never run, so that only `list` and `forget` exchange and save entries. */
const createCluster = (t: ExecutionContext, scratch = makeScratch(t)) => {
	const world = {
		forgetAfterMs: undefined as number | undefined,
		isRevoked: false,
		sentEntries: 0,
		connections: 0,
	};
	const members = [1, 2, 3].map(number => ({
		uuid: uuidOf(number),
		state: fs.mkdtempSync(`${scratch}/state`),
		fleet: undefined as Fleet | undefined,
		tasks: undefined as TaskRunner | undefined,
		isOld: false,
		followers: new Map<number, ListedFollower>(),
		commit: (_commit: Commit): void => undefined,
	}));
	const find = (uuid: NodeUuid) => members.find(each => each.uuid === uuid)!;
	const start = (i: number): void => {
		const member = members[i]!;
		const sendOnce = async (peer: NodeUuid, path: string, body: object) => {
			const {fleet, isOld, followers} = find(peer);
			if (path === '/v1/peer/followers') return {followers: [...followers.values()]};
			if (isOld) throw new HekafsError('HEKAFS_PEER_INVALID', 'unknown path');
			const {request, reply} = DELIVERY_ENDPOINTS['/v1/peer/roster'];
			const parsed = request.parse(JSON.parse(JSON.stringify(body)));
			const result = reply.parse(
				JSON.parse(JSON.stringify(await fleet!.exchange({...parsed, from: member.uuid}))),
			);
			world.sentEntries += parsed.entries.length + (result.entries?.length ?? 0);
			return result;
		};
		member.followers.clear();
		member.tasks = new TaskRunner(
			{now: () => 0, after: () => () => undefined, afterCoalesced: () => () => undefined},
			text => t.fail(text),
		);
		member.fleet = new Fleet({
			self: member.uuid,
			state: member.state,
			tasks: member.tasks,
			client: {sendOnce: sendOnce as never},
			source: {onCommit: listener => void (member.commit = listener)},
			hooks: {all: [], problems: [], isScanPending: false},
			events: [],
			listFollowers: async () => Promise.resolve([...member.followers.values()]),
			listPeers: () => members.flatMap(each => (each !== member && each.fleet ? [each.uuid] : [])),
			isMember: () => true,
			hasResponded: uuid => find(uuid).fleet !== undefined,
			findGrant: () =>
				world.isRevoked ? undefined : {name: 'web', hasExpired: false, forgetAfterMs: world.forgetAfterMs},
			mayHaveMachines: () => true,
		});
	};
	const stop = async (i: number): Promise<void> => {
		for (const task of members[i]!.tasks!.tasks)
			if (task.report.name === 'save the roster') await task.runNow();
		members[i]!.fleet = undefined;
	};
	const connect = (number: number, i: number, changes: Partial<ListedFollower> = {}): void =>
		void members[i]!.followers.set(number, {
			...{
				id: uuidOf(100 + number),
				name: `web@m${number}`,
				grant: 'g',
				directories: [WEB],
				member: members[i]!.uuid,
			},
			...{
				release: 'r',
				problem: null,
				hooks: [],
				goneMs: null,
				isCurrent: true,
				connectedMs: ++world.connections,
			},
			...changes,
		});
	const update = (number: number, i: number, changes: Partial<ListedFollower>): void =>
		void Object.assign(members[i]!.followers.get(number)!, changes);
	const list = async (i: number, query: FleetQuery = {}): Promise<FleetMachine[]> => {
		const machines: FleetMachine[] = [];
		await members[i]!.fleet!.list(query, {line: text => machines.push(JSON.parse(text) as FleetMachine)});
		return machines.sort((a, b) => a.name.localeCompare(b.name));
	};
	const describe = async (i: number, query?: FleetQuery): Promise<string[]> =>
		(await list(i, query)).map(
			({name, state, directories}) =>
				`${name} ${state} ${directories.map(each => each.deployment?.id ?? '-').join()}`,
		);
	const deploy = (number: number, path = 'web/a', top?: string): void => {
		for (const member of members) member.commit(toCommit(number, path, top));
	};
	for (const i of members.keys()) start(i);
	return {world, members, start, stop, connect, update, list, describe, deploy};
};

test('the roster keeps what each follower runs through restarts, and reaches a replaced member', async t => {
	const {members, start, stop, connect, update, list, describe, deploy} = createCluster(t);
	deploy(1);
	for (const number of [1, 2, 3, 4]) connect(number, 0);
	t.deepEqual(
		await describe(1),
		[1, 2, 3, 4].map(number => `web@m${number} current d1`),
	);
	deploy(2);
	deploy(3, 'db/a');
	update(2, 0, {goneMs: 60_000, isCurrent: false});
	update(3, 0, {problem: 'no space', isCurrent: false});
	update(4, 0, {hooks: [{name: 'reload', state: 'running'}]});
	t.deepEqual(await describe(2), [
		'web@m1 current d2',
		'web@m2 gone d1',
		'web@m3 behind d1',
		'web@m4 updating d1',
	]);
	t.like(members[2]!.fleet!.counts, {followers: {current: 1, updating: 1, behind: 1, gone: 1}});
	const before = await list(1);
	t.like(summarizeFleet(before), {
		directories: [
			{path: 'web', releases: [{deployment: {id: 'd2', message: 'message 2'}, machines: 1}, {machines: 3}]},
		],
		exceptions: [{name: 'web@m2'}, {name: 'web@m3', cause: 'no space'}, {cause: 'hook reload running'}],
	});
	t.deepEqual(
		examineFleet(before, Date.now()).map(({code}) => code),
		['follower-gone', 'follower-behind'],
	);

	for (const i of [0, 1, 2]) await stop(i);
	fs.rmSync(`${members[2]!.state}/roster.json`);
	for (const i of [1, 2]) start(i);
	connect(3, 2, {problem: 'no space', isCurrent: false});
	await list(1);
	t.deepEqual(await describe(2), ['web@m1 gone d2', 'web@m2 gone d1', 'web@m3 behind d1', 'web@m4 gone d1']);
	t.is((await list(2))[1]!.sinceMs, before[1]!.sinceMs);
	t.deepEqual(members[1]!.fleet!.listAbsent(assumeBytePath('web/key')), ['web@m1', 'web@m2', 'web@m4']);
	t.deepEqual(members[1]!.fleet!.listAbsent(assumeBytePath('db')), []);
});

test('a follower leaves the roster by a goodbye, a successor, forget, the rule of its grant or a revocation', async t => {
	const {world, members, start, stop, connect, update, list} = createCluster(t);
	const listNames = async (i: number): Promise<string> =>
		(await list(i)).map(({name}) => name.slice(4)).join();
	for (const number of [1, 2, 3, 4, 5]) connect(number, 0);
	await list(2);
	await stop(2);
	update(1, 0, {hasLeft: true, goneMs: 0});
	for (const number of [2, 3, 4]) update(number, 0, {goneMs: 60_000});
	t.is(await listNames(1), 'm2,m3,m4,m5');
	connect(6, 1, {name: 'web@m2'});
	await members[1]!.fleet!.forget({name: 'web@m3'});
	await t.throwsAsync(members[1]!.fleet!.forget({name: 'web@m5'}), {code: 'HEKAFS_REFUSED'});
	await t.throwsAsync(members[1]!.fleet!.forget({name: 'nobody'}), {code: 'HEKAFS_USAGE'});
	start(2);
	t.is(await listNames(2), 'm2,m4,m5', 'a member that was off brings nobody back');
	t.deepEqual(
		members[2]!.fleet!.listAbsent(WEB),
		['web@m1', 'web@m2', 'web@m4'],
		'a stopped follower keeps its files',
	);
	world.forgetAfterMs = 30_000;
	for (const i of [0, 1, 2]) t.is(await listNames(i), 'm2,m5');
	world.isRevoked = true;
	t.is(await listNames(0), '');
});

test('idle followers add nothing to the exchange of the roster', async t => {
	const {world, connect, list} = createCluster(t);
	for (let number = 0; number < 50; number++) connect(number, number % 3);
	for (const i of [0, 1, 2]) await list(i);
	world.sentEntries = 0;
	for (const i of [0, 1, 2]) t.is((await list(i)).length, 50);
	t.is(world.sentEntries, 0);
});

test('a follower that is gone takes little room in the roster, whatever it has reported', async t => {
	const {members, connect, list} = createCluster(t);
	const text = 'x'.repeat(500);
	const hooks = Array.from({length: 64}, () => ({name: text, state: 'unusable', problem: text}) as const);
	connect(1, 0, {release: text, hooks});
	t.like(await list(1), [{state: 'behind'}]);
	members[0]!.followers.clear();
	const machines = await list(1);
	t.like(machines, [{state: 'gone'}]);
	t.true(JSON.stringify(machines).length < 1000);
});

test('the roster has the followers of a member of 0.6.0', async t => {
	const {members, connect, describe, deploy} = createCluster(t);
	members[0]!.isOld = true;
	deploy(1);
	connect(1, 0, {connectedMs: undefined});
	t.deepEqual(await describe(1), ['web@m1 current d1']);
	members[0]!.followers.clear();
	t.deepEqual(await describe(1), ['web@m1 gone d1']);
});

test('a failed hook holds back only its own directories', async t => {
	const {connect, list, deploy} = createCluster(t);
	deploy(1, '');
	connect(1, 0, {
		directories: toPaths('db', 'web'),
		hooks: [{name: 'nginx', state: 'failing', scope: [WEB]}],
	});
	t.like((await list(0))[0], {
		state: 'behind',
		directories: [
			{state: 'current', deployment: {id: 'd1'}},
			{cause: 'hook nginx failed', deployment: null, latest: {id: 'd1'}},
		],
	});
});

test('the holder of a grant learns nothing from the roster about other directories', async t => {
	const {connect, update, list, deploy} = createCluster(t);
	deploy(1, 'web/mine/a');
	deploy(2, 'web/other/a');
	deploy(3, 'shared/a', '');
	connect(1, 0, {directories: toPaths('other', 'shared', 'web')});
	connect(2, 0, {directories: toPaths('other')});
	await list(0);
	update(1, 0, {problem: 'cannot write other/file'});
	const visible = toPaths('shared', 'web/mine');
	const machines = await list(1, {visible, within: visible});
	t.like(machines, [
		{release: null, directories: [{deployment: {id: ''}}, {path: 'web/mine', deployment: {id: 'd1'}}]},
	]);
	t.notRegex(JSON.stringify(machines), /other|m2|message [23]/);
});

test('a busy directory does not displace the name of another release', t => {
	const log = new DeploymentLog();
	log.add(toCommit(1, 'web/a'));
	for (let number = 2; number < 2000; number++) log.add(toCommit(number, `busy/${number}`, 'busy'));
	t.true(log.all.length <= 500);
	t.deepEqual(
		toPaths('web', 'busy', 'we').map(path => log.findLatest(path)?.id),
		['d1', 'd1999', undefined],
	);
});

test('all members agree on the connected followers after any failovers and restarts', async t => {
	const step = fc.record({
		kind: fc.constantFrom('connect', 'connect', 'kill', 'toggle', 'list'),
		number: fc.nat(2),
		i: fc.nat(2),
	});
	const scratch = makeScratch(t);
	await fc.assert(
		fc.property(fc.array(step, {maxLength: 20, size: 'max'}), async steps => {
			const {members, start, stop, connect, update, list} = createCluster(t, scratch);
			const connected = new Map<number, number>();
			for (const {kind, number, i} of steps) {
				const isUp = members[i]!.fleet !== undefined;
				if (kind === 'list' && isUp) await list(i);
				if (kind === 'toggle' && !isUp) start(i);
				if (kind === 'toggle' && isUp) {
					await stop(i);
					for (const [each, at] of connected) if (at === i) connected.delete(each);
				}
				if (kind === 'kill' || (kind === 'connect' && isUp)) {
					if (connected.has(number)) update(number, connected.get(number)!, {goneMs: 1});
					connected.delete(number);
				}
				if (kind === 'connect' && isUp) connect(number, connected.set(number, i).get(number)!);
			}
			for (const [i, {fleet}] of members.entries()) if (fleet === undefined) start(i);
			for (const i of [0, 1, 2]) await list(i);
			const views: string[][] = [];
			for (const i of [0, 1, 2])
				views.push((await list(i)).map(({name, state, member}) => `${name} ${state} ${member}`));
			const expected = [...connected].map(([number, i]) => `web@m${number} current ${uuidOf(i + 1)}`).sort();
			t.deepEqual(
				views[0]!.filter(each => each.includes('current')),
				expected,
				JSON.stringify(steps),
			);
			t.deepEqual(views, [views[0], views[0], views[0]], JSON.stringify(steps));
		}),
		{seed: 100, numRuns: 100},
	);
});
