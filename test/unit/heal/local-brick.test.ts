import test from 'ava';
import {HekafsError} from '../../../src/system/errors.ts';
import {prepareForChange, startHealingFenced} from '../../../src/heal/local-brick.ts';
import {runAction} from '../../../src/heal/reconcile.ts';
import {tryStartServing} from '../../../src/heal/switch-mount.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {type ServerSet} from '../../../src/membership/server-set.ts';
import {type BrickPort} from '../../../src/heal/ports.ts';
import {setOf} from '../../support/sets.ts';
import {SimulatedRun} from '../../support/simulated-run.ts';

/** Three servers, with a read-only disk on node 3 so that its brick cannot be archived. */
const withDeadDisk = async () => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	const machine = run.cluster.machine(3);
	machine.isDiskReadOnly = true;
	return {run, machine, old: machine.state!.brick!.directory};
};

test('retires a server whose brick cannot be archived, and never serves that brick again', async t => {
	const {run, machine, old} = await withDeadDisk();
	await run.require({kind: 'retire', node: 3, subject: 3});
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2]);
	t.is(machine.state?.retired?.directory, old);

	t.like(await run.request({kind: 'serve', node: 3}), {failed: 'EROFS: read-only file system'});
	machine.isDiskReadOnly = false;
	await run.require({kind: 'serve', node: 3});
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2, 3]);
	t.not(machine.brick?.directory, old);
	t.true(machine.directories.has(old));
});

test('lets a node that was retired while down use the filesystem although its brick cannot be archived', async t => {
	const {run, machine, old} = await withDeadDisk();
	run.cluster.powerOff(3);
	await run.advance(5000);
	await run.require({kind: 'retire', node: 1, subject: 3});
	await run.awaitConvergence();
	t.is(machine.state?.retired?.directory, old);
});

test('refuses a new brick that another server cannot connect to', async t => {
	const run = new SimulatedRun({nodes: 2, seed: 1, servers: [1]});
	await run.awaitConvergence();
	const machine = run.cluster.machine(1);
	machine.isFirewalled = true;
	const refused = await run.request({kind: 'serve', node: 2});
	t.regex(JSON.stringify(refused), /server 00000001.* cannot connect to the new brick at /);
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1]);
	machine.isFirewalled = false;
	await run.require({kind: 'serve', node: 2});
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2]);
});

test('retires a server whose whole state directory is on a dead disk', async t => {
	const {run, machine, old} = await withDeadDisk();
	const {stateStore} = run.cluster.daemon(3).node.ports;
	const write = (): never => {
		throw new HekafsError('HEKAFS_NO_SPACE', 'no space to write state.json');
	};
	Object.assign(stateStore, {write});
	machine.directories.delete(old);
	machine.brick = undefined;
	await run.advance(5000);
	await run.request({kind: 'retire', node: 3, subject: 3});
	t.is(run.cluster.machine(1).state?.set.servers.length, 2);
});

test('starts no self-heal daemon for a change that was rolled back meanwhile', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	const {node} = run.cluster.daemon(1);
	const started: ServerSet[] = [];
	Object.assign(node.ports.bricks, {
		startSelfHeal: async (set: ServerSet) => Promise.resolve(started.push(set)),
	});
	const from = node.state!.set;
	await t.throwsAsync(startHealingFenced(node, {from, to: setOf(from.epoch + 1, [1, 2, 3])}), {
		code: 'HEKAFS_BUSY',
	});
	t.deepEqual(started, []);
});

for (const step of ['start', 'startSelfHeal'] as const)
	for (const outcome of ['fails', 'succeeds'])
		test(`keeps the reason of a withdrawal during ${step}, which then ${outcome}`, async t => {
			const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
			await run.awaitConvergence();
			const {node} = run.cluster.daemon(3);
			const {set, brick} = node.state!;
			const reason = reasonFor.brickWithdrawn('its link is bad', 'link-failing', 10_000);
			const withdraw = async (): Promise<void> => {
				node.brick.hold('withdrawn', brick!.directory, reason);
				return outcome === 'fails' ? Promise.reject(new Error('killed')) : Promise.resolve();
			};
			Object.assign(node.ports.bricks, {[step]: withdraw});
			await Promise.all([runAction(node, {kind: 'start-brick', set}), run.advance(1000)]);
			t.is(node.problems.get('brick'), reason);
			await tryStartServing(node, set);
			t.is(node.problems.get('brick'), reason, 'also after a switchover');
		});

/** Three servers, of which the third is dead. */
const withDeadServer = async (): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	run.cluster.powerOff(3);
	await run.advance(5000);
	return run;
};

test('saves no index for a change that was rolled back meanwhile', async t => {
	const first = await withDeadServer();
	const pending = () => first.cluster.machine(2).state!.pending;
	Object.assign(first.cluster.daemon(1).node.ports.bricks, {
		countBlame: async () => Promise.resolve(1),
	} satisfies Partial<BrickPort>);
	void first.begin({kind: 'retire', node: 1, subject: 3});
	await first.advance(10_000, () => pending() !== null);
	const {change} = pending()!;

	// An identical cluster, before that change.
	const run = await withDeadServer();
	const {node} = run.cluster.daemon(2);
	const preparing = prepareForChange(node, change);
	const abandoning = node.vote(change, {kind: 'abandon'});
	await run.advance(1000);
	await abandoning;
	t.like(await preparing, {kind: 'yes'});
	t.is(run.cluster.machine(2).brick!.disk.omitted.size, 0);
});

for (const shrinks of [true, false])
	test(`retiring a dead server ${shrinks ? 'waits while its backlog shrinks' : 'gives up without progress'}`, async t => {
		const run = await withDeadServer();
		const {ports} = run.cluster.daemon(1).node;
		const healedAtMs = ports.now() + 40_000;
		const countBlame = async (_directory: string, among: readonly unknown[]): Promise<number> => {
			const remainingMs = Math.max(0, healedAtMs - ports.now());
			return Promise.resolve(among.length === 1 && shrinks ? remainingMs : Math.min(1, remainingMs));
		};
		Object.assign(ports.bricks, {countBlame} satisfies Partial<BrickPort>);
		const outcome = await run.request({kind: 'retire', node: 1, subject: 3});
		t.is(run.cluster.machine(1).state!.set.servers.length, shrinks ? 2 : 3, JSON.stringify(outcome));
	});
