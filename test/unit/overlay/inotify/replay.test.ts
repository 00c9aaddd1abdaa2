/** Tests that inotify replay is idle without watchers, and delivers missed events once. */
import {mkdirSync, mkdtempSync, rmSync, statSync, watch} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {type ReplayEvent} from '../../../../src/overlay/inotify/events.ts';
import {type ReplayBatch} from '../../../../src/overlay/inotify/replay-process.ts';
import {InotifyReplay} from '../../../../src/overlay/inotify/replay.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {setSandboxSpawner} from '../../../../src/system/subprocess/sandbox.ts';
import {systemClock} from '../../../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {pollUntil} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {fakeListing} from '../../../support/fake-listing.ts';
import {MemoryJournal, makeJournalRecord} from '../../../support/memory-journal.ts';

const TICKS = 4;

test('reads no journals and starts no process without watchers', async t => {
	const counts = {ticks: 0, listen: 0, files: 0, admit: 0};
	let finish = (): void => undefined;
	const finished = new Promise<void>(resolve => (finish = resolve));
	const replay = new InotifyReplay({
		tasks: new TaskRunner(systemClock, text => t.fail(text)),
		overlay: () => ({
			mountpoint: '/nowhere',
			// Matches no mount.
			device: 0xfffff,
			getPath: () => null,
			getBackingFile: () => ({ino: '', isDirectory: true}),
			listKnownNames: () => [],
			onNextRequest: () => undefined,
			registerReplayProcess: () => {
				counts.admit++;
				return () => undefined;
			},
			get idleForMs() {
				if (++counts.ticks === TICKS) finish();
				// The mount is in constant use.
				return 0;
			},
		}),
		pollJournals: async () => {
			counts.listen++;
			return Promise.resolve(true);
		},
		tree: () => void (counts.files += 1),
		files: () => {
			counts.files++;
			return undefined;
		},
		log: text => t.fail(text),
	});
	replay.start();
	replay.addRemoteRecords([makeJournalRecord(1), makeJournalRecord(2)]);
	replay.addLocalRecords([makeJournalRecord(3)]);
	replay.reportGap(Date.now());
	await finished;
	await replay.stop();
	t.deepEqual({...counts, ticks: 0}, {ticks: 0, listen: 0, files: 0, admit: 0});
});

test('sleeps while the mount is unused, and looks for watchers within a second of a request', async t => {
	const clock = new FakeClock();
	const tasks = new TaskRunner(clock, text => t.fail(text));
	let usedAtMs = clock.now();
	let onRequest = (): void => undefined;
	const replay = new InotifyReplay({
		tasks,
		overlay: () => ({
			mountpoint: '/nowhere',
			device: 0xfffff,
			getPath: () => null,
			getBackingFile: () => ({ino: '', isDirectory: true}),
			listKnownNames: () => [],
			onNextRequest: listener => (onRequest = listener),
			registerReplayProcess: () => t.fail(),
			idleForMs: clock.now() - usedAtMs,
		}),
		pollJournals: () => t.fail(),
		files: () => undefined,
		tree: () => undefined,
		log: text => t.fail(text),
	});
	replay.start();
	t.teardown(async () => replay.stop());
	const [task] = tasks.tasks;
	const countRuns = async (seconds: number): Promise<number> => {
		const {runs} = task!.report;
		for (let i = 0; i < seconds; i++) {
			await clock.advance(1000);
			await pollUntil(() => !task!.report.isRunning, {intervalMs: 1, timeoutMs: 30_000});
		}
		return task!.report.runs - runs;
	};
	await countRuns(5);
	t.is(await countRuns(10), 0);
	usedAtMs = clock.now();
	onRequest();
	t.is(await countRuns(1), 1);
	await countRuns(5);
	t.is(await countRuns(10), 0);
	replay.addRemoteRecords([makeJournalRecord(1)]);
	t.is(await countRuns(1), 1);
});

test.serial(
	'looks for watchers rarely while nothing changes, and at once after a remote change or a gap',
	async t => {
		const root = mkdtempSync('/dev/shm/hekafs-replay-');
		t.teardown(() => rmSync(root, {recursive: true}));
		setSandboxSpawner(() => ({
			send: () => undefined,
			ended: new Promise(() => undefined),
			kill: () => undefined,
		}));
		for (const disturb of ['record', 'gap'] as const) {
			const clock = new FakeClock();
			const tasks = new TaskRunner(clock, text => t.fail(text));
			const files = new MemoryJournal();
			let isListed = false;
			const list = async () => {
				isListed = true;
				return Promise.resolve(fakeListing([]));
			};
			const replay = new InotifyReplay({
				tasks,
				overlay: () => ({
					mountpoint: root,
					device: statSync(root).dev,
					getPath: () => Buffer.from('watched'),
					getBackingFile: () => ({ino: '', isDirectory: true}),
					listKnownNames: () => [],
					onNextRequest: () => undefined,
					registerReplayProcess: () => () => undefined,
					idleForMs: 0,
				}),
				pollJournals: async () => Promise.resolve(true),
				files: () => files,
				tree: () => ({list}),
				log: text => t.fail(text),
			});
			replay.start();
			const [task] = tasks.tasks;
			const advance = async (ms: number): Promise<void> => {
				await clock.advance(ms);
				await pollUntil(() => !task!.report.isRunning, {intervalMs: 1, timeoutMs: 30_000});
			};
			for (let i = 0; i < 17; i++) await advance(1000);
			t.is(task!.report.runs, 5, 'three scans a second apart, then one every 6 s');
			const watcher = watch(root);
			if (disturb === 'gap') replay.reportGap(Date.now());
			else replay.addRemoteRecords([makeJournalRecord(1)]);
			await advance(0);
			watcher.close();
			t.true(replay.isWatched, disturb);
			t.is(isListed, disturb === 'gap');
			void replay.stop();
		}
	},
);

test('delivers missed events once despite a transient and a permanent listing error', async t => {
	// Like FUSE, tmpfs has anonymous devices. The node IDs parsed from its file handles are arbitrary but stable.
	const root = mkdtempSync('/dev/shm/hekafs-replay-');
	t.teardown(() => rmSync(root, {recursive: true}));
	const names = ['broken', 'd'];
	for (const name of names) {
		mkdirSync(join(root, name));
		const watcher = watch(join(root, name));
		t.teardown(() => watcher.close());
	}
	const nodeids: number[] = [];
	const delivered: ReplayEvent[] = [];
	setSandboxSpawner((_argv, {onMessage}) => {
		setImmediate(() => onMessage!({kind: 'ready', pid: 1}));
		const send = (message: unknown): void => {
			delivered.push(...(message as ReplayBatch).events);
			onMessage!({kind: 'done'});
		};
		return {send, ended: new Promise(() => undefined), kill: () => undefined};
	});

	const files = new MemoryJournal();
	// The root is listed last, because it is not watched.
	let rootListings = 0;
	let ticks = 0;
	const list = async (name: string) => {
		t.true(ticks >= TICKS, 'listed before the journals were read, so later changes would be lost');
		if (name === 'broken') throw new HekafsError('HEKAFS_STATE_UNREADABLE', 'EIO');
		if (name === '' && ++rootListings < 3) throw new HekafsError('HEKAFS_MOUNT_LOST', 'no quorum');
		return Promise.resolve(
			fakeListing(name === '' ? names.map(each => [each, 0, true]) : [['new', Date.now()]]),
		);
	};
	let finish = (): void => undefined;
	const finished = new Promise<void>(resolve => (finish = resolve));
	const replay = new InotifyReplay({
		tasks: new TaskRunner(systemClock, text => t.fail(text)),
		overlay: () => ({
			mountpoint: root,
			device: statSync(root).dev,
			getPath(nodeid) {
				if (!nodeids.includes(nodeid)) nodeids.push(nodeid);
				const name = names[nodeids.indexOf(nodeid)];
				return name === undefined ? null : Buffer.from(name);
			},
			getBackingFile: () => ({ino: '', isDirectory: true}),
			listKnownNames: () => [],
			onNextRequest: () => undefined,
			registerReplayProcess: () => () => undefined,
			idleForMs: Infinity,
		}),
		pollJournals: async () => {
			if (++ticks === TICKS * 3) finish();
			// The first call means that the watcher has been found.
			if (ticks === 1) replay.reportGap(Date.now());
			return Promise.resolve(ticks >= TICKS);
		},
		files: () => files,
		tree: () => ({list}),
		log: text => t.fail(text),
	});
	replay.start(Date.now());
	await finished;
	await replay.stop();
	t.deepEqual(delivered, [
		{kind: 'appear', path: 'd/new', isDirectory: false},
		{kind: 'written', path: 'd/new'},
	]);
});
