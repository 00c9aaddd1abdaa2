/** Rollouts of three members and their followers, on a simulated clock and network. */
import test from 'ava';
import {HookTurn, NO_TURN, type TurnPeers} from '../../../../src/delivery/rollout/hook-turn.ts';
import {TurnRelay} from '../../../../src/delivery/rollout/turn-relay.ts';
import {TurnTable} from '../../../../src/delivery/rollout/turn-table.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {times} from '../../../../src/system/times.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock, SeededRandom} from '../../../support/fake-clock.ts';
import {toPaths} from '../../../support/follower-trees.ts';

const [MEMBERS, FOLLOWERS, RUN_MS] = [3, 20, 10];
const WEB = toPaths('web');

interface Variant {
	readonly parallel?: number;
	/** `off`: the last member never responds. `back`: it takes part, but the others still count it as off. */
	readonly last?: 'off' | 'back';
	/** Whether the first member and its followers wake no node and are not woken, as in 0.6.0. */
	readonly isMixed?: boolean;
}

/** Gives all nodes a release at about the same time. Returns the duration, and the most runs at once that lacked a proof. */
const rollOut = async (seed: number, {parallel, last, isMixed = false}: Variant) => {
	const [clock, random] = [new FakeClock(), new SeededRandom(seed)];
	const log = {errors: [] as string[], running: 0, ended: 0, peak: 0, ms: 0};
	const [tasks, startMs] = [new TaskRunner(clock, text => log.errors.push(text)), clock.now()];
	const ids = Array.from({length: MEMBERS}, (_, i) => `m${i}` as NodeUuid);
	const up = last === 'off' ? ids.slice(0, -1) : ids;
	const turns = new Map<NodeUuid, HookTurn>();
	const isOld = (member: NodeUuid): boolean => isMixed && member === ids[0];
	const call = async <T>(member: NodeUuid, handle: () => T | Promise<T>): Promise<T> => {
		await sleep(clock, up.includes(member) ? random.below(4) : times.turnLostMs);
		const reply = await handle();
		await sleep(clock, random.below(4));
		return reply;
	};
	const createRelay = (self: NodeUuid): TurnRelay =>
		new TurnRelay(
			{
				self,
				tasks,
				source: {getMount: () => ({})},
				listGrants: () => [{id: 'g'}],
				listPeers: () => up.filter(id => id !== self),
				client: {
					sendOnce: async (peer, _path, body) =>
						call(peer, () => relays.get(peer)!.exchange(body as never) as never),
				},
				hooks: {
					get all() {
						return [{name: 'h', patterns: ['web/*'], turn: turns.get(self)}] as never;
					},
					getTurn: () => turns.get(self)!.respond(self, undefined),
				},
			},
			id => id.startsWith(self) && !isOld(self) && turns.get(id)!.wake(),
		);
	const relays: Map<NodeUuid, TurnRelay> = new Map(up.map(id => [id, createRelay(id)]));
	const addNode = (
		self: NodeUuid,
		member: NodeUuid,
		peers: Omit<TurnPeers, 'self' | 'tasks' | 'canRun'>,
	): void => {
		const hook = {
			...{parallel, patterns: ['web/*'], release: 'old', isCurrent: true, limitMs: 60_000},
			...{isOrigin: false, hasFailed: false, isForced: false},
			listChanges: () => (hook.isCurrent ? [] : WEB),
		};
		let isDue = false;
		const start = (): void => {
			if (!isDue || !turn.take()) return;
			isDue = false;
			log.running++;
			if (parallel !== undefined || log.ended === 0) log.peak = Math.max(log.peak, log.running);
			clock.after(RUN_MS, () => {
				[log.running, log.ended, log.ms] = [log.running - 1, log.ended + 1, clock.now() - startMs];
				hook.isCurrent = true;
				turn.release();
			});
		};
		const turn = new HookTurn('h', {...peers, self, tasks, canRun: () => true}, () => hook, start);
		if (isOld(member)) turn.wake = () => undefined;
		turns.set(self, turn);
		clock.after(random.below(5), () => {
			[isDue, hook.release, hook.isCurrent] = [true, 'new', false];
			start();
		});
	};
	for (const [self, relay] of relays)
		addNode(self, self, {
			list: () =>
				ids
					.filter(uuid => uuid !== self)
					.map(uuid => (last && uuid === ids.at(-1) ? {uuid, answers: false, isOff: true} : {uuid})),
			ask: async (peer, _hook, claim) => call(peer, () => turns.get(peer)?.respond(self, claim) ?? null),
			relay: relay.relay,
			wakeOthers: hook => isOld(self) || relay.wakeOthers(hook),
		});
	for (let i = 0; i < FOLLOWERS; i++) {
		const member = up[i % up.length]!;
		const node = `${member}f${i}` as NodeUuid;
		addNode(node, member, {
			isFollower: true,
			list: () => [],
			ask: async () => Promise.resolve(null),
			async relay(hook, state, {changes}) {
				const record = {
					node,
					grant: 'g',
					hook,
					state,
					changes,
					scope: WEB,
					readable: WEB,
					sequence: clock.now(),
				};
				return call(member, async () => relays.get(member)!.addFollowerTurn(record, parallel));
			},
		});
	}
	await clock.until(() => log.ended === turns.size, 60_000, 'all nodes have run the hook');
	return log;
};

const SEEDS = [1, 2, 3, 4, 5];

for (const [title, variant] of Object.entries<Variant>({'all up': {}, 'a member off': {last: 'off'}}))
	test(`a rollout to members and followers waits for no poll (${title})`, async t => {
		for (const seed of SEEDS) {
			const log = await rollOut(seed, variant);
			t.like(log, {peak: 1, errors: []});
			t.true(log.ms < times.turnPollMs, `${log.ms} ms`);
		}
	});

test('the limit holds beside nodes that are not woken, and beside a member that wrongly counts as off', async t => {
	for (const variant of [{isMixed: true}, {last: 'back'}] as const)
		for (const limit of [{}, {parallel: 1}, {parallel: 2}])
			for (const seed of SEEDS) {
				const {peak, errors} = await rollOut(seed, {...variant, ...limit});
				t.deepEqual(errors, []);
				t.true(peak <= (limit.parallel ?? 1));
			}
});

test('a success wakes only the followers that share its rollout, and each of them once', t => {
	const table = new TurnTable(
		() => 0,
		() => true,
	);
	const woken: string[] = [];
	table.onRoom = (_hook, followers) => woken.push(...followers);
	const add = (node: string, directory: string, isCurrent: boolean): void => {
		const paths = toPaths(directory);
		const record = {
			node: node as NodeUuid,
			grant: node,
			hook: 'h',
			sequence: 0,
			scope: paths,
			readable: paths,
		};
		table.add({...record, state: {...NO_TURN, isCurrent}});
	};
	for (const directory of ['web', 'db']) add(directory, directory, false);
	for (const node of ['first', 'second']) add(node, 'web', true);
	t.deepEqual(woken, ['web']);
});
