/** The lease that a node's threads share. */
import {once} from 'node:events';
import {Worker} from 'node:worker_threads';
import test from 'ava';
import {
	LEASE_MARGIN_MS,
	LEASE_MS,
	computeTreeVersion,
	WHOLE_TREE,
} from '../../../../src/store/lease/protocol.ts';
import {LeaseTable, type Lease, createLeaseBuffer} from '../../../../src/store/lease/table.ts';

const USABLE_MS = LEASE_MS - LEASE_MARGIN_MS;
const [SCOPE, OTHER, LAYOUT, VERSION] = [10, 11, 5, 7n];
const COVERAGE = {version: VERSION, layout: LAYOUT, foreign: [OTHER], outdated: [OTHER]};

const setUp = () => {
	const [buffer, time] = [createLeaseBuffer(), {nowMs: 1000}];
	const table = new LeaseTable(buffer, () => time.nowMs);
	table.setCoverage(COVERAGE);
	const check = (takesMs: number, version = VERSION): Lease =>
		table.check(SCOPE, LAYOUT, () => {
			time.nowMs += takesMs;
			return version;
		});
	return {buffer, time, table, check};
};

test('shares a lease between threads, and measures it from the start of its check', t => {
	const {buffer, time, check} = setUp();
	const other = new LeaseTable(buffer, () => time.nowMs);
	t.is(other.getLease(SCOPE, LAYOUT), undefined);
	check(USABLE_MS - 1);
	t.like(other.getLease(SCOPE, LAYOUT), {source: 'mirror', endMs: 1000 + USABLE_MS});
	time.nowMs++;
	t.is(other.getLease(SCOPE, LAYOUT), undefined);
});

test("waits for another thread's check instead of making its own", async t => {
	const {buffer, table} = setUp();
	const isChecking = new Int32Array(new SharedArrayBuffer(4));
	const url = import.meta.resolve('../../../../src/store/lease/table.js');
	// The worker's clock is a minute ahead, so that the wait for its check cannot time out on a slow machine.
	const script = `const {buffer, isChecking, url} = require('node:worker_threads').workerData;
		import(url).then(({LeaseTable}) => new LeaseTable(buffer, () => 61_000).check(${SCOPE}, ${LAYOUT}, () => {
			Atomics.store(isChecking, 0, 1);
			Atomics.notify(isChecking, 0);
			Atomics.wait(isChecking, 0, 1, 60_000);
			return ${VERSION}n;
		}));`;
	const exited = once(new Worker(script, {eval: true, workerData: {buffer, isChecking, url}}), 'exit');
	await Atomics.waitAsync(isChecking, 0, 0).value;
	// The check completes once this thread has found it under way.
	const waiting = new LeaseTable(buffer, () => {
		Atomics.store(isChecking, 0, 2);
		Atomics.notify(isChecking, 0);
		return 1000;
	});
	t.is(waiting.check(SCOPE, LAYOUT, () => t.fail('a second check')).source, 'mirror');
	await exited;
	t.is(table.getLease(SCOPE, LAYOUT)?.source, 'mirror');
});

test('a slow check serves its own request, and is followed by a pause only if it has granted nothing', t => {
	const {table, check} = setUp();
	t.is(check(2 * USABLE_MS).source, 'mirror');
	t.is(table.getLease(SCOPE, LAYOUT), undefined);
	t.is(check(2 * USABLE_MS, VERSION + 1n).source, 'uncached');
	t.is(table.getLease(SCOPE, LAYOUT)?.source, 'uncached');
	table.setCoverage({...COVERAGE, version: VERSION + 1n});
	t.is(table.getLease(SCOPE, LAYOUT), undefined);
});

test("needs no check in another node's scope, and distrusts a scope from another layout", t => {
	const {table, check} = setUp();
	t.is(table.getLease(OTHER, LAYOUT)?.source, 'uncached');
	check(0);
	t.is(table.getLease(SCOPE, LAYOUT - 1)?.source, 'uncached');
	t.is(table.getLease(WHOLE_TREE, LAYOUT)?.source, 'uncached');
});

test('excludes the whole tree if there are too many scopes', t => {
	const {table, check} = setUp();
	table.setCoverage({...COVERAGE, outdated: Array.from({length: 1000}, (_, i) => OTHER + i)});
	t.is(check(0).source, 'lease');
});

test('the version of the tree depends on both times and the sync epoch, and is void without an epoch', t => {
	const state = {version: 1n, scanStamp: 1n};
	const versions = [state, {...state, version: 2n}, {...state, scanStamp: 2n}].map(each =>
		computeTreeVersion(each, 1),
	);
	t.is(new Set([0n, ...versions, computeTreeVersion(state, 2)]).size, 5);
	t.is(computeTreeVersion(state, 0), 0n);
});

test('a request for the stamps is alone only if all earlier ones have ended', t => {
	const {table} = setUp();
	const requests = [table.trackStampRequest(), table.trackStampRequest()];
	for (const request of requests) request[Symbol.dispose]();
	t.deepEqual(
		[...requests, table.trackStampRequest()].map(({isAlone}) => isAlone),
		[true, false, true],
	);
});
