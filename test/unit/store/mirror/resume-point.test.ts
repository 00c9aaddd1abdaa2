/** A restart from a resume point. A file that changes without a record shows whether a full scan has run. */
import * as fs from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import {Gate} from '../../../../src/membership/gate.ts';
import {createDirtyQueueBuffer, DirtyQueue} from '../../../../src/store/mirror/dirty-queue.ts';
import {LISTED_MIN_ENTRIES} from '../../../../src/store/mirror/listings.ts';
import {type ClusterNode, Mirror, type MirrorOptions} from '../../../../src/store/mirror/mirror.ts';
import {TreeQuota} from '../../../../src/store/mirror/quota.ts';
import {addChecksum, stripChecksum} from '../../../../src/store/mirror/record.ts';
import {
	haveServersKeptRunning,
	type ResumePoint,
	saveResumePoint,
	takeResumePoint,
} from '../../../../src/store/mirror/resume-point.ts';
import {readSeenMarks} from '../../../../src/store/mirror/seen-marks.ts';
import {computeSetId} from '../../../../src/membership/server-set.ts';
import {formatIno} from '../../../../src/system/backing/files.ts';
import {systemClock} from '../../../../src/system/util/coalescing-clock.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {ScratchMirror, until} from '../../../support/scratch-mirror.ts';
import {generationOf, setOf, uuidOf} from '../../../support/sets.ts';
import {createStoreNode} from '../../../support/store-node.ts';

const SET = setOf(3, [1, 2, 3]);
const STAMP = 7n;
const JOURNALS = {
	frames: new Map(),
	ownCounter: 0,
	vector: new Map(),
	gaps: {last: new Map(), runs: new Map()},
};

/** Creates the mirror of one process, whose time stands still. `connect` gives it a mount, with heals that have yet to be counted. */
const createProcess = (t: ExecutionContext, scratch: ScratchMirror, more: Partial<MirrorOptions> = {}) => {
	const [gate, changed, quota] = [new Gate(undefined, () => 0), createDirtyQueueBuffer(), new TreeQuota()];
	const time = {nowMs: 1};
	const clock = {...systemClock, now: () => time.nowMs};
	// Cast: the mirror needs only the server set of the node's state.
	const node = {
		...createStoreNode(gate, t.log, clock),
		state: {set: SET},
		current: {path: scratch.tree, generation: 1, set: SET},
		switching: {isDeferred: false},
		scaleInterval: (ms: number) => ms,
	} as unknown as ClusterNode;
	const options: MirrorOptions = {
		directory: scratch.directory,
		isHealed: () => true,
		onProblem: t.log,
		readBasis: async () => Promise.resolve({scanStamp: STAMP, syncEpoch: gate.syncEpoch, isIdle: true}),
		readJournals: async () => Promise.resolve(),
		resumePoint: takeResumePoint(scratch.directory),
		mayResume: async () => Promise.resolve(true),
		...more,
	};
	const overlay = {changed, quota, serveMirror: () => t.fail(), serveMount: () => t.fail()};
	const mirror = new Mirror(options, overlay, () => node);
	let stopping: Promise<void> | undefined;
	const stop = async (): Promise<void> => (stopping ??= mirror.stop());
	t.teardown(stop);
	const setGate = (unhealed: boolean): void =>
		void gate.set({state: 'open', generation: generationOf(1), epoch: 3, degraded: unhealed, unhealed});
	const catchUp = async (): Promise<void> => until('the mirror is current', mirror.catchUp());
	return {
		mirror,
		time,
		setGate,
		catchUp,
		queue: new DirtyQueue(changed),
		async connect(isFullyConnected = true): Promise<void> {
			setGate(true);
			mirror.tick(true, 3, isFullyConnected);
			await catchUp();
		},
		async endHeal(): Promise<void> {
			setGate(false);
			mirror.setBasis(STAMP, gate.syncEpoch);
			await catchUp();
		},
		/** Returns whether a point was saved. `meanwhile` runs after the mirror has stopped. */
		async shutDown(meanwhile?: () => unknown): Promise<boolean> {
			const save = mirror.beginSave();
			await stop();
			await meanwhile?.();
			const saved = await save?.();
			if (saved) await saveResumePoint(scratch.directory, {...saved, inSyncMs: 1000, journals: JOURNALS});
			return saved !== undefined;
		},
	};
};

const startFirstProcess = async (
	t: ExecutionContext,
	more?: Partial<MirrorOptions>,
	count = LISTED_MIN_ENTRIES,
) => {
	const scratch = new ScratchMirror(t);
	for (const path of ['unrecorded', 'a', 'b']) scratch.write(path, 'old');
	for (let i = 0; i < count; i++) scratch.write(`many/${i}`, '');
	const first = createProcess(t, scratch, {batches: scratch.batches(), ...more});
	first.setGate(false);
	first.mirror.tick(true, 3, false);
	await first.catchUp();
	return {scratch, first};
};

const saveFirstProcess = async (t: ExecutionContext, count?: number): Promise<ScratchMirror> => {
	const {scratch, first} = await startFirstProcess(t, {}, count);
	t.true(await first.shutDown());
	scratch.write('unrecorded', 'scanned');
	return scratch;
};

const recordWrite = (scratch: ScratchMirror, path: string) =>
	makeJournalRecord(1, {path: null, inodes: [formatIno(scratch.inoAt(path)), null, null]});

test('a resumed mirror applies the changes since its point, again after a heal, and scans only later', async t => {
	const {scratch, first} = await startFirstProcess(t);
	const writeLast = (): void => {
		scratch.write('a', 'unapplied');
		first.queue.noteFile(scratch.inoAt('a'), null);
	};
	t.true(await first.shutDown(writeLast));
	for (const path of ['b', 'unrecorded']) scratch.write(path, 'while down');
	fs.writeFileSync(scratch.onDisk('many/0'), 'damaged');
	const {mirror, time, queue, ...next} = createProcess(t, scratch);
	const readAll = (): string[] => ['a', 'b', 'unrecorded', 'many/0'].map(path => scratch.read(path));
	mirror.applyRemoteRecords([recordWrite(scratch, 'b')], true);
	await next.connect();
	t.deepEqual(readAll(), ['unapplied', 'while down', 'old', 'EIO']);
	t.like(mirror.report(), {complete: true, files: scratch.describeSource().length});

	for (const path of ['a', 'b']) scratch.write(path, 'healed');
	await next.endHeal();
	t.deepEqual(readAll(), ['healed', 'healed', 'old', 'EIO']);

	time.nowMs += 60_000;
	queue.noteName(Buffer.from('a'));
	await until('the first scan', () => readAll().join() === 'healed,healed,while down,');
});

test('the marks of an earlier process stay until the resumed mirror has their changes', async t => {
	const {scratch, first} = await startFirstProcess(t);
	const file = scratch.inoAt('a');
	await first.shutDown(async () => {
		scratch.write('a', 'acknowledged');
		first.queue.noteFile(file, null, true);
		await first.mirror.handleSeen({kind: 'mark', marks: [{key: file, file, path: null, directory: 0n}]});
	});
	const [asked, reply] = [Promise.withResolvers<undefined>(), Promise.withResolvers<undefined>()];
	const batches = scratch.batches(async bytes => {
		asked.resolve(undefined);
		return reply.promise.then(() => bytes);
	});
	const next = createProcess(t, scratch, {batches});
	const connected = next.connect();
	await asked.promise;
	t.is(next.mirror.listOutdatedPaths(), undefined, 'the mirror is still behind, which keeps every mark');
	reply.resolve(undefined);
	await connected;
	await until('the mark is removed', () => !readSeenMarks(scratch.directory)(file));
	t.is(scratch.read('a'), 'acknowledged');
});

type Restart = (t: ExecutionContext, scratch: ScratchMirror) => Promise<void>;
const restartWith =
	(more: Partial<MirrorOptions>): Restart =>
	async (t, scratch) =>
		createProcess(t, scratch, more).connect();
const restartAfter =
	(cause: (scratch: ScratchMirror, file: string) => unknown): Restart =>
	async (t, scratch) => {
		await cause(scratch, `${scratch.directory}/resume`);
		await createProcess(t, scratch).connect();
	};

for (const [what, restart] of Object.entries<Restart>({
	'a crash of the next process': restartAfter(({directory}) => takeResumePoint(directory)),
	'a scan by another release has begun': restartAfter(async ({store}) => store.prepare()),
	'damage to the point': restartAfter((_, file) => fs.truncateSync(file, fs.statSync(file).size - 1)),
	'a point of another release': restartAfter((_, file) =>
		fs.writeFileSync(file, addChecksum(stripChecksum(fs.readFileSync(file))!.fill('x', 0, 1))),
	),
	'the tree was replaced': restartAfter(async ({store, view}) =>
		store.sync({...view.readMetadata()!, updatedMs: 1}),
	),
	'a new scan stamp': restartWith({
		readBasis: async () => Promise.resolve({scanStamp: STAMP + 1n, syncEpoch: 0, isIdle: true}),
	}),
	'a doubt about the journals or the servers': restartWith({mayResume: async () => Promise.resolve(false)}),
	'a failed read of the journals': restartWith({readJournals: async () => Promise.reject(new Error('lost'))}),
	'the loss of a server': async (t, scratch) => createProcess(t, scratch).connect(false),
	'a gap in a journal': async (t, scratch) => {
		const next = createProcess(t, scratch);
		next.mirror.requestFullScan();
		await next.connect();
	},
	'the loss of a server during the heal': async (t, scratch) => {
		const next = createProcess(t, scratch);
		await next.connect();
		next.mirror.tick(true, 3, false);
		await next.endHeal();
	},
}))
	test(`a restarted mirror is current only after a full scan, given ${what}`, async t => {
		const scratch = await saveFirstProcess(t);
		await restart(t, scratch);
		t.is(scratch.read('unrecorded'), 'scanned');
	});

test('a small mirror is scanned despite its resume point', async t => {
	const scratch = await saveFirstProcess(t, 0);
	await createProcess(t, scratch).connect();
	t.is(scratch.read('unrecorded'), 'scanned');
});

for (const [what, cause] of Object.entries<(first: ReturnType<typeof createProcess>) => void>({
	'heals are pending': ({setGate}) => setGate(true),
	'a heal has ended unnoticed': ({setGate}) => [true, false].forEach(setGate),
	'a scan is due': ({mirror}) => mirror.setBasis(STAMP + 1n, 1),
	'its disk is failing': ({mirror}) => (mirror.isDiskFailing = true),
}))
	test(`a mirror saves no resume point while ${what}`, async t => {
		const {first} = await startFirstProcess(t, {}, 0);
		cause(first);
		t.false(await first.shutDown());
	});

test('a mirror saves no resume point after a scan that was interrupted between two changes', async t => {
	const [paused, stopped] = [Promise.withResolvers<undefined>(), Promise.withResolvers<undefined>()];
	const awaitBarrier = async (path: string): Promise<void> => {
		if (path !== 'd') return;
		paused.resolve(undefined);
		await stopped.promise;
	};
	const {scratch, first} = await startFirstProcess(t, {awaitBarrier}, 0);
	for (const path of ['c', 'd']) {
		scratch.write(path, 'new');
		first.queue.noteName(Buffer.from(path));
	}
	first.mirror.catchUp();
	await paused.promise;
	t.false(await first.shutDown(() => stopped.resolve(undefined)));
});

test('a resume point counts only for the same servers, if all others have run since', async t => {
	const check = async (
		starts: ReadonlyArray<number | undefined>,
		set = SET,
		saved = set,
	): Promise<boolean> => {
		// Cast: only these fields are read.
		const point = {setId: computeSetId(saved), inSyncMs: 1000} as ResumePoint;
		return haveServersKeptRunning(point, set, uuidOf(1), async server =>
			Promise.resolve(starts[set.servers.findIndex(({uuid}) => uuid === server)]),
		);
	};
	t.true(await check([2000, 10, 999]));
	t.false(await check([2000, 10, 1001]), 'a server has restarted');
	t.false(await check([2000, undefined, 10]), 'a server does not respond');
	t.false(await check([2000, 10, 10], setOf(5, [1, 2, 3]), SET), 'a brick was rebuilt');
	t.false(await check([10], setOf(1, [1])), 'the only brick was stopped');
});
