/** Rollouts with followers, on a simulated clock and network. */
import test from 'ava';
import * as fc from 'fast-check';
import {HookTurn} from '../../../../src/delivery/rollout/hook-turn.ts';
import {summarizePaths} from '../../../../src/delivery/rollout/path-summary.ts';
import {computeHookScope, TurnTable} from '../../../../src/delivery/rollout/turn-table.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {times} from '../../../../src/system/times.ts';
import {type BytePath, isWithin} from '../../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {sleep, startInterval} from '../../../../src/system/util/wait.ts';
import {FakeClock, SeededRandom} from '../../../support/fake-clock.ts';
import {toPaths} from '../../../support/follower-trees.ts';

const RUN_MS = 2000;

/** Each follower sends its state to the tables of two members, with random delays, and then reads one of them. */
const simulate = (parallel?: number) => {
	const [clock, random] = [new FakeClock(), new SeededRandom(1)];
	const tasks = new TaskRunner(clock, () => undefined);
	const revoked = new Set<string>();
	const tables = [0, 1].map(() => new TurnTable(clock.now, grant => !revoked.has(grant)));
	const log = {ended: [] as string[], running: 0, peak: 0};
	const addFollower = (name: string, directories = ['web'], patterns = ['web/**']) => {
		const readable = toPaths(...directories);
		const node = {
			parallel,
			patterns,
			release: 'new',
			isCurrent: false,
			isOrigin: false,
			limitMs: 600_000,
			hasFailed: false,
			isForced: false,
			changes: ['web/site'],
			listChanges: (): BytePath[] => (node.isCurrent ? [] : toPaths(...node.changes)),
			fails: false,
			isCutOff: false,
			isOldVersion: false,
			isDue: true,
		};
		const own = tables[Math.floor(random.next() * 2)]!;
		const turn: HookTurn = new HookTurn(
			'reload',
			{
				self: name as NodeUuid,
				tasks,
				isFollower: true,
				list: () => [],
				canRun: () => true,
				ask: async () => Promise.resolve(null),
				async relay(hook, state, {changes}) {
					if (node.isCutOff) return null;
					const record = {
						node: name as NodeUuid,
						grant: name,
						hook,
						state,
						readable,
						changes: node.isOldVersion ? undefined : changes,
						sequence: clock.now(),
						scope: computeHookScope(patterns, readable),
					};
					await Promise.all(
						tables.map(async table => sleep(clock, 50 * random.next()).then(() => table.add(record))),
					);
					return own.find(record, parallel);
				},
			},
			() => node,
			() => undefined,
		);
		startInterval(clock, 100, () => {
			if (!node.isDue || turn.isWaiting || !turn.take()) return;
			node.isDue = false;
			log.peak = Math.max(log.peak, ++log.running);
			clock.after(RUN_MS, () => {
				log.running--;
				log.ended.push(name);
				[node.hasFailed, node.isCurrent] = [node.fails, !node.fails];
				turn.release();
			});
		});
		return Object.assign(node, {turn});
	};
	return {clock, log, revoked, addFollower};
};

test('followers of different members obey hekafs-parallel', async t => {
	const {clock, log, addFollower} = simulate(2);
	for (let i = 0; i < 12; i++) addFollower(`f${i}`);
	await clock.advance(12 * RUN_MS);
	t.deepEqual([log.ended.length, log.peak], [12, 2]);
});

test('by default one follower tries a release, and then all others run it', async t => {
	const {clock, log, addFollower} = simulate();
	for (let i = 0; i < 30; i++) addFollower(`f${i}`);
	while (log.ended.length === 0) await clock.advance(50);
	t.is(log.peak, 1);
	await clock.advance(2 * RUN_MS);
	t.is(log.ended.length, 30);
});

test('a failed follower stops only the rollouts of files that it may read, until it is revoked', async t => {
	const {clock, log, revoked, addFollower} = simulate();
	addFollower('failed', ['web'], ['**']).fails = true;
	await clock.advance(2 * RUN_MS);
	addFollower('same', ['web', 'db']);
	addFollower('tenant', ['mail'], ['**']);
	addFollower('wider', ['web', 'certs'], ['web/*.conf', 'certs/*']).changes = ['certs/a'];
	await clock.advance(4 * times.turnLostMs);
	t.deepEqual(log.ended.toSorted(), ['failed', 'tenant', 'wider']);
	revoked.add('failed');
	await clock.advance(3 * RUN_MS);
	t.is(log.ended.at(-1), 'same');
});

test('a follower that vanishes during its run stops that release, but does not delay the next', async t => {
	const {clock, log, addFollower} = simulate();
	const canary = addFollower('canary');
	while (log.running === 0) await clock.advance(50);
	canary.isCutOff = true;
	const other = addFollower('other');
	await clock.advance(times.turnLostMs + RUN_MS);
	t.deepEqual(log.ended, ['canary']);
	other.release = 'corrected';
	await clock.advance(3 * RUN_MS);
	t.deepEqual(log.ended, ['canary', 'other']);
});

/** Adds followers whose hook matches `site` and a directory of their own, and has other files on each. */
const simulateSites = (parallel?: number) => {
	const cluster = simulate(parallel);
	const addSite = (name: string, ...changes: string[]) =>
		Object.assign(cluster.addFollower(name, ['site', name], ['site/**', `${name}/**`]), {
			changes,
			release: name,
		});
	return {...cluster, addSite};
};

for (const parallel of [1, undefined])
	test(`a bad release of common files reaches one of the nodes with further files (parallel ${parallel})`, async t => {
		const {clock, log, addFollower, addSite} = simulateSites(parallel);
		const nodes = [
			addSite('a', 'site/conf'),
			addSite('b', 'site/conf', 'b/conf'),
			Object.assign(addFollower('all', [''], ['**']), {changes: ['site/conf']}),
			Object.assign(addFollower('narrow', ['site'], ['site/**']), {
				changes: ['site/conf'],
				release: 'narrow',
			}),
		];
		for (const node of nodes) node.fails = true;
		await clock.advance(10 * RUN_MS);
		t.is(log.ended.length, 1);
		for (const node of nodes) Object.assign(node, {fails: false, isDue: true, release: `${node.release}2`});
		await clock.advance(10 * RUN_MS);
		t.deepEqual([log.ended.length, log.ended[1], log.peak], [5, log.ended[0], 1]);
	});

test('a follower neither stops nor sees a rollout of files outside its grant', async t => {
	const {clock, log, addFollower, addSite} = simulateSites(1);
	// A holder can state any changes.
	addSite('a', 'site/conf', 'b/conf', 'c/conf').fails = true;
	await clock.advance(2 * RUN_MS);
	const b = Object.assign(addSite('b', 'b/conf'), {fails: true});
	Object.assign(addFollower('all', [''], ['**']), {changes: ['other/conf']});
	// The summary of these is the root, which also contains the common files.
	addFollower('many', [''], ['**']).changes = Array.from({length: 1000}, (_, i) => `other${i}`);
	await clock.advance(6 * RUN_MS);
	t.deepEqual(log.ended.toSorted(), ['a', 'all', 'b', 'many']);
	t.deepEqual(b.turn.stoppedBy, ['b']);
	const c = addSite('c', 'site/conf');
	await clock.advance(4 * RUN_MS);
	t.deepEqual(c.turn.stoppedBy, ['a']);
});

test('a turn for own files does not cover a later change of the common files', async t => {
	const {clock, log, addSite} = simulateSites(1);
	addSite('a', 'site/conf').fails = true;
	await clock.advance(2 * RUN_MS);
	const b = Object.assign(addSite('b', 'b/conf'), {isDue: false});
	t.false(b.turn.take());
	await clock.until(() => !b.turn.isWaiting, RUN_MS, 'the turn is granted');
	Object.assign(b, {isDue: true, changes: ['b/conf', 'site/conf']});
	await clock.advance(4 * RUN_MS);
	t.deepEqual(log.ended, ['a']);
});

test('a follower of 0.6.0 shares the rollouts of nodes that may read all files of its hook', async t => {
	const {clock, log, addFollower, addSite} = simulateSites(1);
	Object.assign(addFollower('old', ['site'], ['site/**']), {isOldVersion: true, fails: true});
	await clock.advance(2 * RUN_MS);
	addSite('a', 'site/conf');
	addSite('b', 'b/conf');
	await clock.advance(4 * RUN_MS);
	t.deepEqual(log.ended, ['old', 'b']);
});

test('a summary of many changes fits into a request, and keeps the paths of a directory with few', async t => {
	const many = Array.from({length: 5000}, (_, i) => `large/${i}`);
	t.deepEqual(summarizePaths(toPaths(...many, 'sites', 'sites/a/conf', 'x')), ['large', 'sites/a/conf', 'x']);
	t.deepEqual(summarizePaths([]), []);
	await fc.assert(
		fc.property(
			fc.array(fc.stringMatching(/^[ab"]{1,40}(\/[ab\u00FF]{1,40}){0,3}$/), {size: 'large'}),
			names => {
				const summary = summarizePaths(toPaths(...names));
				const isCovered = (path: BytePath) =>
					summary.some(each => isWithin(path, each) || isWithin(each, path));
				return Buffer.byteLength(JSON.stringify(summary)) < 1600 && toPaths(...names).every(isCovered);
			},
		),
	);
});
