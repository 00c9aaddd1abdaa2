import {setImmediate} from 'node:timers/promises';
import test from 'ava';
import {discover as pollMembers, type DiscoverOptions, findMembers} from '../../../src/discovery/discover.ts';
import {innermostMessage, type PollTarget} from '../../../src/discovery/peer-http.ts';
import {HekafsError} from '../../../src/system/errors.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {memoryCredentials, newKey} from '../../support/keys.ts';
import {makePeerResponse, UNRESPONSIVE} from '../../support/observations.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const credentials = memoryCredentials(await newKey());
const {signal} = new AbortController();
const xml = (...numbers: readonly number[]): string =>
	`<cliOutput><opRet>0</opRet><peerStatus>${numbers
		.map(n => `<peer><uuid>${uuidOf(n)}</uuid><hostname>h${n}</hostname><connected>1</connected></peer>`)
		.join('')}</peerStatus></cliOutput>`;
type RoundOptions = DiscoverOptions & {readonly run: Parameters<typeof findMembers>[2]};
const discover = async (options: RoundOptions) =>
	pollMembers(await findMembers(options.self, signal, options.run), options, signal);
const makeOptions = (stdout: string, poll: (peer: PollTarget) => PeerAnswer): RoundOptions => ({
	self: uuidOf(1),
	credentials,
	port: 8080,
	run: async (program, args) => {
		if (program !== 'gluster' || !args.includes('--xml')) throw new Error('another program');
		return Promise.resolve({exitCode: 0, stdout, stderr: ''});
	},
	poll: async peer => Promise.resolve(poll(peer)),
});

test('polls every member except itself and returns the results', async t => {
	const polled: PollTarget[] = [];
	const set = setOf(1, [2]);
	const result = await discover(
		makeOptions(xml(1, 2, 3), peer => {
			polled.push(peer);
			return peer.uuid === uuidOf(2) ? makePeerResponse(2, set) : UNRESPONSIVE;
		}),
	);
	t.deepEqual(
		result.members?.map(m => m.uuid),
		[uuidOf(2), uuidOf(3)],
	);
	t.is(result.problem, undefined);
	t.deepEqual(polled, [
		{uuid: uuidOf(2), addresses: ['h2'], port: 8080},
		{uuid: uuidOf(3), addresses: ['h3'], port: 8080},
	]);
	t.deepEqual(
		[...result.answers],
		[
			[uuidOf(2), makePeerResponse(2, set)],
			[uuidOf(3), UNRESPONSIVE],
		],
	);
});

test('scales the timeout with the node count for commands, but not for periodic rounds', async t => {
	const timeoutFor = async (others: number, isPeriodic = false): Promise<number | undefined> => {
		let limit: number | undefined;
		const poll: DiscoverOptions['poll'] = async (_peer, {timeoutMs}) => {
			limit = timeoutMs;
			return Promise.resolve(UNRESPONSIVE);
		};
		const members = xml(...Array.from({length: others}, (_, i) => i + 2));
		await discover({...makeOptions(members, () => UNRESPONSIVE), poll, isPeriodic});
		return limit;
	};
	t.deepEqual([await timeoutFor(3), await timeoutFor(50)], [2000, 10_000]);
	t.is(await timeoutFor(50, true), 2000);
});

test('polls in parallel, so a slow node delays no other', async t => {
	const order: string[] = [];
	let release: (answer: PeerAnswer) => void;
	const slow = new Promise<PeerAnswer>(resolve => (release = resolve));
	const result = await discover({
		...makeOptions(xml(2, 3), () => UNRESPONSIVE),
		poll: async peer => {
			order.push(peer.addresses[0]!);
			if (peer.uuid === uuidOf(2)) return slow;
			release(UNRESPONSIVE);
			return UNRESPONSIVE;
		},
	});
	t.deepEqual(order, ['h2', 'h3']);
	t.is(result.answers.size, 2);
});

test('polls the known servers even if glusterd is down or missing', async t => {
	const extraTargets = [
		{uuid: uuidOf(1), addresses: ['h1']},
		{uuid: uuidOf(2), addresses: ['h2']},
	];
	const down = await discover({
		...makeOptions('', () => UNRESPONSIVE),
		extraTargets,
		run: async () => Promise.resolve({exitCode: 1, stdout: 'Connection failed.', stderr: ''}),
	});
	t.like(down, {members: null, problem: 'gluster peer status: Connection failed.'});
	t.deepEqual([...down.answers.keys()], [uuidOf(2)]);
	const missing = await discover({
		...makeOptions('', () => UNRESPONSIVE),
		run: async () =>
			Promise.reject(new HekafsError('HEKAFS_PROGRAM_MISSING', 'The program gluster is not installed')),
	});
	t.like(missing, {members: null, problem: 'The program gluster is not installed'});
});

test('polls a server at both its glusterd names and its recorded address', async t => {
	const polled: PollTarget[] = [];
	await discover({
		...makeOptions(xml(2), peer => {
			polled.push(peer);
			return UNRESPONSIVE;
		}),
		extraTargets: [{uuid: uuidOf(2), addresses: ['10.0.0.2', 'h2']}],
	});
	t.deepEqual(polled[0]?.addresses, ['h2', '10.0.0.2']);
});

test('polls only the selected nodes but lists all', async t => {
	const chosen = await discover({
		...makeOptions(xml(2, 3), () => UNRESPONSIVE),
		selectTargets: others => new Set(others.slice(1)),
	});
	t.deepEqual(chosen.others, [uuidOf(2), uuidOf(3)]);
	t.deepEqual([...chosen.answers.keys()], [uuidOf(3)]);
});

test('reports the innermost message of a failed request', t => {
	t.is(innermostMessage('text'), 'text');
	t.is(innermostMessage(new Error('a')), 'a');
	t.is(innermostMessage(new TypeError('fetch failed', {cause: new Error('refused')})), 'refused');
	const both = new AggregateError([new Error('v6'), new Error('v4')]);
	t.is(innermostMessage(new TypeError('fetch failed', {cause: both})), 'v4');
});

test('polls the fallback targets only if glusterd lists no peers', async t => {
	const fallbackTargets = [{uuid: uuidOf(4), addresses: ['h4']}];
	const run = async (stdout: string) =>
		discover({...makeOptions(stdout, () => UNRESPONSIVE), fallbackTargets});
	const {members, others} = await run(xml());
	t.deepEqual({members, others}, {members: [], others: [uuidOf(4)]});
	t.deepEqual((await run(xml(2))).others, [uuidOf(2)]);
});

test('ends a round without a node that does not respond, once the results are sufficient', async t => {
	const {answers, others} = await discover({
		...makeOptions(xml(2, 3, 4), () => UNRESPONSIVE),
		poll: async ({uuid}) => {
			if (uuid === uuidOf(2)) return new Promise(() => undefined);
			if (uuid === uuidOf(4)) await setImmediate();
			return UNRESPONSIVE;
		},
		isSufficient: received => received.has(uuidOf(3)),
	});
	t.deepEqual([...answers.keys()], [uuidOf(3), uuidOf(4)]);
	t.is(others.length, 3);
});
