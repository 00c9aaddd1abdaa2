/** Tests how a node determines its UUID, and when it restarts with another. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {determineNodeUuid, watchIdentity} from '../../../src/daemon/identity.ts';
import {TaskRunner} from '../../../src/system/util/tasks.ts';
import {FakeClock} from '../../support/fake-clock.ts';
import {NodeStateStore} from '../../../src/heal/node-state-store.ts';
import {ControllerState, type ControllerPorts} from '../../../src/heal/controller-state.ts';
import {requestIdentityReset} from '../../../src/cluster/identity/reset-identity.ts';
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

/** Creates a directory that is both the state directory and glusterd's, with the UUID of the given node. */
const createSources = (t: ExecutionContext, glusterd: number) => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-identity-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	writeFileSync(join(directory, 'glusterd.info'), `UUID=${uuidOf(glusterd)}\n`);
	return {backend: {kind: 'gluster'}, glusterdDir: directory, state: directory} as const;
};

test("a node without a brick or a key takes glusterd's UUID", async t => {
	const sources = createSources(t, 3);
	const store = new NodeStateStore(sources.state);
	await store.write({...state, brick: null, node: uuidOf(1)});
	t.is(await determineNodeUuid(sources, store), uuidOf(3));
});

test('the owner of a brick retains its UUID when glusterd has another', async t => {
	const sources = createSources(t, 1);
	const stateStore = new NodeStateStore(sources.state);
	// The cast is safe because no other port is used.
	const node = new ControllerState(uuidOf(3), {stateStore, now: () => 0} as unknown as ControllerPorts);
	await node.updateState(() => state);
	t.is(await determineNodeUuid(sources, stateStore), uuidOf(3));
});

test("a node restarts for glusterd's new UUID only if it is not bound, and for a reset in any case", async t => {
	const [sources, resetSources] = [createSources(t, 2), createSources(t, 1)];
	requestIdentityReset(resetSources.state);
	const clock = new FakeClock();
	const tasks = new TaskRunner(clock, text => t.fail(text));
	const watches = {
		same: watchIdentity(tasks, sources, uuidOf(2), () => false),
		bound: watchIdentity(tasks, sources, uuidOf(1), () => true),
		other: watchIdentity(tasks, sources, uuidOf(1), () => false),
		reset: watchIdentity(tasks, resetSources, uuidOf(1), () => true),
	};
	const renamed: string[] = [];
	for (const [name, watch] of Object.entries(watches)) void watch.then(() => renamed.push(name));
	await clock.advance(10_000);
	t.deepEqual(renamed, ['other', 'reset']);
});
