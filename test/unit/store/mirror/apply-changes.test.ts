/** Changes reach the mirror without a full scan, even if their paths are outdated or their attributes unchanged. */
import * as fs from 'node:fs';
import {crc32} from 'node:zlib';
import test, {type ExecutionContext} from 'ava';
import {applyChanges} from '../../../../src/store/mirror/apply-changes.ts';
import {type NameReport} from '../../../../src/store/mirror/dirty-queue.ts';
import {type FileRecord} from '../../../../src/store/mirror/record.ts';
import {setRecord} from '../../../../src/store/mirror/store.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {countDescriptors} from '../../../support/descriptors.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';

/** Mirrors `d/f`. */
const setUp = async (t: ExecutionContext) => {
	const mirror = new ScratchMirror(t);
	mirror.write('d/f', 'one');
	await mirror.scan();
	const suspects = new Set<bigint>();
	let position = 0;
	const noteName = (path: string, report?: NameReport): void =>
		mirror.ring.noteName(Buffer.from(path), report);
	/** Applies the queued changes. Returns whether they all had a location. */
	const apply = async (): Promise<boolean> => {
		const {changes, next} = mirror.ring.readFrom(position)!;
		position = next;
		let isLocated = false;
		await mirror.scan(
			{suspects},
			async scan => (isLocated = await applyChanges(scan, mirror.index, suspects, changes)),
		);
		return isLocated;
	};
	const reportRename = async (): Promise<void> => {
		for (const path of ['e', 'd']) noteName(path, {isRenamed: true});
		await apply();
	};
	const rename = (): void => fs.renameSync(mirror.at('d'), mirror.at('e'));
	/** Leaves the mirror with other content than the source, but with the same attributes. */
	const diverge = (): void => fs.writeFileSync(mirror.onDisk('d/f'), 'old');
	return {mirror, suspects, noteName, apply, rename, reportRename, diverge};
};

test('finds a file and a new name by inode number after their directory was renamed', async t => {
	const {mirror, noteName, apply, rename, reportRename} = await setUp(t);
	rename();
	await reportRename();
	mirror.write('e/f', 'second');
	mirror.ring.noteFile(mirror.inoAt('e/f'), Buffer.from('d/f'));
	t.true(await apply());
	t.is(mirror.read('e/f'), 'second');
	mirror.write('e/new', 'x');
	noteName('d/new', {directory: mirror.inoAt('e')});
	t.true(await apply());
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(countDescriptors(mirror.tree), 0);
});

test('reads a reported file although its attributes are unchanged', async t => {
	const {mirror, suspects, apply, diverge} = await setUp(t);
	diverge();
	mirror.ring.noteFile(mirror.inoAt('d/f'), null);
	await apply();
	t.is(mirror.read('d/f'), 'one');
	t.is(suspects.size, 0);
});

test('reads such a file when the rename that hid it is applied later', async t => {
	const {mirror, suspects, apply, rename, reportRename, diverge} = await setUp(t);
	diverge();
	rename();
	mirror.ring.noteFile(mirror.inoAt('e/f'), Buffer.from('d/f'));
	await apply();
	t.is(suspects.size, 1);
	await reportRename();
	t.is(mirror.read('e/f'), 'one');
});

test('reads each reported file of a new directory once', async t => {
	const mirror = new ScratchMirror(t);
	await mirror.scan();
	const paths = ['new/sub/a', 'new/b'].map(assumeBytePath);
	for (const path of paths) mirror.write(path, 'content');
	const changes = paths.map(path => ({
		path,
		file: mirror.inoAt(path),
		directory: 0n,
		isRenamed: false,
		seen: undefined,
	}));
	const [suspects, differing] = [new Set<bigint>(), new Array<string>()];
	await mirror.scan({suspects, onDifference: path => differing.push(path)}, async scan =>
		applyChanges(scan, mirror.index, suspects, changes),
	);
	t.deepEqual(differing.filter(path => paths.includes(assumeBytePath(path))).toSorted(), paths.toSorted());
	t.is(suspects.size, 0);
	t.deepEqual(mirror.describeMirror('new'), mirror.describeSource('new'));
});

test('updates every link of a file after a link, a write and an unlink', async t => {
	const {mirror, noteName, apply} = await setUp(t);
	const ino = mirror.inoAt('d/f');
	const check = async (paths: readonly string[]): Promise<void> => {
		await apply();
		t.deepEqual(mirror.describeMirror(), mirror.describeSource());
		t.deepEqual<unknown, unknown>(mirror.index.get(ino).toSorted(), paths);
	};
	fs.linkSync(mirror.at('d/f'), mirror.at('g'));
	noteName('g');
	await check(['d/f', 'g']);
	mirror.write('g', 'second');
	mirror.ring.noteFile(ino, Buffer.from('g'));
	await check(['d/f', 'g']);
	fs.rmSync(mirror.at('g'));
	mirror.ring.noteFile(ino, null);
	noteName('g');
	await check(['d/f']);
});

test('updates the other links of a removed or replaced name, although no report names the file', async t => {
	const {mirror, noteName, apply} = await setUp(t);
	fs.mkdirSync(mirror.at('tree/sub'), {recursive: true});
	for (const path of ['removed', 'replaced', 'tree/sub/f']) fs.linkSync(mirror.at('d/f'), mirror.at(path));
	await mirror.scan();
	for (const path of ['removed', 'replaced', 'tree']) {
		fs.rmSync(mirror.at(path), {recursive: true});
		if (path === 'replaced') mirror.write(path, 'new');
		noteName(path);
		await apply();
		t.deepEqual(mirror.describeMirror(), mirror.describeSource(), path);
	}
});

test('needs a full scan only for a change with neither path nor inode number', async t => {
	const {mirror, suspects, apply} = await setUp(t);
	mirror.ring.noteFile(1n, null);
	t.true(await apply());
	t.is(suspects.size, 0, 'a file that the mirror lacks is not remembered');
	mirror.ring.noteName(null);
	t.false(await apply());
});

test('the index forgets an inode only after a complete pass without it', async t => {
	const {mirror} = await setUp(t);
	const {index} = mirror;
	const [file, directory] = [mirror.inoAt('d/f'), mirror.inoAt('d')];
	fs.rmSync(mirror.at('d/f'));
	// The first pass fails.
	index.beginPass();
	index.beginPass();
	await mirror.scan();
	t.is(index.get(file).join(), 'd/f');
	index.endPass();
	t.deepEqual([index.get(file).join(), index.get(directory).join()], ['', 'd']);
});

const [MIRRORED, READ] = [crc32('old'), crc32('one')];
for (const [situation, checksums, isChmod, expected] of [
	['all servers have it', [READ, READ, READ], false, 'one'],
	['a server has other content', [READ, MIRRORED, MIRRORED], true, 'old'],
	['a server is down and the ctime is the same', [READ, READ, undefined], false, 'old'],
	['a server is down and the ctime is new', [READ, READ, undefined], true, 'one'],
] as const)
	test(`${expected === 'old' ? 'refuses' : 'mirrors'} new content with the old size and mtime if ${situation}`, async t => {
		const {mirror, diverge} = await setUp(t);
		diverge();
		await using file = await fs.promises.open(mirror.onDisk('d/f'));
		await setRecord(file.fd, {...(mirror.view.lookUp(assumeBytePath('d/f')) as FileRecord), crc: MIRRORED});
		if (isChmod) fs.chmodSync(mirror.at('d/f'), 0o700);
		const {unreadable} = await mirror.scan({
			suspects: new Set([mirror.inoAt('d/f')]),
			listings: {readChecksums: async () => Promise.resolve(checksums)},
		});
		t.is(mirror.read('d/f'), expected);
		t.is(unreadable.size, Number(expected === 'old'));
	});

test('content that a client has read replaces the mirrored one only if the attributes have changed', async t => {
	const {mirror, apply, diverge} = await setUp(t);
	const noteRead = (): void => mirror.ring.noteRead(mirror.inoAt('d/f'), Buffer.from('d/f'));
	diverge();
	noteRead();
	await apply();
	t.is(fs.readFileSync(mirror.onDisk('d/f'), 'utf8'), 'old');
	mirror.write('d/f', 'second');
	noteRead();
	await apply();
	t.is(mirror.read('d/f'), 'second');
});
