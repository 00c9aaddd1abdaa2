/** How long a writer or a transaction waits after it has set a new version. */
import test from 'ava';
import {type NodeUuid, parseNodeUuid} from '../../../../src/membership/ids.ts';
import {BARRIER_CHECK_MS, LEASE_MARGIN_MS, LEASE_MS} from '../../../../src/store/lease/protocol.ts';
import {
	LeaseRecall,
	RECALL_BACKOFF_MS,
	RECALL_COST_MS,
	type RecallCause,
} from '../../../../src/store/lease/recall.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const [SCOPE, LAYOUT, VERSION] = [10, 5, 7n];
const ROUND_TRIP_MS = 2;
const BARRIER_MS = BARRIER_CHECK_MS + LEASE_MARGIN_MS;

const setUp = async (size = 3) => {
	const clock = new FakeClock();
	const uuids = Array.from({length: size}, (_, i) =>
		parseNodeUuid(`${String(i + 1).padStart(8, '0')}-0000-4000-8000-000000000000`)!,
	);
	const asked: NodeUuid[] = [];
	const start = (self: NodeUuid) => {
		const table = new LeaseTable(createLeaseBuffer(), clock.now);
		table.setCoverage({version: VERSION, layout: LAYOUT, foreign: [], outdated: []});
		const state = {digest: 'a', isDown: false, isOld: false, delayMs: ROUND_TRIP_MS};
		const recall: LeaseRecall = new LeaseRecall({
			clock,
			getTable: () => table,
			members: {
				listOthers: () => uuids.filter(uuid => uuid !== self),
				isDown: uuid => nodes[uuids.indexOf(uuid)]!.state.isDown,
				getDigest: () => state.digest,
			},
			async send(uuid, request) {
				const peer = nodes[uuids.indexOf(uuid)]!;
				asked.push(uuid);
				await sleep(clock, peer.state.delayMs);
				if (peer.state.isOld) throw new HekafsError('HEKAFS_PEER_INVALID', 'path not found');
				return peer.recall.handle(request);
			},
		});
		return {table, state, recall, acquire: () => table.check(SCOPE, LAYOUT, () => VERSION)};
	};
	const nodes: Array<ReturnType<typeof start>> = uuids.map(start);
	await clock.advance(1000);
	const measure = async (cause: RecallCause): Promise<number> => {
		const startMs = clock.now();
		const waited = nodes[0]!.recall.wait(cause).then(() => clock.now() - startMs);
		await clock.advance(BARRIER_MS);
		return waited;
	};
	const restart = (i: number) => (nodes[i] = start(uuids[i]!));
	return {clock, own: nodes[0]!, peer: nodes.at(-1)!, asked, measure, restart};
};

test('a recall waits one round trip without leases, and otherwise until the last one ends', async t => {
	const {clock, peer, measure} = await setUp();
	for (const cause of ['scopes', 'tree', 'barrier'] as const) {
		t.is(await measure(cause), ROUND_TRIP_MS);
		peer.acquire();
		await clock.advance(12);
		t.is(await measure(cause), LEASE_MS - 12);
	}
});

test("only a change through this node's kernel ignores that kernel's cache", async t => {
	const {own, measure} = await setUp(1);
	const waits = [];
	for (const cause of ['scopes', 'tree', 'barrier'] as const) {
		own.acquire();
		waits.push(await measure(cause));
	}
	t.deepEqual(waits, [0, LEASE_MS, LEASE_MS]);
});

test('a recall waits for the files that any node has just opened from its mirror', async t => {
	const {clock, own, peer, measure} = await setUp();
	for (const {table} of [own, peer]) {
		table.noteOpen();
		await clock.advance(5);
		t.is(await measure('scopes'), LEASE_MS - 5);
	}
});

test('a recalled check gives no lease, even if it was under way', t => {
	const clock = {nowMs: 1000};
	const table = new LeaseTable(createLeaseBuffer(), () => clock.nowMs++);
	table.setCoverage({version: VERSION, layout: LAYOUT, foreign: [], outdated: []});
	const lease = table.check(SCOPE, LAYOUT, () => {
		table.recall();
		return VERSION;
	});
	t.deepEqual([lease.source, table.getLease(SCOPE, LAYOUT)?.source], ['uncached', 'uncached']);
	t.is(table.check(SCOPE, LAYOUT, () => VERSION).source, 'mirror');
});

test('only a barrier recalls the checks for barriers, on all nodes', async t => {
	const {clock, own, peer, measure} = await setUp();
	const tables = [own.table.barriers, peer.table.barriers];
	for (const table of tables) table.recordListing(VERSION, clock.now() - 1, []);
	await measure('tree');
	t.true(tables.every(table => table.isCurrent(0) && table.barredAtMs === 0));
	await measure('barrier');
	t.true(tables.every(table => !table.isCurrent(0) && table.barredAtMs > 0));
});

test('a new process reports the leases that its predecessor may have had', async t => {
	const {measure, restart} = await setUp();
	restart(1);
	t.is(await measure('scopes'), LEASE_MS);
});

for (const [title, fault] of Object.entries({
	'is silent': {delayMs: 10_000},
	'has another keyring': {digest: 'b'},
	'is down': {isDown: true},
	'lacks the request': {isOld: true},
}))
	test(`a recall waits in full, and no longer, if a member ${title}`, async t => {
		const {peer, measure} = await setUp();
		Object.assign(peer.state, fault);
		t.deepEqual([await measure('barrier'), await measure('scopes')], [BARRIER_MS, LEASE_MS]);
	});

test('sends no recall while a member is down, or has just failed to reply', async t => {
	const {clock, peer, asked, measure} = await setUp(2);
	peer.state.isDown = true;
	await measure('scopes');
	t.is(asked.length, 0);
	Object.assign(peer.state, {isDown: false, isOld: true});
	await measure('scopes');
	peer.state.isOld = false;
	t.deepEqual([await measure('scopes'), asked.length], [LEASE_MS, 1]);
	await clock.advance(RECALL_BACKOFF_MS);
	t.is(await measure('scopes'), ROUND_TRIP_MS);
});

test('sends no recall if the requests would cost more than the wait', async t => {
	const {asked, measure} = await setUp(Math.ceil(LEASE_MS / RECALL_COST_MS) + 2);
	t.deepEqual([await measure('scopes'), asked.length], [LEASE_MS, 0]);
	t.is(await measure('barrier'), ROUND_TRIP_MS);
});
