/** Which source a backup gets, and when that source counts as consistent. */
import test from 'ava';
import {FREEZE_MAX_MS, type TreeSnapshot, Snapshots} from '../../../../src/store/lease/snapshots.ts';
import {type StatusReport} from '../../../../src/membership/report.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const WAIT_MS = 5000;
const CHECKED_AT = '2026-01-02T03:04:05.000Z';
const REPORT: NonNullable<StatusReport['mirror']> = {
	serving: false,
	checkedAt: CHECKED_AT,
	updatedAt: CHECKED_AT,
	ageSeconds: 0,
	files: 3,
	bytes: 0,
	quiet: false,
	complete: true,
	unreadable: 0,
	lookMs: 0,
	problem: null,
};

const setUp = (report: Partial<typeof REPORT> = {}, hasMirror = true) => {
	const clock = new FakeClock();
	const client = new AbortController();
	const state = {
		/** Undefined while a writer is announced. */
		version: 1n as bigint | undefined,
		holds: 0,
		fullScans: 0,
		areJournalsComplete: true,
		isHeld: false,
		/** Whether a writer is announced except during a hold. */
		isBusy: false,
		isFrozen: false,
		isHealed: true,
		scanStartMs: undefined as number | undefined,
		proved: [] as bigint[],
		onProof: (): boolean => true,
	};
	const mirror = {
		obstacle: undefined as string | undefined,
		requestFullScan: () => void (state.fullScans += 1),
		scanNowIfNeeded: () => void (state.scanStartMs ??= clock.now()),
		catchUp: () => () => (report.unreadable ?? 0) > 0 || state.onProof(),
		report: () => ({...REPORT, ...report}),
		async whileFrozen<T>(use: () => Promise<T>) {
			state.isFrozen = true;
			return use().finally(() => (state.isFrozen = false));
		},
	};
	const snapshots = new Snapshots({
		clock,
		mirrorDirectory: '/mirror',
		mirror: () => (hasMirror ? mirror : undefined),
		getBacking: () => '/backing',
		async holdAll() {
			await sleep(clock, 1);
			state.isHeld = true;
			state.holds++;
			return {
				[Symbol.dispose]: () => void (state.isHeld = false),
				readJournals: async () => Promise.resolve(state.areJournalsComplete),
			};
		},
		async readVersion() {
			await sleep(clock, 1);
			const {version: id} = state;
			if (id === undefined || (state.isBusy && !state.isHeld)) return undefined;
			const prove = async (): Promise<boolean> => {
				state.proved.push(id);
				return state.onProof() || sleep(clock, 1000).then(() => false);
			};
			return {id, isInSync: state.isHealed, prove};
		},
	});
	const settle = async <T>(work: Promise<T>): Promise<T> => clock.settled(work, 2 * FREEZE_MAX_MS);
	return {
		state,
		mirror,
		clock,
		client,
		take: async (rescan = false, waitMs = WAIT_MS) =>
			settle(
				new Promise<TreeSnapshot>(
					send =>
						void snapshots.serve({waitMs, rescan}, {send, progress: () => undefined, signal: client.signal}),
				),
			),
		isUnchanged: async ({id}: TreeSnapshot) => (await settle(snapshots.check(id))).kind === 'consistent',
		pass: async (ms: number) => settle(sleep(clock, ms)),
	};
};

test('freezes a current mirror until the client leaves, and later writes do not affect the snapshot', async t => {
	const {state, client, take, isUnchanged, pass} = setUp();
	const snapshot = await take();
	t.like(snapshot, {source: 'mirror', problem: undefined, isOffline: false, entries: 3});
	state.version = 2n;
	t.true(state.isFrozen);
	t.true(await isUnchanged(snapshot));
	client.abort();
	await pass(1);
	t.false(state.isFrozen);
	t.false(await isUnchanged(snapshot));
});

test('proves the mirror again if a writer came between the proof and the freeze', async t => {
	const {state, take} = setUp();
	state.onProof = () => {
		state.version = 2n;
		return true;
	};
	t.like(await take(), {source: 'mirror'});
	t.deepEqual(state.proved, [1n, 2n]);
});

test('starts the scan that the mirror needs, and waits for it even beyond the time for writers', async t => {
	const {state, clock, take} = setUp();
	state.onProof = () => clock.now() > (state.scanStartMs ?? Infinity) + 10 * WAIT_MS;
	t.like(await take(), {source: 'mirror', problem: undefined});
});

test('releases the mirror of a client that is stuck, and reports its snapshot as broken', async t => {
	const {state, take, isUnchanged, pass} = setUp();
	const snapshot = await take();
	await pass(FREEZE_MAX_MS + 1);
	t.false(state.isFrozen);
	t.false(await isUnchanged(snapshot));
});

test('says at once that the mirror is unusable, and holds no writer', async t => {
	const {state, mirror, take} = setUp();
	mirror.obstacle = 'its disk is failing';
	t.like(await take(), {
		source: 'filesystem',
		mirrorDirectory: undefined,
		problem: "this node's mirror cannot be used: its disk is failing",
	});
	t.is(state.holds, 0);
});

test('waits for files that the mirror cannot read, and holds the writers less and less often', async t => {
	const {state, take} = setUp({unreadable: 1});
	state.onProof = () => false;
	t.like(await take(false, 120_000), {
		source: 'filesystem',
		problem: "this node's mirror lacks files that cannot be read",
	});
	t.true(state.holds < 20, `${state.holds} holds`);
	state.onProof = () => true;
	t.like(await take(), {source: 'mirror', problem: undefined});
});

test('scans the mirror once during a heal, and if the client has found it damaged', async t => {
	for (const [isHealed, rescan, fullScans] of [
		[true, false, 0],
		[false, false, 1],
		[true, true, 1],
	] as const) {
		const {state, take} = setUp();
		state.isHealed = isHealed;
		state.onProof = () => state.proved.length > 1 || !state.isHeld;
		t.like(await take(rescan), {source: 'mirror', problem: undefined});
		t.is(state.fullScans, fullScans);
	}
});

test("takes no snapshot while a heal hides a writer's records", async t => {
	const {state, take} = setUp();
	state.areJournalsComplete = false;
	t.like(await take(), {source: 'filesystem', problem: "a writer's journal has yet to be healed"});
});

test('marks a snapshot as inconsistent if a writer cannot be held', async t => {
	const {state, take, isUnchanged} = setUp();
	state.version = undefined;
	const snapshot = await take();
	t.like(snapshot, {source: 'filesystem', problem: 'a writer has not paused'});
	t.false(await isUnchanged(snapshot));
});

test('without quorum, offers the mirror as of its last scan or change', async t => {
	const later = '2026-01-02T04:00:00.000Z';
	for (const [report, isConsistent, asOf] of [
		[{quiet: true}, true, CHECKED_AT],
		[{quiet: true, unreadable: 1}, false, CHECKED_AT],
		[{updatedAt: later}, false, later],
	] as const) {
		const snapshot = await setUp({serving: true, ...report}).take();
		t.like(snapshot, {source: 'mirror', isOffline: true, asOf});
		t.is(snapshot.problem === undefined, isConsistent);
	}
});

test('holds writers that never pause, but not while the client reads the mirror', async t => {
	const {state, take} = setUp();
	state.isBusy = true;
	t.like(await take(), {source: 'mirror', problem: undefined});
	t.false(state.isHeld);
});

test('holds the writers while the client reads a local backend, and notices a change after the hold', async t => {
	const {state, client, take, isUnchanged, pass} = setUp({}, false);
	const snapshot = await take();
	t.like(snapshot, {source: 'filesystem', directory: '/backing', problem: undefined});
	t.deepEqual([await isUnchanged(snapshot), state.isHeld], [true, true]);
	state.version = 2n;
	t.false(await isUnchanged(snapshot));
	client.abort();
	await pass(1);
	t.false(state.isHeld);
});
