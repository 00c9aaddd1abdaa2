/** Recording into a real directory: recoveries, full disks, lost events, unreadable files and checkpoints. */
import {execFileSync} from 'node:child_process';
import {
	chmodSync,
	cpSync,
	existsSync,
	mkdirSync,
	mkdtempSync,
	readdirSync,
	rmSync,
	statSync,
	writeFileSync,
	readFileSync,
} from 'node:fs';
import {readFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {type Backing, bindBackingCalls, openBacking} from '../../../../src/system/backing/backing.ts';
import {writeCheckpoint} from '../../../../src/store/history/checkpoint.ts';
import {ClusterClock} from '../../../../src/store/history/clock.ts';
import {HISTORY_DIRECTORY, type HistoryChange, ROOT_INODE} from '../../../../src/store/history/events.ts';
import {listPathVersions} from '../../../../src/store/history/file-versions.ts';
import {type AnnouncedPeriod, History} from '../../../../src/store/history/history.ts';
import {findCurrentInode} from '../../../../src/store/history/past-tree.ts';
import {applyPurges} from '../../../../src/store/history/purge.ts';
import {prune} from '../../../../src/store/history/retention.ts';
import {HISTORY_MIN_FREE_BYTES, readFreeBytes} from '../../../../src/store/history/space.ts';
import {loadHistory} from '../../../../src/store/history/store.ts';
import {resolveWallTime, findHorizon, wasSteppedWithin} from '../../../../src/store/history/wall-time.ts';
import {
	BATCH_BYTES,
	HistoryWriter,
	type HistoryWriterOptions,
	measureChange,
} from '../../../../src/store/history/writer.ts';
import {type ProvedMirror} from '../../../../src/store/tree/reader.ts';
import {createGateBuffer, Gate} from '../../../../src/membership/gate.ts';
import {type Generation} from '../../../../src/membership/ids.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {monotonicMs} from '../../../../src/system/util/steady-clock.ts';
import {pollUntil} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {entry, file, listTree} from '../../../support/history-events.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';
import {createStoreNode} from '../../../support/store-node.ts';

const [A, B] = ['a'.repeat(36), 'b'.repeat(36)];
const MIB = 1 << 20;
const WAIT = {intervalMs: 20, timeoutMs: 30_000};

const createVolume = (t: ExecutionContext, root = mkdtempSync(join(tmpdir(), 'hekafs-history-'))) => {
	const backing = openBacking({root});
	t.teardown(async () => {
		await backing[Symbol.asyncDispose]();
		rmSync(root, {recursive: true, force: true});
	});
	mkdirSync(join(root, HISTORY_DIRECTORY), {recursive: true});
	const listFiles = (): string[] => readdirSync(join(root, HISTORY_DIRECTORY));
	const measure = (): number =>
		listFiles().reduce((sum, name) => sum + statSync(join(root, HISTORY_DIRECTORY, name)).size, 0);
	return {root, backing, files: bindBackingCalls(backing, () => 30_000), listFiles, measure};
};

const setUp = (t: ExecutionContext, limitBytes = 64 * MIB, volume = createVolume(t), clock?: FakeClock) => {
	const state = {
		volume,
		directory: createVolume(t).root,
		shiftMs: 0,
		isAnnounced: (): boolean => false,
		announced: [] as AnnouncedPeriod[],
		/** The reply of other writers to a flush. */
		writerStartedMs: undefined as number | undefined,
		mirror: undefined as ProvedMirror | undefined,
		capacityBytes: Infinity,
		problems: [] as string[],
		wrap: (backing: Backing) => backing,
		untilDelivered: async () => Promise.resolve(),
	};
	const generation = 1 as Generation;
	const gate = new Gate(createGateBuffer(), () => 0);
	gate.set({state: 'open', generation, epoch: 1, degraded: false, unhealed: false});
	const node = createStoreNode(gate, text => state.problems.push(text), clock);
	const history = new History({
		node: {
			self: A,
			...node,
			current: {generation, backingFor: () => state.wrap(state.volume.backing)},
			switching: {isDeferred: false},
			scaleInterval: ms => ms,
		},
		limits: {days: 30, limitBytes, fileLimitBytes: 16 * MIB},
		clock: new ClusterClock({
			listSamples: () => new Map(),
			listLeads: () => [],
			readWallClock: () => Date.now() + state.shiftMs,
			poll: async () => Promise.resolve(),
		}),
		stateDirectory: state.directory,
		cleanly: true,
		isAnnounced: () => state.isAnnounced(),
		isServer: () => true,
		onPurges: async () => Promise.resolve(),
		proveMirror: async () => Promise.resolve(state.mirror),
		isUp: uuid => uuid === A,
		getHandles: () => undefined,
		getLineageId: () => state.volume.root,
		readFreeBytes: async () =>
			Promise.resolve(HISTORY_MIN_FREE_BYTES + state.capacityBytes - state.volume.measure()),
		untilDelivered: async () => state.untilDelivered(),
		listAnnounced: async () => Promise.resolve(state.announced),
		flushWriter: async () => Promise.resolve(state.writerStartedMs),
	});
	t.teardown(async () => history.stop());
	const load = async () => (await loadHistory(state.volume.files)).timelines;
	return {
		state,
		history,
		tasks: node.tasks,
		gateChanged: node.gateChanged,
		load,
		write: (name: string, text: string) => writeFileSync(join(state.volume.root, name), text),
		record: (...changes: HistoryChange[]) => history.record({atMs: monotonicMs(), changes}),
		listNow: async () => listTree(await load(), (await history.now()) + 2),
	};
};

const createWriter = (
	{files}: ReturnType<typeof createVolume>,
	node: string,
	options: Partial<HistoryWriterOptions> = {},
): HistoryWriter =>
	new HistoryWriter({
		node,
		clock: {leadMs: 0, steadySinceMs: 0},
		synchronize: async () => Promise.resolve(0),
		segmentBytes: MIB,
		writing: async write => write(files),
		getLineageId: () => undefined,
		hasSpace: async () => Promise.resolve(true),
		onIncomplete: () => undefined,
		onWritten: () => undefined,
		...options,
	});

test('writes the names of one request in one batch, although they exceed its size', async t => {
	const volume = createVolume(t);
	const pendingBefore: number[] = [];
	const writer: HistoryWriter = createWriter(volume, A, {
		writing: async write => {
			pendingBefore.push(writer.pendingBytes);
			await write(volume.files);
		},
	});
	const [a, b, c] = [entry('a', null, 'F'), entry('b', null, 'F'), entry('c', null, 'F')];
	const large = file('F', 'x'.repeat(BATCH_BYTES - 2 * measureChange(a)));
	// The first batch has the clock period.
	await writer.flush(true);
	writer.add({atMs: monotonicMs(), counter: 1, changes: [large, a, b]});
	writer.add({atMs: monotonicMs(), counter: 2, changes: [c]});
	await writer.flush();
	t.deepEqual(pendingBefore.slice(2), [measureChange(c)]);
});

test('marks overdue events on the local disk, but does not wait while that disk is stalled', async t => {
	const {state, history, record} = setUp(t);
	const mark = join(state.directory, 'history-unwritten');
	// Opening a FIFO for writing blocks until it has a reader.
	execFileSync('mkfifo', [`${mark}.next`]);
	state.untilDelivered = async () => Promise.reject(new Error('stalled'));
	record();
	t.false(await history.flush());
	t.false(existsSync(mark));

	await readFile(`${mark}.next`);
	t.true(
		await pollUntil(async () => !(await history.flush()) && existsSync(mark), {
			intervalMs: 10,
			timeoutMs: 30_000,
		}),
	);
	state.untilDelivered = async () => Promise.resolve();
	await history.stop();
	t.false(existsSync(mark));
});

test('measures the free space through a backing', async t => {
	t.true((await readFreeBytes(createVolume(t).backing, 30_000)) > 0);
});

test('an announced node leaves a few events to the renewal, and writes many by itself', async t => {
	const {state, load, record} = setUp(t);
	let ticks = 0;
	state.isAnnounced = () => ++ticks > 0;
	const countWritten = async (): Promise<number> => (await load()).inodes.size;
	record(file('F', 'status'));
	await pollUntil(async () => ticks >= 2 || (await countWritten()) > 0, WAIT);
	t.is(await countWritten(), 0);
	record(file('G', 'x'.repeat(MIB)));
	t.true(await pollUntil(async () => (await countWritten()) === 2, WAIT));
});

test('an announcement is no gap once the process that made it has flushed', async t => {
	const {state, history} = setUp(t);
	const fromMs = await history.now();
	state.announced = [{node: B, fromMs, untilMs: fromMs + 600_000}];
	for (const [startedMs, gaps] of [
		[fromMs - 1, 0],
		[fromMs + 1, 1],
		[undefined, 1],
	] as const) {
		state.writerStartedMs = startedMs;
		t.is(await history.read(20, async ({timelines}) => Promise.resolve(timelines.gaps.length)), gaps);
	}
});

test('starts a new segment after a recovery, and replaces the queued events by a gap', async t => {
	const {state, history, load, record} = setUp(t);
	await history.scan('', 0);
	record(file('OLD', 'one'), entry('f', null, 'OLD'));
	state.volume = createVolume(t);
	t.true(await history.flush());
	const {inodes, gaps} = await load();
	t.deepEqual([inodes.size, gaps.map(({cause}) => cause)], [0, ['copied']]);
});

test('reconstructs a time before a recovery from the copied history', async t => {
	const {state, history, gateChanged, load, write, record, listNow} = setUp(t);
	write('f', 'one');
	history.start();
	t.true(await pollUntil(() => state.volume.listFiles().includes('summary.json'), WAIT));
	const beforeMs = await history.now();
	record(file('G', 'two'), entry('g', null, 'G'));
	await history.flush();
	// The kernel's file times lag by up to one timer tick.
	await pollUntil(async () => {
		write('g', 'two');
		return statSync(join(state.volume.root, 'g')).ctimeMs > (await load()).inodes.get('G')![0]!.timeMs + 1;
	}, WAIT);
	const recovered = createVolume(t);
	cpSync(state.volume.root, recovered.root, {recursive: true, preserveTimestamps: true});
	state.volume = recovered;
	gateChanged.emit();
	t.true(await pollUntil(async () => (await load()).scans.length >= 3, WAIT));
	t.deepEqual(listTree(await load(), beforeMs), ['f=one']);
	t.deepEqual(await listNow(), ['f=one', 'g=two']);
});

test('an idle history does not wake, and a request starts a check', async t => {
	const clock = new FakeClock();
	const {history, tasks, load} = setUp(t, undefined, undefined, clock);
	const getReport = () => [...tasks.tasks].find(({report}) => report.name === 'check the history')!.report;
	const advance = async (seconds: number): Promise<void> => {
		for (let i = 0; i < seconds; i++) {
			await clock.advance(1000);
			await pollUntil(() => !getReport().isRunning, WAIT);
		}
	};
	history.start();
	await advance(10);
	const {runs} = getReport();
	await advance(200);
	t.is(getReport().runs, runs);
	history.requestScan();
	await advance(1);
	t.is((await load()).scans.length, 2);
});

test('stops a scan before the disk reserve', async t => {
	const {state, history, write} = setUp(t);
	for (let i = 0; i < 12; i++) write(`f${i}`, 'x'.repeat(MIB));
	state.capacityBytes = 8 * MIB;
	await t.throwsAsync(history.scan('', 0), {code: 'HEKAFS_NO_SPACE'});
	await history.flush();
	t.true(state.volume.measure() <= state.capacityBytes);
});

test('lets the scan for a restore use a part of the disk reserve', async t => {
	const {state, history, write, listNow} = setUp(t);
	write('f', 'x'.repeat(MIB));
	state.capacityBytes = -40 * MIB;
	await history.scan('', 0);
	t.deepEqual(await listNow(), ['f=(extent)']);
});

test('records a change without its large content within the disk reserve', async t => {
	const {state, history, record, listNow} = setUp(t);
	await history.scan('', 0);
	state.capacityBytes = 0;
	record(file('F', 'x'.repeat(MIB)), entry('f', null, 'F'));
	await history.flush();
	t.deepEqual(await listNow(), ['!f unrecorded']);
});

test('writes no checkpoint into the disk reserve', async t => {
	const {state, history, write, record} = setUp(t, 1024);
	write('f', 'x'.repeat(2 * MIB));
	await history.scan('', 0);
	record(file('G', 'one'), file('G', 'two'), file('G', 'three'));
	await history.flush();
	state.capacityBytes = 3 * MIB;
	history.start();
	await pollUntil(() => state.problems.length > 0 || state.volume.listFiles().includes('summary.json'), WAIT);
	t.regex(state.problems.join(), /too little free space/);
	t.false(state.volume.listFiles().some(name => name.startsWith('checkpoint')));
});

for (const cause of ['crash', 'overload'] as const)
	test(`a scan closes a file that has changed again since its writer's ${cause}`, async t => {
		const {history, load, write, record, listNow} = setUp(t);
		write('f', 'one');
		await history.scan('', 0);
		const inode = findCurrentInode(await load(), assumeBytePath('f'))!;
		record({kind: 'inode', inode, opens: 7});
		await history.flush();
		const nowMs = await history.now();
		record({kind: 'gap', cause, subject: A, fromMs: nowMs, untilMs: nowMs});
		await history.flush();
		record({kind: 'inode', inode, xattr: ['user.a', null]});
		await history.scan('', 0);
		t.deepEqual(await listNow(), ['f=one']);
	});

test('begins despite an unreadable file, which is inexact until a scan reads it', async t => {
	const {state, history, load, write, listNow} = setUp(t);
	write('good', 'one');
	write('split', 'two');
	state.wrap = backing => ({
		...backing,
		async call(name, args, options) {
			const result = await backing.call(name, args, options);
			// `DirectoryReader.read` returns the path.
			if (name === 'withRoot' && (result as {readonly path?: string} | null)?.path === 'split')
				throw new Error('EIO');
			return result;
		},
	});
	t.deepEqual(await history.scan('', 0), ['split']);
	t.not((await load()).beginMs, undefined);
	await history.scan('', 0);
	t.is((await load()).scans.length, 1);
	await writeCheckpoint(state.volume.files, all => all);
	t.deepEqual(await listNow(), ['good=one', '!split unrecorded']);
	state.wrap = backing => backing;
	await history.scan(assumeBytePath('good'), 0);
	t.deepEqual(await listNow(), ['good=one', 'split=two']);
});

test('a scan ends with its command, and does not count as complete', async t => {
	const {history, write, load} = setUp(t);
	for (const name of ['a', 'b', 'c']) write(name, name);
	await t.throwsAsync(history.scan('', 0, AbortSignal.abort(new Error('gone'))), {message: 'gone'});
	await history.flush();
	const {beginMs, inodes} = await load();
	t.is(beginMs, undefined);
	t.is(inodes.size, 2, 'the root and one file');
});

test('a scan reads a deployed file only if its ctime is later than the deployment', async t => {
	const {state, history, write, record, load, listNow} = setUp(t);
	for (const name of ['f', 'g']) write(name, 'one');
	await history.scan('', 0);
	// Only a read would find that the recorded content is another one.
	for (const [inode, [version]] of (await load()).inodes)
		if (inode !== ROOT_INODE)
			record({...file(inode, 'two'), attributes: {...version!.attributes!, ctimeMs: 0}});
	await history.flush();
	const {mode, ctimeMs} = statSync(join(state.volume.root, 'g'));
	const recordedMs = await history.now();
	const touchCtime = (): boolean => {
		chmodSync(join(state.volume.root, 'g'), mode);
		return statSync(join(state.volume.root, 'g')).ctimeMs > Math.max(ctimeMs, recordedMs) + 1;
	};
	await pollUntil(touchCtime, WAIT);
	await history.scan('', 0);
	t.deepEqual(await listNow(), ['f=two', 'g=one']);
});

test('a scan compares with the mirror, and takes only the differences from the servers', async t => {
	const scratch = new ScratchMirror(t);
	const {state, history, load, write, listNow} = setUp(t, undefined, createVolume(t, scratch.tree));
	for (const name of ['changed', 'same']) write(name, 'one');
	await history.scan('', 0);
	write('changed', 'mirrored');
	await scratch.scan();
	state.mirror = {directory: scratch.directory, covers: () => true};
	write('changed', 'after the proof');
	write('same', 'after the proof');
	await history.scan('', 0);
	t.deepEqual(await listNow(), ['changed=after the proof', 'same=one']);
	t.is(listPathVersions(await load(), assumeBytePath('changed')).length, 2);
});

test('a scan turns to the mirror once that has caught up', async t => {
	const scratch = new ScratchMirror(t);
	const {state, history, write, listNow} = setUp(t, undefined, createVolume(t, scratch.tree));
	const names = Array.from({length: 100}, (_, i) => `f${i}`);
	for (const name of names) write(name, 'one');
	await history.scan('', 0);
	await scratch.scan();
	// Only a read from the servers finds these changes.
	for (const name of names) write(name, 'two');
	const caughtUp = {directory: scratch.directory, covers: () => true};
	state.mirror = {
		...caughtUp,
		covers() {
			state.mirror = caughtUp;
			return false;
		},
	};
	await history.scan('', 0);
	const fromServers = (await listNow()).filter(line => line.endsWith('=two')).length;
	t.true(fromServers > 0 && fromServers <= 32, String(fromServers));
});

test('applies the events that another node writes after a checkpoint', async t => {
	const volume = createVolume(t);
	const [a, b] = [createWriter(volume, A), createWriter(volume, B)];
	const inode = {kind: 'inode', inode: 'F'} as const;
	a.add({atMs: 1, changes: [{...file('F', 'one'), xattrs: [['user.old', '0']]}]});
	b.add({atMs: 2, changes: [{...inode, opens: 1}]});
	await b.flush();
	b.add({atMs: 3, changes: [{...inode, closes: 1, xattr: ['user.b', '1']}]});
	a.add({
		atMs: 4,
		changes: [
			{...inode, opens: 2, xattr: ['user.a', '2']},
			{...inode, closes: 2, xattr: ['user.old', null]},
		],
	});
	await a.flush();
	const loaded = await loadHistory(volume.files);
	await writeCheckpoint(volume.files, all => all);
	t.deepEqual((await loadHistory(volume.files)).timelines, loaded.timelines);
	await b.flush();
	const {writers, xattrs} = (await loadHistory(volume.files)).timelines.inodes.get('F')!.at(-1)!;
	t.deepEqual([writers, Object.fromEntries(xattrs)], [[], {'user.a': '2', 'user.b': '1'}]);
});

test('drops only the contents of the user that has filled the queue', t => {
	const writer = createWriter(createVolume(t), A);
	const change = file('F', 'x'.repeat(MIB));
	const isQueued = (uid: number): boolean => {
		const before = writer.pendingBytes;
		writer.add({atMs: 1, uid, changes: [change]});
		return writer.pendingBytes - before > MIB;
	};
	for (let i = 0; i < 64; i++) isQueued(1000);
	t.deepEqual([1000, 0, 0, 1000].map(isQueued), [false, true, true, false]);
});

const DAY_MS = 86_400_000;

test('steps of the clock change no recorded time, reorder nothing and prune nothing', async t => {
	const step = fc.record({days: fc.constantFrom(0, 0.1, -0.1, 3000, -3000, -20_000), restarts: fc.boolean()});
	await fc.assert(
		fc.property(fc.array(step, {minLength: 3, maxLength: 6}), async steps => {
			let node = setUp(t);
			const {volume} = node.state;
			await node.history.scan('', 0);
			node.record(entry('f', null, 'F'));
			let times: number[] = [];
			for (const [i, {days, restarts}] of steps.entries()) {
				if (restarts) {
					await node.history.stop();
					node = setUp(t, undefined, volume);
				}
				node.state.shiftMs = days * DAY_MS;
				node.record(file('F', 'x'.repeat(i + 1)));
				await node.history.read(0, async () =>
					writeCheckpoint(volume.files, all => prune(all, findHorizon(all, DAY_MS), MIB)),
				);
				const timelines = await node.load();
				const versions = listPathVersions(timelines, '');
				t.deepEqual(
					versions.map(({content}) => content.data.length - 1),
					[...steps.keys()].slice(0, i + 1),
				);
				const {timeMs, wallMs} = versions.at(-1)!;
				t.true(Math.abs((wallMs - Date.now()) / DAY_MS - days) < 0.01);
				t.true(
					Math.abs(
						resolveWallTime(timelines, wallMs + 0.1, node.history.clock.describePeriod()).timeMs - timeMs,
					) < 1,
				);
				times = [...times, wallMs];
				t.deepEqual(
					versions.map(each => each.wallMs),
					times,
				);
			}
		}),
		{numRuns: 20},
	);
});

for (const [cause, isElapsed] of [
	['time that has elapsed', true],
	['a clock that is ahead', false],
] as const)
	test(`${cause} ${isElapsed ? 'prunes' : 'does not prune'} old versions`, async t => {
		const {state, history, load, write, record} = setUp(t);
		for (const text of ['old', 'newer']) {
			write('f', text);
			await history.scan('', 0);
		}
		const period = history.clock.describePeriod();
		state.shiftMs = 40 * DAY_MS;
		if (isElapsed) record({...period, untilMs: period.untilMs + state.shiftMs});
		history.start();
		t.true(await pollUntil(() => state.volume.listFiles().includes('summary.json'), WAIT));
		t.is(listPathVersions(await load(), '').length, isElapsed ? 1 : 2);
	});

test('a scan closes a file that a node which is gone has left open without a gap', async t => {
	const {state, history, load, write, listNow} = setUp(t);
	write('f', 'one');
	await history.scan('', 0);
	const inode = findCurrentInode(await load(), assumeBytePath('f'))!;
	const destroyed = createWriter(state.volume, B);
	destroyed.add({atMs: await history.now(), changes: [{kind: 'inode', inode, opens: 7}]});
	await destroyed.flush();
	write('f', 'other');
	await history.scan('', 0);
	t.deepEqual(await listNow(), ['f=other']);
});

for (const fault of ['was interrupted', 'a heal has undone'])
	test(`a check completes a purge that ${fault}`, async t => {
		const {state, history, write, record} = setUp(t);
		const {root, listFiles} = state.volume;
		const hasSecret = (): boolean =>
			listFiles().some(name => readFileSync(join(root, HISTORY_DIRECTORY, name)).includes('secret'));
		for (const text of ['secret', 'public text']) {
			write('f', text);
			await history.scan('', 0);
		}
		record({kind: 'purge', path: assumeBytePath('f'), timeMs: await history.now()});
		if (fault === 'a heal has undone') {
			const saved = createVolume(t).root;
			await history.flush();
			cpSync(root, saved, {recursive: true});
			for (let i = 0; i < 2; i++) await writeCheckpoint(state.volume.files, applyPurges);
			cpSync(join(saved, HISTORY_DIRECTORY), join(root, HISTORY_DIRECTORY), {recursive: true});
		}
		t.true(hasSecret());
		history.start();
		t.true(await pollUntil(() => listFiles().includes('summary.json'), WAIT));
		t.false(hasSecret());
	});

for (const hours of [2, -2])
	test(`detects a step of ${hours} hours within an age, even on an idle node`, async t => {
		const {state, history} = setUp(t);
		const isStepped = async (ageMs: number) =>
			history.read(0, async ({timelines}) =>
				Promise.resolve(wasSteppedWithin(timelines, ageMs, history.clock.describePeriod())),
			);
		t.false(await isStepped(600_000));
		state.shiftMs = hours * 3_600_000;
		t.deepEqual([await isStepped(600_000), await isStepped(0)], [true, false]);
	});

for (const isWritten of [false, true])
	test(`erases the content that an unreachable writer ${isWritten ? 'writes just after' : 'defers during'} a purge`, async t => {
		const {state, history, write, record, load} = setUp(t);
		write('f', 'one');
		history.start();
		await pollUntil(() => state.volume.listFiles().includes('summary.json'), WAIT);
		const inode = findCurrentInode(await load(), assumeBytePath('f'))!;
		state.isAnnounced = () => true;
		record(file(inode, 'secret'), file(inode, 'one'));
		const other = createWriter(state.volume, B);
		const timeMs = (await history.now()) + 1;
		other.add({atMs: timeMs, changes: [{kind: 'purge', path: assumeBytePath('f'), timeMs}]});
		await other.flush();
		if (isWritten) await history.flush();
		history.notePurge();
		const countPurged = async (): Promise<number> => {
			const versions = await history.read(0, async ({timelines}) =>
				Promise.resolve(timelines.inodes.get(inode)!),
			);
			return versions.filter(({content}) => content === 'purged').length;
		};
		await pollUntil(() => state.volume.listFiles().some(name => /^checkpoint\.\d+\.log$/.test(name)), WAIT);
		t.is(await countPurged(), 2);
	});
