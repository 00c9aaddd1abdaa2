/** Inspects a directory that is laid out like a brick. */
import {randomBytes, randomUUID} from 'node:crypto';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {clearBlame} from '../../../src/gluster/blame.ts';
import {BrickInspector} from '../../../src/gluster/brick-inspector.ts';
import {type InspectedDirectories, RECENT_CTIME_S, walkDirectories} from '../../../src/gluster/brick-tree.ts';
import {repairPartialCreates} from '../../../src/gluster/dirty-flags.ts';
import {clientName} from '../../../src/gluster/volfile.ts';
import {handleInspectRequest, inspectBricks} from '../../../src/heal/reconfigure/inspect-bricks.ts';
import {type NodeState} from '../../../src/membership/node-state.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {getxattr, setxattr} from '../../../src/system/posix/xattr.ts';
import {until} from '../../support/scratch-mirror.ts';
import {setOf, uuidOf} from '../../support/sets.ts';
import {testWith} from '../../support/privileged.ts';

/** Only root can use `trusted.` attributes. */
const asRoot = testWith('CAP_SYS_ADMIN');

const CLIENTS = [clientName(uuidOf(1))];
const JOINING = clientName(uuidOf(2));
const BLAME = cstring(`trusted.afr.${JOINING}`);

const createBrick = (t: ExecutionContext) => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-brick-'));
	t.teardown(() => fs.rmSync(brick, {recursive: true}));
	const at = (path: string): string => join(brick, path);
	fs.mkdirSync(at('.glusterfs'));
	for (const path of ['a/one', 'a/b/two', 'c/three']) {
		fs.mkdirSync(dirname(at(path)), {recursive: true});
		setxattr(cstring(dirname(at(path))), cstring('trusted.gfid'), randomBytes(16));
		fs.writeFileSync(at(path), path);
		fs.linkSync(at(path), at(`.glusterfs/${randomUUID()}`));
	}
	const inspector = new BrickInspector();
	return {
		brick,
		at,
		inspector,
		blame: (path: string): void => void setxattr(cstring(at(path)), BLAME, Buffer.alloc(12, 1)),
		isBlaming: (path: string): boolean => getxattr(cstring(at(path)), BLAME, Buffer.alloc(12)) > 0,
		inspect: async (): Promise<void> =>
			inspector.inspect(randomUUID(), {brick, setId: 'old', clients: CLIENTS, joining: JOINING}).ended,
		/** Lists the entries that a walk of the stopped brick still checks. */
		listChecked: async (inspected: InspectedDirectories | undefined): Promise<string[]> => {
			const names: string[] = [];
			for await (const {entries} of walkDirectories(brick, {inspected}))
				names.push(...entries.map(({name}) => name.toString()));
			return names.sort();
		},
	};
};

const waitUntilNotRecent = async (): Promise<void> => {
	const changedMs = Date.now();
	await until('the changes are no longer recent', () => Date.now() > changedMs + (RECENT_CTIME_S + 1) * 1000);
};

asRoot('removes blame, and leaves only changed directories to the walk of the stopped brick', async t => {
	const {brick, at, inspector, blame, isBlaming, inspect, listChecked} = createBrick(t);
	blame('a/b/two');
	await waitUntilNotRecent();
	await inspect();
	t.false(isBlaming('a/b/two'));
	const inspected = await inspector.finishForJoin(brick, JOINING);
	t.deepEqual(await listChecked(inspected), []);

	// As if a client had moved the file past the walk.
	blame('c/three');
	fs.renameSync(at('c/three'), at('a/b/three'));
	t.deepEqual(await listChecked(inspected), ['three', 'two']);
	await clearBlame(brick, CLIENTS, inspected);
	t.false(isBlaming('a/b/three'));
	t.is(await inspector.finishForJoin(brick, clientName(uuidOf(3))), undefined);
});

asRoot('leaves a directory with a partial create to the walk of the stopped brick', async t => {
	const {brick, at, inspector, inspect} = createBrick(t);
	fs.writeFileSync(at('a/b/partial'), '');
	await waitUntilNotRecent();
	await inspect();
	t.true(fs.existsSync(at('a/b/partial')));
	t.is(await repairPartialCreates(brick, 0, await inspector.takeResults(brick, 'new')), 1);
});

asRoot(
	'trusts no result about blame once the brick has started, and none at all after a plain restart',
	async t => {
		const {brick, inspector, inspect, listChecked} = createBrick(t);
		await waitUntilNotRecent();
		await inspect();
		t.deepEqual(await listChecked(await inspector.takeResults(brick, 'new')), []);
		t.is(await inspector.finishForJoin(brick, JOINING), undefined);
		await inspect();
		t.is(await inspector.takeResults(brick, 'old'), undefined);
	},
);

asRoot('inspects for two joining servers at once', async t => {
	const {brick, inspector, inspect, listChecked} = createBrick(t);
	await waitUntilNotRecent();
	const other = clientName(uuidOf(3));
	await Promise.all([
		inspect(),
		inspector.inspect(randomUUID(), {brick, setId: 'old', clients: CLIENTS, joining: other}).ended,
	]);
	for (const joining of [JOINING, other])
		t.deepEqual(await listChecked(await inspector.finishForJoin(brick, joining)), []);
});

asRoot('preserves the blame for a server of the present or the pending set', async t => {
	const {brick, inspector, blame, isBlaming} = createBrick(t);
	blame('a/one');
	const inspect = async (servers: readonly number[], pending: object | null): Promise<boolean> => {
		// The handler reads only these fields.
		const state = {brick: {directory: brick}, set: setOf(1, servers), pending} as NodeState;
		const request = {session: randomUUID(), joining: uuidOf(2)};
		while (!(await handleInspectRequest(inspector, state, request)).isDone);
		return isBlaming('a/one');
	};
	t.deepEqual(
		[await inspect([1, 2], null), await inspect([1], {}), await inspect([1], null)],
		[true, true, false],
	);
});

test('waits for each server until it is done, fails or stalls', async t => {
	const polls = new Map([1, 2, 3].map(n => [uuidOf(n), 0]));
	await inspectBricks({
		servers: [...polls.keys()],
		joining: undefined,
		progress: () => undefined,
		request: async server => {
			const count = polls.get(server)! + 1;
			polls.set(server, count);
			if (server === uuidOf(2)) throw new Error('unreachable');
			return Promise.resolve({isDone: count === 5, entries: server === uuidOf(1) ? count : 7});
		},
	});
	t.deepEqual([...polls.values()], [5, 1, 2]);
});

asRoot('a join removes the blame for all former servers, and for no current one', async t => {
	const {brick, at, inspect} = createBrick(t);
	const names = [clientName(uuidOf(1)), clientName(uuidOf(7)), 'dirty'].map(name =>
		cstring(`trusted.afr.${name}`),
	);
	const file = cstring(at('a/one'));
	for (const clear of [inspect, async () => clearBlame(brick, CLIENTS)]) {
		for (const name of names) setxattr(file, name, Buffer.alloc(12, 1));
		await clear();
		t.deepEqual(
			names.map(name => getxattr(file, name, Buffer.alloc(12)) > 0),
			[true, false, true],
		);
	}
});
