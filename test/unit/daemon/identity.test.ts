/** Tests how a node determines its UUID, and whether a state file belongs to it. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {UuidWatcher, ownsState} from '../../../src/daemon/identity.ts';
import {NodeStateStore} from '../../../src/heal/node-state-store.ts';
import {ControllerState, type ControllerPorts} from '../../../src/heal/controller-state.ts';
import {type NodeState} from '../../../src/membership/node-state.ts';
import {computeSetId} from '../../../src/membership/server-set.ts';
import {setOf, uuidOf} from '../../support/sample-set.ts';

const SET = setOf(3, 1, 2);
const state: NodeState = {
	format: 2,
	filesystemId: SET.filesystemId,
	set: SET,
	closed: 0,
	pending: null,
	brick: {directory: '/b', port: 1, setId: computeSetId(SET)},
	founding: false,
	retired: null,
};

test('a state with a brick belongs to a server of its set, and one without to any node', t => {
	t.true(ownsState(uuidOf(1), state));
	t.false(ownsState(uuidOf(3), state));
	t.true(ownsState(uuidOf(3), {...state, brick: null}));
	t.true(ownsState(uuidOf(3), undefined));
});

test('the recorded node owns a joining or retired brick even if it is not in the set', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-identity-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const stateStore = new NodeStateStore(directory);
	// The cast is safe because no other port is used.
	const node = new ControllerState(uuidOf(3), {stateStore, now: () => 0} as unknown as ControllerPorts);
	await node.updateState(() => state);
	t.true(ownsState(uuidOf(3), stateStore.read()));
	t.false(ownsState(uuidOf(1), stateStore.read()), 'a different server of the set');
});

test("switches to glusterd's new UUID only if the node has no brick", async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-identity-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const sources = {backend: {kind: 'gluster'}, glusterdDir: directory} as const;
	writeFileSync(join(directory, 'glusterd.info'), `UUID=${uuidOf(2)}\n`);
	const same = new UuidWatcher(sources, uuidOf(2), () => undefined);
	const serving = new UuidWatcher(sources, uuidOf(1), () => state);
	const other = new UuidWatcher(sources, uuidOf(1), () => ({...state, brick: null}));
	let notifications = 0;
	for (const watch of [same, serving]) void watch.changed.then(() => notifications++);
	t.is(await other.changed, 'renamed');
	t.is(notifications, 0);
	for (const watch of [same, serving, other]) watch.stop();
});
