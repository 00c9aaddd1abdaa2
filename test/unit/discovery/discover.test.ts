import test from 'ava';
import {discover, type DiscoverOptions} from '../../../src/discovery/discover.ts';
import {errorMessage, type PeerToAsk} from '../../../src/discovery/peer-http.ts';
import {HekafsError} from '../../../src/errors.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {credentialsOf, newKey} from '../../support/keys.ts';
import {answerOf, silent} from '../../support/observations.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const credentials = credentialsOf(await newKey());
const {signal} = new AbortController();
const xml = (...numbers: readonly number[]): string =>
	`<cliOutput><opRet>0</opRet><peerStatus>${numbers
		.map(n => `<peer><uuid>${uuidOf(n)}</uuid><hostname>h${n}</hostname><connected>1</connected></peer>`)
		.join('')}</peerStatus></cliOutput>`;
const optionsOf = (stdout: string, ask: (peer: PeerToAsk) => PeerAnswer): DiscoverOptions => ({
	self: uuidOf(1),
	credentials,
	port: 8080,
	run: async (program, args) => {
		if (program !== 'gluster' || !args.includes('--xml')) throw new Error('another program');
		return Promise.resolve({exitCode: 0, stdout, stderr: ''});
	},
	ask: async peer => Promise.resolve(ask(peer)),
});

test('polls every member except itself and returns the results', async t => {
	const asked: PeerToAsk[] = [];
	const set = setOf(1, [2]);
	const found = await discover(
		optionsOf(xml(1, 2, 3), peer => {
			asked.push(peer);
			return peer.uuid === uuidOf(2) ? answerOf(2, set) : silent;
		}),
		{signal},
	);
	t.deepEqual(
		found.members?.map(m => m.uuid),
		[uuidOf(2), uuidOf(3)],
	);
	t.is(found.problem, undefined);
	t.deepEqual(asked, [
		{uuid: uuidOf(2), addresses: ['h2'], port: 8080},
		{uuid: uuidOf(3), addresses: ['h3'], port: 8080},
	]);
	t.deepEqual(
		[...found.answers],
		[
			[uuidOf(2), answerOf(2, set)],
			[uuidOf(3), silent],
		],
	);
});

test('scales the timeout with the node count for commands, but not for periodic rounds', async t => {
	const limitOf = async (others: number, whom?: DiscoverOptions['whom']): Promise<number | undefined> => {
		let limit: number | undefined;
		const ask: DiscoverOptions['ask'] = async (_peer, {timeoutMs}) => {
			limit = timeoutMs;
			return Promise.resolve(silent);
		};
		const members = xml(...Array.from({length: others}, (_, i) => i + 2));
		await discover({...optionsOf(members, () => silent), ask, whom}, {signal});
		return limit;
	};
	t.deepEqual([await limitOf(3), await limitOf(50)], [2000, 10_000]);
	t.is(await limitOf(50, all => new Set(all)), 2000);
});

test('polls in parallel, so a slow node delays no other', async t => {
	const order: string[] = [];
	let release: (answer: PeerAnswer) => void;
	const slow = new Promise<PeerAnswer>(resolve => (release = resolve));
	const found = await discover(
		{
			...optionsOf(xml(2, 3), () => silent),
			ask: async peer => {
				order.push(peer.addresses[0]!);
				if (peer.uuid === uuidOf(2)) return slow;
				release(silent);
				return silent;
			},
		},
		{signal},
	);
	t.deepEqual(order, ['h2', 'h3']);
	t.is(found.answers.size, 2);
});

test('polls the known servers even if glusterd is down or missing', async t => {
	const alsoAsk = [
		{uuid: uuidOf(1), addresses: ['h1']},
		{uuid: uuidOf(2), addresses: ['h2']},
	];
	const down = await discover(
		{
			...optionsOf('', () => silent),
			alsoAsk,
			run: async () => Promise.resolve({exitCode: 1, stdout: 'Connection failed.', stderr: ''}),
		},
		{signal},
	);
	t.like(down, {members: null, problem: 'gluster peer status: Connection failed.'});
	t.deepEqual([...down.answers.keys()], [uuidOf(2)]);
	const missing = await discover(
		{
			...optionsOf('', () => silent),
			run: async () =>
				Promise.reject(new HekafsError('HEKAFS_PROGRAM_MISSING', 'The program gluster is not installed')),
		},
		{signal},
	);
	t.like(missing, {members: null, problem: 'The program gluster is not installed'});
});

test('polls a server at both its glusterd names and its recorded address', async t => {
	const asked: PeerToAsk[] = [];
	await discover(
		{
			...optionsOf(xml(2), peer => {
				asked.push(peer);
				return silent;
			}),
			alsoAsk: [{uuid: uuidOf(2), addresses: ['10.0.0.2', 'h2']}],
		},
		{signal},
	);
	t.deepEqual(asked[0]?.addresses, ['h2', '10.0.0.2']);
});

test('polls only the selected nodes but lists all', async t => {
	const chosen = await discover(
		{...optionsOf(xml(2, 3), () => silent), whom: others => new Set(others.slice(1))},
		{signal},
	);
	t.deepEqual(chosen.others, [uuidOf(2), uuidOf(3)]);
	t.deepEqual([...chosen.answers.keys()], [uuidOf(3)]);
});

test('reports the innermost message of a failed request', t => {
	t.is(errorMessage('text'), 'text');
	t.is(errorMessage(new Error('a')), 'a');
	t.is(errorMessage(new TypeError('fetch failed', {cause: new Error('refused')})), 'refused');
	const both = new AggregateError([new Error('v6'), new Error('v4')]);
	t.is(errorMessage(new TypeError('fetch failed', {cause: both})), 'v4');
});
