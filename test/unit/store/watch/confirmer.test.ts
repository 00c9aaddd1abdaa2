/** When a comparison of counters replaces a proof. */
import test from 'ava';
import {type ComparedMember} from '../../../../src/store/hints/hints.ts';
import {type AnnouncedWriter} from '../../../../src/store/lease/leases.ts';
import {computeScope} from '../../../../src/store/lease/protocol.ts';
import {Confirmer} from '../../../../src/store/watch/confirmer.ts';
import {toPaths} from '../../../support/follower-trees.ts';
import {uuidOf} from '../../../support/sample-set.ts';

const PEER = uuidOf(2);
const STARTED_MS = 100;
const CURRENT: ComparedMember = {epoch: '1', isReceived: true, isCommitting: false};
const WRITER: AnnouncedWriter = {
	node: PEER,
	createdMs: STARTED_MS,
	scope: computeScope(Buffer.from('web')),
	isBarrier: false,
};

/** Returns a confirmer after its first proof. `confirm` and `prove` return the requests that they cause. */
const start = async () => {
	const state = {
		syncEpoch: 1,
		keyring: '',
		peer: CURRENT as ComparedMember | undefined,
		isDown: false,
		version: 1n,
		writers: [WRITER],
	};
	const requests: string[] = [];
	const send = async <T>(name: string, result: T): Promise<T> =>
		Promise.resolve((requests.push(name), result));
	const confirmer = new Confirmer({
		gate: state,
		members: {listOthers: () => [PEER], isDown: () => state.isDown, getDigest: () => state.keyring},
		hints: {
			compare: async () =>
				Promise.resolve(
					new Map([
						[uuidOf(1), CURRENT],
						[PEER, state.peer],
					]),
				),
		},
		journal: {
			flush: async () => send('flush', undefined),
			readToEnd: async () => send('journals', undefined),
		},
		leases: () => ({
			listWriters: async () => send('list', {version: state.version, writers: state.writers}),
			listOutdatedPaths: async () => send('journals', []),
		}),
		quiescer: {ask: async (_node, {kind}) => send(kind, {startedMs: STARTED_MS, counter: 0})},
		barriers: {isBarred: async () => send('barrier', false), wait: async () => Promise.resolve()},
		requireQuorum: () => undefined,
	});
	const confirm = async (): Promise<string> =>
		confirmer.confirm(toPaths('web')).then(() => requests.splice(0).join(' '));
	const prove = async (directory = 'web') => [
		(await confirmer.prove(toPaths(directory))).isComplete,
		requests.splice(0).join(' '),
	];
	await confirm();
	return {state, confirm, prove};
};

const PROOF = 'list flush journals barrier';

test('a state costs the servers no request while all members state their counters', async t => {
	const {state, confirm} = await start();
	t.is(await confirm(), '');
	state.peer = {...CURRENT, isCommitting: true};
	t.is(await confirm(), 'barrier');
});

for (const [cause, change, requests] of [
	['a new epoch of a member', {peer: {...CURRENT, epoch: '2'}}, PROOF],
	['a heal', {syncEpoch: 2}, 'list journals barrier'],
	['a change of the keyring', {keyring: 'new'}, 'list journals barrier'],
] as const)
	test(`a state needs one proof after ${cause}`, async t => {
		const {state, confirm} = await start();
		Object.assign(state, change);
		t.deepEqual([await confirm(), await confirm()], [requests, '']);
	});

for (const [cause, change, requests] of [
	['a member is silent', {peer: undefined}, PROOF],
	['a member is known to be down', {peer: undefined, isDown: true}, 'list journals barrier'],
	['records are missing', {peer: {...CURRENT, isReceived: false}}, PROOF],
	['heals are pending', {syncEpoch: 0}, 'list journals barrier'],
	[
		"a crashed process's announcement exists",
		{peer: {...CURRENT, epoch: '2'}, writers: [{...WRITER, createdMs: 1}]},
		PROOF,
	],
	[
		'an abandoned barrier exists',
		{peer: {...CURRENT, epoch: '2'}, writers: [{...WRITER, isBarrier: true}]},
		'list journals barrier',
	],
	[
		'a removed node has a barrier',
		{keyring: 'new', writers: [{...WRITER, node: uuidOf(3), isBarrier: true}]},
		'list journals barrier',
	],
] as const)
	test(`each state needs a proof while ${cause}`, async t => {
		const {state, confirm} = await start();
		Object.assign(state, change);
		t.deepEqual([await confirm(), await confirm()], [requests, requests]);
	});

test('a linearizable read makes only its own writers withdraw, and reads no journal of an unchanged tree', async t => {
	const {state, prove} = await start();
	t.deepEqual(await prove(), [true, 'list withdraw journals']);
	t.deepEqual(await prove('db'), [true, 'list journals']);
	state.isDown = true;
	t.deepEqual(await prove(), [false, 'list journals']);
	state.writers = [];
	t.deepEqual(
		[await prove(), await prove()],
		[
			[true, 'list journals'],
			[true, 'list'],
		],
	);
	state.version++;
	t.deepEqual(await prove(), [true, 'list journals']);
});
