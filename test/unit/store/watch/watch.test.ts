/** What a watch waits for before it reads, and which paths it reports. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {locateChanges} from '../../../../src/store/mirror/record-changes.ts';
import {DirectoryReader} from '../../../../src/store/tree/reader.ts';
import {SAVE_STEP_MS} from '../../../../src/store/watch/unfinished-saves.ts';
import {TreeViews} from '../../../../src/store/watch/views.ts';
import {Watch} from '../../../../src/store/watch/watch.ts';
import {type BytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskEvent} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {makeScratch, toPaths} from '../../../support/follower-trees.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';

const WEB = toPaths('web');

const start = async (t: ExecutionContext) => {
	const [clock, root] = [new FakeClock(), makeScratch(t)];
	fs.mkdirSync(join(root, 'web'));
	fs.writeFileSync(join(root, 'web/f'), 'old');
	let listing = await new DirectoryReader(root).list(WEB[0]!);
	const mirror = {
		advanced: new TaskEvent(),
		obstacle: undefined,
		outdated: [] as BytePath[],
		hasCaughtUp: false,
		rechecked: [] as BytePath[],
		catchUp: () => () => mirror.hasCaughtUp,
		listOutdatedPaths: () => mirror.outdated,
		recheck: (paths: readonly BytePath[]) => void mirror.rechecked.push(...paths),
	};
	const tree = {
		superseded: new Set<BytePath>(),
		list: async () => Promise.resolve(listing),
		read: async () => Promise.resolve(null),
	};
	const views = new TreeViews({
		clock,
		getMirror: () => mirror,
		isMirrorProved: () => true,
		openTree: () => tree,
	});
	const confirmer = {
		confirm: async () => Promise.resolve(false),
		prove: () => t.fail(),
		awaitBarriers: async () => Promise.resolve(),
	};
	const watch = new Watch(
		{clock, views, confirmer},
		{listDirectories: () => WEB, onChange: () => undefined},
		() => undefined,
	);
	const add = (
		operation: JournalRecord['operation'],
		path: string,
		more: Partial<JournalRecord> = {},
	): void => {
		const record = makeJournalRecord(1, {operation, path: Buffer.from(path), ...more});
		watch.addRecord(record, locateChanges(record));
	};
	/** Returns how long a reading takes, and the changes of all its rounds. */
	const read = async () => {
		const [startMs, paths] = [clock.now(), new Set<string>()];
		const reading = watch.read(async (access, changes) => {
			for (const path of changes.keys()) paths.add(path);
			await access.list(WEB[0]!);
		}, false);
		await clock.settled(reading, 60_000);
		return {ms: clock.now() - startMs, paths: [...paths]};
	};
	await read();
	const listAs = async (content: string) => {
		fs.writeFileSync(join(root, 'web/f'), content);
		const next = await new DirectoryReader(root).list(WEB[0]!);
		return () => void (listing = next);
	};
	const ino = fs.statSync(join(root, 'web/f')).ino.toString(16).padStart(16, '0');
	return {clock, mirror, tree, add, read, listAs, ino};
};

const to = (path: string) => ({to: Buffer.from(path)});

for (const [program, first, rest] of [
	['the shell', [['truncate', 'web/f']], [['write', 'web/f']]],
	[
		'git',
		[['unlink', 'web/f']],
		[
			['create', 'web/f'],
			['write', 'web/f'],
		],
	],
	[
		'vim',
		[['rename', 'web/f', to('web/f~')]],
		[
			['create', 'web/f'],
			['write', 'web/f'],
		],
	],
	[
		'sed -i',
		[['create', 'web/tmp']],
		[
			['write', 'web/tmp'],
			['rename', 'web/tmp', to('web/f')],
		],
	],
] as ReadonlyArray<[string, ...Array<Array<[JournalRecord['operation'], string, object?]>>]>)
	test(`a watch waits for the rest of a save by ${program}, and no longer`, async t => {
		const {clock, add, read} = await start(t);
		for (const step of first!) add(...step);
		clock.after(20, () => rest!.forEach(step => add(...step)));
		t.like(await read(), {ms: 20});
		for (const step of first!) add(...step);
		t.like(await read(), {ms: SAVE_STEP_MS});
	});

test('a watch does not wait after renaming a temporary file that it has already read', async t => {
	const {add, read} = await start(t);
	add('create', 'web/tmp');
	add('write', 'web/tmp');
	await read();
	add('rename', 'web/tmp', {...to('web/f'), replaced: '0000000000000001'});
	t.like(await read(), {ms: 0});
});

test('a watch reads a file again that the next save has emptied before its record arrived', async t => {
	const {clock, add, read, listAs} = await start(t);
	const [empty, fill] = [await listAs(''), await listAs('new')];
	add('write', 'web/f');
	empty();
	clock.after(20, () => {
		fill();
		add('write', 'web/f');
	});
	t.deepEqual(await read(), {ms: 20, paths: ['web/f']});
});

test('a watch finds a change under an outdated path or another link, and ignores other directories', async t => {
	const {add, read, ino} = await start(t);
	add('write', 'db/f', {inodes: [ino, null, null]});
	add('write', 'website/f');
	t.like(await read(), {paths: ['web/f']});
});

test('a watch waits until the mirror has the earlier changes, and not for a writer that never pauses', async t => {
	const {clock, mirror, add, read} = await start(t);
	mirror.outdated = toPaths('web/busy');
	add('write', 'web/f');
	clock.after(7, () => {
		mirror.hasCaughtUp = true;
		mirror.advanced.emit();
	});
	t.like(await read(), {ms: 7});
});

test('a watch makes the mirror compare what the servers have shown in another version', async t => {
	const {mirror, tree, read} = await start(t);
	tree.superseded.add(toPaths('web/f')[0]!);
	await read();
	t.deepEqual(mirror.rechecked, toPaths('web/f'));
});
