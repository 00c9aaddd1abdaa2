/** Simulation: where reads go at the moment a node loses quorum. */
import test from 'ava';
import {type GateState} from '../../src/membership/gate.ts';
import {reasonFor} from '../../src/membership/reasons.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {times} from '../../src/system/times.ts';
import {SimulatedCluster} from '../support/simulated-cluster.ts';

test('switches reads to the mirror while the gate is switching, before it refuses', async t => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	const {node, gate} = cluster.daemon(1);
	t.is(gate.state, 'open');
	const states: GateState[] = [];
	Object.assign(node.ports.overlay, {serveMirror: () => states.push(gate.state)});
	for (const number of [2, 3]) cluster.killBrick(number);
	for (const number of [2, 3]) cluster.crash(number);
	await cluster.clock.advance(10_000);
	t.is(states[0], 'switching');
	t.is(gate.state, 'refusing');
});

/** Starts three servers, and returns the first with a function that makes its mount hang or fail. */
const startFaulty = async () => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	const {node} = cluster.daemon(1);
	const sources: string[] = [];
	const use = (source: string) => (): unknown => sources.at(-1) === source || sources.push(source);
	Object.assign(node.ports.overlay, {serveMirror: use('mirror'), serveMount: use('mount')});
	const failWith = (getCode: () => 'HEKAFS_TIMEOUT' | 'HEKAFS_MOUNT_LOST' | undefined): void => {
		const mount = node.current!;
		const up = mount.up.bind(mount);
		mount.up = async () => {
			const code = getCode();
			if (code !== undefined) throw new HekafsError(code, 'injected');
			return up();
		};
	};
	const stop = async (number: number): Promise<void> => {
		cluster.killBrick(number);
		cluster.crash(number);
		await cluster.clock.advance(10_000);
	};
	return {clock: cluster.clock, node, sources, failWith, stop};
};

test('reads stay on a mount that waits for a hung server, and fails once as it drops that server', async t => {
	const {clock, node, sources, failWith} = await startFaulty();
	let failures = 1;
	failWith(() => {
		if (node.unresponsiveForMs <= times.hungServerMs) return failures > 0 ? 'HEKAFS_TIMEOUT' : undefined;
		return failures-- > 0 ? 'HEKAFS_MOUNT_LOST' : undefined;
	});
	await clock.advance(times.stuckMs);
	t.deepEqual([failures <= 0, sources], [true, ['mount']]);
});

test('reads stay on the mirror if a mount without quorum stops responding', async t => {
	const {clock, sources, failWith, stop} = await startFaulty();
	for (const number of [2, 3]) await stop(number);
	failWith(() => 'HEKAFS_TIMEOUT');
	await clock.advance(times.hungServerMs);
	t.deepEqual(sources, ['mount', 'mirror']);
});

test('reads leave an unresponsive mount if a disk fails while a server is down', async t => {
	const {clock, node, sources, failWith, stop} = await startFaulty();
	await stop(3);
	node.problems.claim('disk')(reasonFor.diskFailing('stalled'));
	failWith(() => 'HEKAFS_TIMEOUT');
	await clock.advance(times.staleMirrorWaitMs + times.idleProbeMs);
	t.deepEqual(sources, ['mount', 'mirror']);
});
