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
	largest: [],
};

const setUp = (report: Partial<typeof REPORT> = {}) => {
	const clock = new FakeClock();
	const client = new AbortController();
	const state = {
		/** Undefined while a writer is announced. */
		version: 1n as bigint | undefined,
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
		async readVersion() {
			await sleep(clock, 1);
			const id = state.version;
			if (id === undefined) return undefined;
			if (!state.isHealed) return {id};
			const prove = async (): Promise<boolean> => {
				state.proved.push(id);
				return state.onProof() || sleep(clock, 1000).then(() => false);
			};
			return {id, prove};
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
		isUnchanged: async ({id}: TreeSnapshot) => settle(snapshots.isUnchanged(id)),
		pass: async (ms: number) => settle(sleep(clock, ms)),
	};
};

test('freezes a current mirror until the client leaves, and later writes do not affect the snapshot', async t => {
	const {state, client, take, isUnchanged, pass} = setUp();
	const snapshot = await take();
	t.like(snapshot, {source: 'mirror', isConsistent: true, isOffline: false, entries: 3});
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
	t.like(await take(), {source: 'mirror', isConsistent: true});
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
		[{problem: 'too large'}, true, true],
		[{unreadable: 1}, true, true],
		[{}, false, true],
		[{}, true, false],
	] as const) {
		const {state, clock, take, isUnchanged} = setUp(report);
		state.onProof = () => isProved;
		const startMs = clock.now();
		const snapshot = await take(useMirror);
		t.is(clock.now() - startMs < WAIT_MS, isProved);
		t.like(snapshot, {source: 'filesystem', isConsistent: true});
		t.true(await isUnchanged(snapshot));
		state.version = 2n;
		t.false(await isUnchanged(snapshot));
	}
});

test('offers the mount while a server is down, and a loss of quorum breaks that snapshot', async t => {
	const {state, mirror, take, isUnchanged} = setUp();
	state.isHealed = false;
	const snapshot = await take();
	t.like(snapshot, {source: 'filesystem', fallbackReason: 'a config server is down or being healed'});
	t.true(await isUnchanged(snapshot));
	mirror.timesServed++;
	t.false(await isUnchanged(snapshot));
});

test('marks a snapshot as inconsistent if the writers never pause', async t => {
	const {state, take, isUnchanged} = setUp();
	state.version = undefined;
	const snapshot = await take();
	t.like(snapshot, {source: 'filesystem', isConsistent: false});
	t.false(await isUnchanged(snapshot));
});

test('without quorum, offers the mirror as of its last scan or change', async t => {
	const later = '2026-01-02T04:00:00.000Z';
	for (const [report, isConsistent, asOf] of [
		[{quiet: true}, true, CHECKED_AT],
		[{quiet: true, unreadable: 1}, false, CHECKED_AT],
		[{updatedAt: later}, false, later],
	] as const)
		t.like(await setUp({serving: true, ...report}).take(), {
			source: 'mirror',
			isOffline: true,
			isConsistent,
			asOf,
		});
});
