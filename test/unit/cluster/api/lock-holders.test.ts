import test from 'ava';
import {toJsonText} from '../../../../src/cluster/api/responses.ts';
import {
	collectLocks,
	describeLocks,
	type LockOwnerLookup,
	mergeNodeLocks,
} from '../../../../src/cluster/api/lock-holders.ts';
import {type LocalLock} from '../../../../src/overlay/locks/list-locks.ts';
import {NODE_A, NODE_B} from '../../../support/http-node.ts';

const lookup: LockOwnerLookup = {
	hostname: 'alpha',
	findProcess: threadId => (threadId === 11 ? {pid: 10, command: 'sh'} : undefined),
	userNames: async () => Promise.resolve(new Map([[0, 'root']])),
};

const lock = (path: string | null, changes: Partial<LocalLock> = {}): LocalLock => ({
	path: path === null ? null : Buffer.from(path),
	kind: 'flock',
	mode: 'exclusive',
	state: 'held',
	pids: [11],
	uid: 0,
	...changes,
});

test('names the first process that still runs, and the user', async t => {
	const {locks} = await describeLocks(
		[lock('a', {pids: [9, 11]}), lock('b', {pids: [9], uid: 7})],
		'',
		lookup,
	);
	t.like(locks[0], {pid: 10, command: 'sh', uid: 0, user: 'root'});
	t.like(locks[1], {pid: 9, command: null, uid: 7, user: null});
});

test('filters by whole path components', async t => {
	const all = ['a', 'a/b', 'ab', null].map(path => lock(path));
	const pathsBelow = async (path: string) =>
		(await describeLocks(all, path, lookup)).locks.map(each => each.path);
	t.deepEqual(await pathsBelow('a'), ['a', 'a/b']);
	t.deepEqual(await pathsBelow(''), ['a', 'a/b', 'ab', null]);
});

for (const name of ['f', '\u{1}語"'.repeat(20_000)])
	test(`truncates to 64 KiB, holders first and fairly by user (paths of ${name.length} characters)`, async t => {
		const many = Array.from({length: 500}, () => lock(name, {uid: 1000}));
		const all = [lock('waits', {state: 'waiting'}), ...many, lock('holds')];
		const reply = await describeLocks(all, '', lookup);
		t.true(Buffer.byteLength(toJsonText(reply)) <= 64 * 1024);
		t.is(reply.locks.length + reply.omitted, all.length);
		t.deepEqual(
			reply.locks.filter(({uid}) => uid === 0).map(({path}) => path),
			['holds'],
		);
	});

test('reports nodes that fail, and strips control characters', async t => {
	const own = await describeLocks([lock('a\u{1B}[2J')], '', lookup);
	const nodes = new Map([
		[NODE_A, '10.0.0.1'],
		[NODE_B, 'beta'],
	]);
	const parts = await collectLocks(nodes, async peer => {
		if (peer === NODE_B) throw new Error('no\u{1B}route');
		const hostile = {...own, omitted: 2, locks: [{...own.locks[0]!, command: '\u{9B}2J\n'}]};
		return Promise.resolve(hostile);
	});
	const result = mergeNodeLocks(parts.map(part => JSON.stringify({...part, membersKnown: true})));
	t.like(result.locks[0], {node: 'alpha', path: 'a\\x1b[2J', command: ' 2J '});
	t.deepEqual(result.truncated, [{node: 'alpha', nodeUuid: NODE_A, omitted: 2}]);
	t.deepEqual(
		result.unreachable.map(({node, error}) => `${node}: ${error}`),
		['beta: no route'],
	);
});
