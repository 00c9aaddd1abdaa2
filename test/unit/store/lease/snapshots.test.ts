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

const setUp = (report: Partial<typeof REPORT> = {}) => {
	const clock = new FakeClock();
	const client = new AbortController();
	const state = {
		/** Undefined while a writer is announced. */
		version: 1n as bigint | undefined,
		basis: '',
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
		isDiskFailing: false,
		timesServed: 0,
		scanNowIfNeeded: () => void (state.scanStartMs ??= clock.now()),
		catchUp: () => () => state.onProof(),
		report: () => ({...REPORT, ...report}),
		async whileFrozen<T>(use: () => Promise<T>) {
			state.isFrozen = true;
			return use().finally(() => (state.isFrozen = false));
		},
	};
	const snapshots = new Snapshots({
		clock,
		mirrorDirectory: '/mirror',
		mirror: () => mirror,
		mount: () => ({path: '/private', generation: 1}),
		async holdAll() {
			await sleep(clock, 1);
			state.isHeld = true;
			return {
				[Symbol.dispose]: () => void (state.isHeld = false),
				readJournals: async () => Promise.resolve(true),
			};
		},
		async readVersion() {
			await sleep(clock, 1);
			const {version: id, basis} = state;
			if (id === undefined || (state.isBusy && !state.isHeld)) return undefined;
			if (!state.isHealed) return {id, basis};
			const prove = async (): Promise<boolean> => {
				state.proved.push(id);
				return state.onProof() || sleep(clock, 1000).then(() => false);
			};
			return {id, basis, prove};
		},
	});
	const settle = async <T>(work: Promise<T>): Promise<T> => clock.settled(work, 2 * FREEZE_MAX_MS);
	return {
		state,
		mirror,
		clock,
		client,
		take: async (useMirror = true) =>
			settle(
				new Promise<TreeSnapshot>(
					send =>
						void snapshots.serve(
							{waitMs: WAIT_MS, useMirror},
							{send, progress: () => undefined, signal: client.signal},
						),
				),
			),
		isUnchanged: async ({id}: TreeSnapshot) => (await settle(snapshots.check(id))).kind === 'consistent',
		check: async ({id}: TreeSnapshot) => settle(snapshots.check(id)),
		snapshots,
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

test('offers the mount if the mirror is unusable or stays behind, until the tree changes', async t => {
	for (const [report, useMirror, isProved] of [
		[{problem: 'ENOSPC'}, true, true],
		[{unreadable: 1}, true, true],
		[{}, false, true],
		[{}, true, false],
	] as const) {
		const {state, clock, take, isUnchanged} = setUp(report);
		state.onProof = () => isProved;
		const startMs = clock.now();
		const snapshot = await take(useMirror);
		t.is(clock.now() - startMs < WAIT_MS, isProved);
		t.like(snapshot, {source: 'filesystem', problem: undefined});
		t.true(await isUnchanged(snapshot));
		state.version = 2n;
		t.false(await isUnchanged(snapshot));
	}
});

test('offers the mount during a heal, and a loss of quorum breaks that snapshot', async t => {
	const {state, mirror, take, isUnchanged} = setUp();
	state.isHealed = false;
	const snapshot = await take();
	t.like(snapshot, {source: 'filesystem', fallbackReason: 'a config server is being healed'});
	t.true(await isUnchanged(snapshot));
	mirror.timesServed++;
	t.false(await isUnchanged(snapshot));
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

test('holds writers that never pause, but not while the client reads the whole tree', async t => {
	for (const useMirror of [true, false]) {
		const {state, take} = setUp();
		state.isBusy = true;
		t.like(await take(useMirror), {source: useMirror ? 'mirror' : 'filesystem', problem: undefined});
		t.false(state.isHeld);
	}
});

test('holds the writers while the client reads the changes, unless the journals may lack some', async t => {
	const {state, snapshots, take, check} = setUp();
	state.isBusy = true;
	const snapshot = await take(false);
	for (const loseChanges of [() => snapshots.noteRecords(undefined), () => (state.basis = 'healed')]) {
		loseChanges();
		t.deepEqual([await check(snapshot), state.isHeld], [{kind: 'unknown'}, false]);
	}
	t.like([await check(snapshot), state.isHeld], [{kind: 'changed', directory: '/private'}, true]);
	t.like([await check(snapshot), state.isHeld], [{kind: 'consistent'}, false]);
});
