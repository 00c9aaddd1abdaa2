/** How remote journals drive the mirror. In a large cluster, the next full scan can be an hour away. */
import {execFileSync} from 'node:child_process';
import {renameSync} from 'node:fs';
import {open} from 'node:fs/promises';
import test, {type ExecutionContext} from 'ava';
import {Gate} from '../../../../src/membership/gate.ts';
import {DirtyQueue, createDirtyQueueBuffer} from '../../../../src/store/mirror/dirty-queue.ts';
import {type ClusterNode, Mirror} from '../../../../src/store/mirror/mirror.ts';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {TreeQuota} from '../../../../src/store/mirror/quota.ts';
import {readSeenMarks} from '../../../../src/store/mirror/seen-marks.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {times} from '../../../../src/system/times.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {ScratchMirror, until} from '../../../support/scratch-mirror.ts';
import {createStoreNode} from '../../../support/store-node.ts';

test('queues new records of any age with their inode numbers, and requests a full scan after a gap', async t => {
	const {directory} = new ScratchMirror(t);
	const changed = createDirtyQueueBuffer();
	const options = {
		directory,
		isHealed: () => true,
		onProblem: t.fail,
		readBasis: () => t.fail(),
		readJournals: () => t.fail(),
	};
	const overlay = {
		changed,
		quota: new TreeQuota(),
		serveMirror: () => undefined,
		serveMount: () => undefined,
	};
	const mirror = new Mirror(options, overlay, () => ({
		...createStoreNode(new Gate(), t.log),
		state: undefined,
		current: undefined,
		switching: {isDeferred: false},
		scaleInterval: ms => ms,
	}));
	// The cast: `applyRemoteRecords` reads only these fields of a record.
	const makeRecord = (name: string, agoMs: number) =>
		({errno: 0, timeMs: Date.now() - agoMs, path: Buffer.from(name), to: null}) as unknown as JournalRecord;
	mirror.applyRemoteRecords([makeRecord('past', 600_000), makeRecord('recent', 1000)], false);
	mirror.applyRemoteRecords([makeRecord('while partitioned', 600_000)], true);
	mirror.requestFullScan();
	const inodes = ['00000000000000a1', '00000000000000b2', '00000000000000c3'] as const;
	mirror.applyRemoteRecords(
		[{...makeRecord('from', 0), operation: 'rename', to: Buffer.from('to'), errno: 5, inodes}],
		true,
	);
	const {changes, next} = new DirtyQueue(changed).readFrom(0)!;
	const transaction = {id: 'id', top: 'app/conf', changes: 5000};
	const records = Array.from(
		{length: transaction.changes},
		(_, i) => ({...makeRecord(`app/conf/${i}/file`, 0), transaction}) as JournalRecord,
	);
	for (const part of [records.slice(0, 400), records.slice(400)]) mirror.applyRemoteRecords(part, true);
	t.like(
		new DirtyQueue(changed).readFrom(next),
		{changes: [{path: 'app/conf', isRenamed: true}], next: next + 1},
		'a large transaction does not overflow the queue',
	);
	await mirror.stop();
	t.deepEqual(
		changes.slice(0, 3).map(({path}) => path),
		['recent', 'while partitioned', null],
	);
	t.deepEqual(
		changes.slice(3).map(({path, file, directory, isRenamed}) => [path, file, directory, isRenamed]),
		[
			['from', 0xa1n, 0n, false],
			['from', 0n, 0xb2n, true],
			['to', 0n, 0xc3n, true],
		],
		'a failed request may have had an effect',
	);
});

test('checks the mirror between decisions of the control loop, and only while the mount is verified', async t => {
	const {directory, tree} = new ScratchMirror(t);
	const clock = new FakeClock();
	const set = {filesystemId: 'a', servers: []};
	// Cast: the mirror needs only the lineage of the server set.
	const node = {
		...createStoreNode(new Gate(), t.log, clock),
		state: {set},
		current: {path: tree, generation: 1, set},
		switching: {isDeferred: false},
		scaleInterval: (ms: number) => ms,
	} as unknown as ClusterNode;
	let checks = 0;
	const options = {
		directory,
		isHealed: () => true,
		onProblem: t.log,
		readBasis: async () => Promise.resolve({scanStamp: BigInt(++checks), syncEpoch: 1, isIdle: true}),
		readJournals: async () => Promise.resolve(),
	};
	const overlay = {
		changed: createDirtyQueueBuffer(),
		quota: new TreeQuota(),
		serveMirror: () => undefined,
		serveMount: () => undefined,
	};
	const mirror = new Mirror(options, overlay, () => node);
	t.teardown(async () => mirror.stop());
	mirror.tick(true, 3, false);
	await clock.advance(25_000);
	t.is(checks, 3);
	mirror.tick(false, 3, false);
	await clock.advance(60_000);
	t.is(checks, 3);
	mirror.tick(true, 3, false);
	await clock.advance(0);
	t.is(checks, 4);
});

/** Creates a mirror that follows no mount, and has a clock that stands still. */
const createIdleMirror = (t: ExecutionContext, readJournals: () => Promise<void>) => {
	const [{directory}, clock, changed] = [new ScratchMirror(t), new FakeClock(), createDirtyQueueBuffer()];
	const node = {
		...createStoreNode(new Gate(), t.log, clock),
		state: undefined,
		current: undefined,
		switching: {isDeferred: false},
		scaleInterval: (ms: number) => ms,
	};
	const options = {
		directory,
		isHealed: () => true,
		onProblem: t.fail,
		readBasis: () => t.fail(),
		readJournals,
	};
	const overlay = {changed, quota: new TreeQuota(), serveMirror: () => t.fail(), serveMount: () => t.fail()};
	const mirror = new Mirror(options, overlay, () => node);
	return {mirror, directory, clock, queue: new DirtyQueue(changed)};
};

const markFile = async (mirror: Mirror, file: bigint): Promise<unknown> =>
	mirror.handleSeen({kind: 'mark', marks: [{key: file, file, path: null, directory: 0n}]});

test('replies once a mark is on disk, and waits only once for a stalled disk', async t => {
	const working = createIdleMirror(t, () => t.fail());
	await markFile(working.mirror, 7n);
	t.true(readSeenMarks(working.directory)(7n));

	const {mirror, directory, clock} = createIdleMirror(t, () => t.fail());
	// Opening a FIFO blocks until it has a reader.
	execFileSync('mkfifo', [`${directory}.seen`]);
	const first = markFile(mirror, 7n);
	await clock.advance(times.markWaitMs);
	t.deepEqual([await first, await markFile(mirror, 8n)], [0, 0]);
	renameSync(`${directory}.seen`, `${directory}.fifo`);
	await using _reader = await open(`${directory}.fifo`, 'r+');
	await until('the marks are written', () => [7n, 8n].every(readSeenMarks(directory)));
});

test('fails a read whose transaction may be unknown, but marks everything instead during the first read of the journals', async t => {
	const lost = createIdleMirror(t, async () => Promise.reject(new HekafsError('HEKAFS_MOUNT_LOST', 'lost')));
	t.is(await lost.mirror.handleSeen({kind: 'commits'}), Errno.ENOTCONN);

	const {mirror, directory, clock, queue} = createIdleMirror(t, async () => new Promise(() => undefined));
	const reply = mirror.handleSeen({kind: 'commits'});
	await clock.advance(times.markWaitMs);
	t.deepEqual(
		[await reply, readSeenMarks(directory)(7n), queue.lacksSeenChanges],
		[Errno.EAGAIN, true, true],
	);
});
