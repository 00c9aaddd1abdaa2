/** Tests that inotify replay is idle without watchers, and delivers missed events once. */
import {mkdirSync, mkdtempSync, rmSync, statSync, watch} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {type Act} from '../../../src/inotify/events.ts';
import {type EchoTask} from '../../../src/inotify/replay-process.ts';
import {Echo} from '../../../src/inotify/replay.ts';
import {HekafsError} from '../../../src/errors.ts';
import {confineThrough} from '../../../src/subprocess/sandbox.ts';
import {MemoryJournal, recordOf} from '../../support/memory-journal.ts';

const TURNS = 4;

test('reads no journals and starts no process without watchers', async t => {
	const counts = {ticks: 0, listen: 0, files: 0, admit: 0};
	let enough = (): void => undefined;
	const turned = new Promise<void>(resolve => (enough = resolve));
	const echo = new Echo({
		overlay: () => ({
			mountpoint: '/nowhere',
			// Matches no mount.
			device: 0xfffff,
			pathOf: () => null,
			fileOf: () => ({ino: '', isDirectory: true}),
			namesIn: () => [],
			admitEcho: () => {
				counts.admit++;
				return () => undefined;
			},
			get idleForMs() {
				if (++counts.ticks === TURNS) enough();
				// The mount is in constant use.
				return 0;
			},
		}),
		listen: async () => {
			counts.listen++;
			return Promise.resolve(true);
		},
		files: () => {
			counts.files++;
			return undefined;
		},
		keptMs: 800,
		log: text => t.fail(text),
	});
	echo.start();
	echo.learn([recordOf(1), recordOf(2)]);
	echo.learnOwn([recordOf(3)]);
	echo.missed(Date.now());
	await turned;
	await echo.stop();
	t.deepEqual({...counts, ticks: 0}, {ticks: 0, listen: 0, files: 0, admit: 0});
});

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
	const nodes: number[] = [];
	const told: Act[] = [];
	confineThrough((_argv, {onMessage}) => {
		setImmediate(() => onMessage!({kind: 'ready', pid: 1}));
		const send = (message: unknown): void => {
			told.push(...(message as EchoTask).acts);
			onMessage!({kind: 'done'});
		};
		return {send, ended: new Promise(() => undefined), kill: () => undefined};
	});

	const files = new MemoryJournal();
	// The root is listed last, because it is not watched.
	let looks = 0;
	let ticks = 0;
	files.entries = async path => {
		t.true(ticks >= TURNS, 'listed before the journals were read, so later changes would be lost');
		const name = Buffer.from(path).toString();
		if (name === 'broken') throw new HekafsError('HEKAFS_STATE_UNREADABLE', 'EIO');
		if (name === '' && ++looks < 3) throw new HekafsError('HEKAFS_MOUNT_LOST', 'no quorum');
		return Promise.resolve(
			(name === '' ? names : ['new']).map(each => ({
				name: Buffer.from(each),
				ino: '',
				isDirectory: name === '',
				stamp: '',
				changedMs: name === '' ? 0 : Date.now(),
			})),
		);
	};
	let enough = (): void => undefined;
	const turned = new Promise<void>(resolve => (enough = resolve));
	const echo = new Echo({
		overlay: () => ({
			mountpoint: root,
			device: statSync(root).dev,
			pathOf(nodeid) {
				if (!nodes.includes(nodeid)) nodes.push(nodeid);
				const name = names[nodes.indexOf(nodeid)];
				return name === undefined ? null : Buffer.from(name);
			},
			fileOf: () => ({ino: '', isDirectory: true}),
			namesIn: () => [],
			admitEcho: () => () => undefined,
			idleForMs: Infinity,
		}),
		listen: async () => {
			if (++ticks === TURNS * 3) enough();
			// The first call means that the watcher has been found.
			if (ticks === 1) echo.missed(Date.now());
			return Promise.resolve(ticks >= TURNS);
		},
		files: () => files,
		keptMs: 800,
		log: text => t.fail(text),
	});
	echo.start(Date.now());
	await turned;
	await echo.stop();
	t.deepEqual(told, [
		{kind: 'appear', path: 'd/new', isDirectory: false},
		{kind: 'written', path: 'd/new'},
	]);
});
