import test from 'ava';
import {HealCounter} from '../../../src/heal/heal-counter.ts';
import {type HealSummary} from '../../../src/heal/ports.ts';
import {HekafsError} from '../../../src/system/errors.ts';
import {systemError} from '../../../src/system/posix/errno.ts';
import {setOf} from '../../support/sample-set.ts';

const SET = setOf(1, 1, 2, 3);
const clean: HealSummary = {pending: 0, splitBrain: 0, unreachable: 0};
const busy: HealSummary = {pending: 5, splitBrain: 0, unreachable: 0};
const countAt = async (counter: HealCounter, nowMs: number, heals: HealSummary | Error): Promise<boolean> =>
	counter.countIfDue(
		() => nowMs,
		SET,
		async () => (heals instanceof Error ? Promise.reject(heals) : Promise.resolve(heals)),
	);

test('is unknown until two consecutive counts are zero', async t => {
	const counter = new HealCounter();
	t.is(counter.heals, undefined);
	await countAt(counter, 0, clean);
	t.is(counter.heals, undefined);
	t.true(await countAt(counter, 2000, clean));
	t.deepEqual(counter.heals, clean);
});

test('counts rarely in the steady state, and at once after an invalidation', async t => {
	const counter = new HealCounter();
	await countAt(counter, 0, clean);
	await countAt(counter, 2000, clean);
	let counted = 0;
	const counting = async (): Promise<HealSummary> => {
		counted++;
		return Promise.resolve(clean);
	};
	await counter.countIfDue(() => 10_000, SET, counting);
	t.is(counted, 0);
	counter.invalidate();
	t.is(counter.heals, undefined);
	await counter.countIfDue(() => 10_001, SET, counting);
	t.is(counted, 1);
});

test('trusts pending entries only after writes in progress had time to finish', async t => {
	const counter = new HealCounter();
	t.false(counter.isKnown(-60_000));
	counter.invalidate();
	await countAt(counter, 0, busy);
	t.deepEqual(counter.heals, busy);
	t.false(counter.isKnown(0));
	t.true(counter.isKnown(-10_000));
	await countAt(counter, 2000, {...busy, unreachable: 1});
	t.true(counter.isKnown(0), 'an unreachable server is not transient');
	await countAt(counter, 4000, clean);
	await countAt(counter, 6000, clean);
	t.true(counter.isKnown(0));
});

test('distrusts pending entries from a slow count that began too early', async t => {
	const counter = new HealCounter();
	let nowMs = 0;
	const slowly = async (atMs: number, heals: HealSummary): Promise<void> => {
		nowMs = atMs;
		await counter.countIfDue(
			() => nowMs,
			SET,
			async () => {
				nowMs += 3000;
				return Promise.resolve(heals);
			},
		);
	};
	counter.invalidate();
	await slowly(0, busy);
	await slowly(8000, busy);
	t.false(counter.isKnown(0), 'after 11 s, but begun after 8');
	await slowly(16_000, clean);
	t.false(counter.isKnown(0), 'the result still says pending, the last count does not');
	await slowly(20_000, clean);
	t.true(counter.isKnown(0));
	t.deepEqual(counter.heals, clean);
});

test('needs two non-zero counts to change a clean result', async t => {
	const counter = new HealCounter();
	await countAt(counter, 0, clean);
	await countAt(counter, 2000, clean);
	await countAt(counter, 40_000, busy);
	t.deepEqual(counter.heals, clean);
	await countAt(counter, 43_000, busy);
	t.deepEqual(counter.heals, busy);
});

test('reports the first non-zero count at once after an invalidation', async t => {
	const counter = new HealCounter();
	counter.invalidate();
	await countAt(counter, 0, busy);
	t.deepEqual(counter.heals, busy);
});

test('becomes unknown when a count fails', async t => {
	const counter = new HealCounter();
	await countAt(counter, 0, clean);
	await countAt(counter, 2000, clean);
	t.true(await countAt(counter, 40_000, new Error('glfsheal')));
	t.is(counter.heals, undefined);
});

test('pauses three times as long as a count took, but at most five seconds', async t => {
	const counter = new HealCounter();
	let now = 0;
	let counts = 0;
	const count = async (tookMs: number): Promise<HealSummary> => {
		counts++;
		now += tookMs;
		return Promise.resolve({pending: 9, splitBrain: 0, unreachable: 0});
	};
	const countedAfter = async (tookMs: number): Promise<number> => {
		await counter.countIfDue(
			() => now,
			SET,
			async () => count(tookMs),
		);
		const endMs = now;
		for (const before = counts; counts === before; now += 100)
			await counter.countIfDue(
				() => now,
				SET,
				async () => count(0),
			);
		return now - 100 - endMs;
	};
	t.is(await countedAfter(10), 1000);
	now += 10_000;
	t.is(await countedAfter(600), 1800);
	now += 10_000;
	t.is(await countedAfter(5000), 5000);
});

test('reports unblamed faults as pending until they are repaired', async t => {
	const wrong = [2, 0, 0];
	const counter = new HealCounter(async () => Promise.resolve(wrong.shift()!));
	await countAt(counter, 0, busy);
	t.is(wrong.length, 3, 'not before the servers agree');
	await countAt(counter, 5000, clean);
	t.is(counter.heals?.pending, 2);
	await countAt(counter, 10_000, clean);
	await countAt(counter, 15_000, clean);
	t.deepEqual(counter.heals, clean);
});

test('ignores a server that times out, unless one went down', async t => {
	const counter = new HealCounter();
	const late = {...clean, unreachable: 1};
	for (const at of [0, 2000]) await countAt(counter, at, clean);
	for (const at of [40_000, 50_000, 60_000]) await countAt(counter, at, late);
	t.deepEqual(counter.heals, clean);
	counter.invalidate();
	await countAt(counter, 70_000, late);
	t.deepEqual(counter.heals, late);
});

test('backs off while a server is unreachable, and not after it returns', async t => {
	const counter = new HealCounter();
	const away = {...busy, unreachable: 1};
	const counts = async (fromMs: number, heals: HealSummary): Promise<number> => {
		let counted = 0;
		for (let nowMs = fromMs; nowMs < fromMs + 300_000; nowMs += 1000)
			await counter.countIfDue(
				() => nowMs,
				SET,
				async () => {
					counted++;
					return Promise.resolve(heals);
				},
			);
		return counted;
	};
	const whileAway = await counts(0, away);
	t.true(whileAway < 20, String(whileAway));
	counter.invalidate();
	t.true((await counts(1_000_000, busy)) > 200);
});

for (const [what, before] of Object.entries({
	'a server that is retired now': {...busy, unreachable: 1},
	'a split brain that is repaired now': {...busy, splitBrain: 1},
}))
	test(`does not rely on the old count of ${what}`, async t => {
		const counter = new HealCounter();
		counter.invalidate();
		await countAt(counter, 0, before);
		counter.invalidate();
		t.false(counter.isKnown(1000));
		await countAt(counter, 1000, clean);
		t.false(counter.isKnown(1000));
		await countAt(counter, 2000, clean);
		t.true(counter.isKnown(1000));
		t.deepEqual(counter.heals, clean);
	});

test('discards a count that began before an invalidation, without delaying the next', async t => {
	const counter = new HealCounter();
	const counting = countAt(counter, 0, {...clean, unreachable: 1});
	counter.invalidate();
	t.false(await counting);
	t.is(counter.heals, undefined);
	t.true(await countAt(counter, 1, busy));
});

test('while a server is down, confirms pending heals with a prompt second count', async t => {
	const counter = new HealCounter();
	counter.invalidate();
	for (let i = 0; i < 8; i++) await countAt(counter, i * 30_000, {...clean, unreachable: 1});
	t.false(await countAt(counter, 300_000, {...busy, unreachable: 1}));
	t.true(await countAt(counter, 301_000, {...busy, unreachable: 1}));
});

test('ends the pause when a heal may have ended, even during the count that still finds it', async t => {
	const counter = new HealCounter();
	counter.invalidate();
	const counting = countAt(counter, 0, busy);
	counter.expectEnd();
	await counting;
	t.true(await countAt(counter, 1, {...busy, pending: 1}));
	t.false(await countAt(counter, 2, {...busy, pending: 2}), 'one event causes one count');
	counter.expectEnd();
	await countAt(counter, 3, clean);
	t.true(counter.isConfirming);
	counter.expectEnd();
	t.false(await countAt(counter, 4, clean), 'the second count of zero keeps its distance');
});

test('does not count early while a server is down, a node is not ready, or the result is clean', async t => {
	const countsEarly = async (counter: HealCounter, nowMs: number, first: HealSummary): Promise<boolean> => {
		await countAt(counter, nowMs, first);
		counter.expectEnd();
		let isCounted = false;
		await counter.countIfDue(
			() => nowMs + 1,
			SET,
			async () => {
				isCounted = true;
				return Promise.resolve(first);
			},
		);
		return isCounted;
	};
	t.false(await countsEarly(new HealCounter(), 0, {...busy, unreachable: 1}));
	// Each count of zero is an event for the other nodes, so two nodes would otherwise count without a pause.
	t.false(await countsEarly(new HealCounter(async () => Promise.reject(new Error('not ready'))), 0, clean));
	const healthy = new HealCounter();
	healthy.assumeClean(0);
	t.false(await countsEarly(healthy, 60_000, busy));
});

test('names the cause of a failed count until one succeeds, but no path', async t => {
	const counter = new HealCounter();
	await countAt(counter, 0, new HekafsError('HEKAFS_BUSY', 'h1:8080: h3 is not ready'));
	t.is(counter.obstacle, 'h3 is not ready');
	await countAt(counter, 2000, systemError('EIO', 'readdir of /secret'));
	t.is(counter.obstacle, 'the last count failed with EIO');
	await countAt(counter, 4000, clean);
	t.is(counter.obstacle, undefined);
});

test('logs a programming error of a count once, and no expected failure', async t => {
	const logged: string[] = [];
	const counter = new HealCounter(undefined, text => logged.push(text));
	const bug = new TypeError('not a function');
	const errors = [new HekafsError('HEKAFS_TIMEOUT', 'slow'), systemError('EIO', 'readdir'), bug, bug];
	for (const [i, error] of errors.entries()) await countAt(counter, i * 2000, error);
	t.deepEqual(logged, ['cannot count pending heals: not a function']);
});
