/** Simulation: rebuilding a brick by retiring and rejoining its server, and clients that disconnect early. */
import test from 'ava';
import {crashAtCall} from '../support/crash-points.ts';
import {SimulatedRun} from '../support/simulated-run.ts';

const startCluster = async (...servers: readonly number[]): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers});
	await run.awaitConvergence();
	return run;
};

const NO_PROGRESS = {wait: false, progress: () => undefined};

/** Runs the simulation until a request finishes. @returns `done` or the error message. */
const runToEnd = async (run: SimulatedRun, request: Promise<string>): Promise<string> => {
	let end: string | undefined;
	request.then(
		() => (end = 'done'),
		(error: unknown) => (end = error instanceof Error ? error.message : 'rejected'),
	);
	await run.advance(200_000, () => end !== undefined);
	return end ?? 'timed out';
};

const nextAction = async (run: SimulatedRun, number: number): Promise<string> =>
	(await run.cluster.daemon(number).loop.planAction()).kind;

test('a rebuilding server rejoins after a failed attempt and a restart', async t => {
	const run = await startCluster(1, 2, 3);
	const {cluster} = run;
	cluster.deliveryOf = (_from, _to, request) =>
		request.kind === 'change' && request.change.kind === 'join' ? 'lost' : 'delivered';
	t.regex(await runToEnd(run, cluster.daemon(3).changes.rebuild(NO_PROGRESS)), /is unreachable/);
	await run.awaitRecovery();
	t.deepEqual(run.servers(), [1, 2]);
	t.is(await nextAction(run, 3), 'rebuild-brick');
	cluster.crash(3);
	cluster.startDaemon(cluster.machine(3));
	await run.awaitConvergence();
	t.is(await nextAction(run, 3), 'rebuild-brick');
	t.is(
		await runToEnd(run, cluster.daemon(3).changes.rebuild(NO_PROGRESS)),
		'done',
		'as repair/brick-health/rollback-detector.ts does',
	);
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2, 3]);
	t.is(await nextAction(run, 3), 'none');

	await run.require({kind: 'retire', node: 3, subject: 3});
	await run.awaitConvergence();
	t.is(await nextAction(run, 3), 'none', 'the server was retired permanently');
});

test('a rebuilding server always rejoins, wherever its hekafsd crashes', async t => {
	const actions = new Set<string>();
	for (let call = 4; call < 70; call += 10) {
		const run = await startCluster(1, 2, 3);
		const {cluster} = run;
		crashAtCall(run, cluster.daemon(3), call, 'after', 'process');
		void runToEnd(run, cluster.daemon(3).changes.rebuild(NO_PROGRESS));
		await run.advance(60_000, () => !cluster.isUp(3));
		await run.awaitRecovery();
		await run.awaitConvergence();
		const next = await nextAction(run, 3);
		if (next === 'rebuild-brick')
			t.is(await runToEnd(run, cluster.daemon(3).changes.rebuild(NO_PROGRESS)), 'done');
		t.true(run.servers().includes(3), `call ${call}`);
		actions.add(next);
	}
	t.deepEqual([...actions].toSorted(), ['none', 'rebuild-brick']);
});

test('retiring a rebuilding server cancels its rejoin', async t => {
	const run = await startCluster(1, 2, 3);
	const {cluster} = run;
	cluster.deliveryOf = (_from, _to, request) =>
		request.kind === 'change' && request.change.kind === 'join' ? 'lost' : 'delivered';
	await runToEnd(run, cluster.daemon(3).changes.rebuild(NO_PROGRESS));
	await run.awaitRecovery();
	t.is(await nextAction(run, 3), 'rebuild-brick');
	const {changes, node} = cluster.daemon(3);
	t.regex(await runToEnd(run, changes.retire({...NO_PROGRESS, subject: node.self})), /config server/);
	t.is(await nextAction(run, 3), 'none');
});

test('two concurrent rebuild requests create one new brick', async t => {
	const run = await startCluster(1, 2, 3);
	const {changes, node} = run.cluster.daemon(3);
	const {epoch} = node.state!.set;
	const both = Promise.all([changes.rebuild(NO_PROGRESS), changes.rebuild(NO_PROGRESS)]);
	t.is(
		await runToEnd(
			run,
			both.then(texts => texts.join()),
		),
		'done',
	);
	t.is(node.state!.set.epoch - epoch, 2);
});

test('a rebuild continues if the client disconnects after the server has left', async t => {
	const run = await startCluster(1, 2, 3);
	const {changes} = run.cluster.daemon(2);
	const client = new AbortController();
	run.cluster.onLog = (_daemon, text) => {
		if (text.includes('setBrickAside')) client.abort();
	};
	t.is(await runToEnd(run, changes.rebuild({...NO_PROGRESS, signal: client.signal})), 'done');
	t.true(client.signal.aborted);
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 3, 2]);
});

test('a queued change is cancelled if its client disconnects', async t => {
	const run = await startCluster(1, 2);
	const {changes, node} = run.cluster.daemon(3);
	const client = new AbortController();
	let release: () => void = () => undefined;
	void node.runExclusive(0, async () => new Promise<void>(resolve => (release = resolve)));
	const joining = changes.serve({...NO_PROGRESS, bootstrap: false, signal: client.signal});
	run.cluster.clock.after(5000, () => client.abort());
	run.cluster.clock.after(6000, () => release());
	t.regex(await runToEnd(run, joining), /cancelled before it began/);
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2]);
});
