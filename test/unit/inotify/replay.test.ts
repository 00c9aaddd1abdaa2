/** Where nobody watches, nothing is asked and nobody is told, whatever other nodes change. Who watches is told once. */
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

test('without watchers the journals are not looked at, and no process is started', async t => {
	const counts = {turns: 0, listen: 0, files: 0, admit: 0};
	let enough = (): void => undefined;
	const turned = new Promise<void>(resolve => (enough = resolve));
	const echo = new Echo({
		overlay: () => ({
			mountpoint: '/nowhere',
			// No mount has it.
			device: 0xfffff,
			pathOf: () => null,
			fileOf: () => ({ino: '', isDirectory: true}),
			namesIn: () => [],
			admitEcho: () => {
				counts.admit++;
				return () => undefined;
			},
			get idleForMs() {
				if (++counts.turns === TURNS) enough();
				// Somebody uses the mount all the time.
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
	t.deepEqual({...counts, turns: 0}, {turns: 0, listen: 0, files: 0, admit: 0});
});

test('what was missed is told once, though a directory can not be listed at first, and another one never', async t => {
	// tmpfs has devices as FUSE mounts have. What is taken for a node number there is any number, but always the same.
	const root = mkdtempSync('/dev/shm/hekafs-echo-');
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
	// The root is listed last: nobody watches it.
	let looks = 0;
	let turns = 0;
	files.entries = async path => {
		t.true(turns >= TURNS, 'listed before the journals were read: what is changed next is never told');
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
			if (++turns === TURNS * 3) enough();
			// As soon as it is known that somebody watches.
			if (turns === 1) echo.missed(Date.now());
			return Promise.resolve(turns >= TURNS);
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
