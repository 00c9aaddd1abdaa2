/** Simulation: rebuilding a brick by retiring and rejoining its server, and clients that disconnect early. */
import test from 'ava';
import {dieAt} from '../support/crash-points.ts';
import {SimulatedRun} from '../support/simulated-run.ts';

const serving = async (...servers: readonly number[]): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers});
	await run.rest();
	return run;
};

const SILENT = {wait: false, progress: () => undefined};

/** Runs the simulation until a request finishes. @returns `done` or the error message. */
const endOf = async (run: SimulatedRun, request: Promise<string>): Promise<string> => {
	let end: string | undefined;
	request.then(
		() => (end = 'done'),
		(error: unknown) => (end = error instanceof Error ? error.message : 'rejected'),
	);
	await run.pass(200_000, () => end !== undefined);
	return end ?? 'timed out';
};

const nextOf = async (run: SimulatedRun, number: number): Promise<string> =>
	(await run.cluster.daemon(number).loop.plannedCorrection()).kind;

test('a rebuilding server rejoins after a failed attempt and a restart', async t => {
	const run = await serving(1, 2, 3);
	const {cluster} = run;
	cluster.fateOf = (_from, _to, request) =>
		request.kind === 'change' && request.change.kind === 'join' ? 'lost' : 'delivered';
	t.regex(await endOf(run, cluster.daemon(3).changes.rebuild(SILENT)), /does not answer/);
	await run.settled();
	t.deepEqual(run.servers(), [1, 2]);
	t.is(await nextOf(run, 3), 'rebuild-brick');
	cluster.crash(3);
	cluster.startDaemon(cluster.machine(3));
	await run.rest();
	t.is(await nextOf(run, 3), 'rebuild-brick');
	t.is(
		await endOf(run, cluster.daemon(3).changes.rebuild(SILENT)),
		'done',
		'as repair/rollback-detector.ts does',
	);
	await run.rest();
	t.deepEqual(run.servers(), [1, 2, 3]);
	t.is(await nextOf(run, 3), 'none');

	await run.require({kind: 'retire', node: 3, subject: 3});
	await run.rest();
	t.is(await nextOf(run, 3), 'none', 'the server was retired permanently');
});

test('a rebuilding server always rejoins, wherever its hekafsd crashes', async t => {
	const ends = new Set<string>();
	for (let call = 4; call < 70; call += 10) {
		const run = await serving(1, 2, 3);
		const {cluster} = run;
		dieAt(run, cluster.daemon(3), call, 'after', 'process');
		void endOf(run, cluster.daemon(3).changes.rebuild(SILENT));
		await run.pass(60_000, () => !cluster.isUp(3));
		await run.settled();
		await run.rest();
		const next = await nextOf(run, 3);
		if (next === 'rebuild-brick') t.is(await endOf(run, cluster.daemon(3).changes.rebuild(SILENT)), 'done');
		t.true(run.servers().includes(3), `call ${call}`);
		ends.add(next);
	}
	t.deepEqual([...ends].toSorted(), ['none', 'rebuild-brick']);
});

test('retiring a rebuilding server cancels its rejoin', async t => {
	const run = await serving(1, 2, 3);
	const {cluster} = run;
	cluster.fateOf = (_from, _to, request) =>
		request.kind === 'change' && request.change.kind === 'join' ? 'lost' : 'delivered';
	await endOf(run, cluster.daemon(3).changes.rebuild(SILENT));
	await run.settled();
	t.is(await nextOf(run, 3), 'rebuild-brick');
	const {changes, node} = cluster.daemon(3);
	t.regex(await endOf(run, changes.retire({...SILENT, subject: node.self, force: false})), /config server/);
	t.is(await nextOf(run, 3), 'none');
});

test('two concurrent rebuild requests create one new brick', async t => {
	const run = await serving(1, 2, 3);
	const {changes, node} = run.cluster.daemon(3);
	const {epoch} = node.state!.set;
	const both = Promise.all([changes.rebuild(SILENT), changes.rebuild(SILENT)]);
	t.is(
		await endOf(
			run,
			both.then(texts => texts.join()),
		),
		'done',
	);
	t.is(node.state!.set.epoch - epoch, 2);
});

test('a rebuild continues if the client disconnects after the server has left', async t => {
	const run = await serving(1, 2, 3);
	const {changes} = run.cluster.daemon(2);
	const asker = new AbortController();
	run.cluster.onLog = (_daemon, text) => {
		if (text.includes('setBrickAside')) asker.abort();
	};
	t.is(await endOf(run, changes.rebuild({...SILENT, signal: asker.signal})), 'done');
	t.true(asker.signal.aborted);
	await run.rest();
	t.deepEqual(run.servers(), [1, 3, 2]);
});

test('a queued change is cancelled if its client disconnects', async t => {
	const run = await serving(1, 2);
	const {changes, node} = run.cluster.daemon(3);
	const asker = new AbortController();
	let go: () => void = () => undefined;
	void node.exclusive(0, async () => new Promise<void>(resolve => (go = resolve)));
	const joining = changes.serve({...SILENT, found: false, signal: asker.signal});
	run.cluster.clock.after(5000, () => asker.abort());
	run.cluster.clock.after(6000, () => go());
	t.regex(await endOf(run, joining), /cancelled before it began/);
	await run.rest();
	t.deepEqual(run.servers(), [1, 2]);
});
