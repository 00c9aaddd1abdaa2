/** A mirror that follows a local directory. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {listMirror} from '../../../../src/repair/scrub/brick-reader.ts';
import {type MirrorUpdater, type MirrorUpdaterOptions} from '../../../../src/store/mirror/updater.ts';
import {TreeQuota} from '../../../../src/store/mirror/quota.ts';
import {METADATA_XATTR, MIRROR_FORMAT} from '../../../../src/store/mirror/record.ts';
import {readRecordAt, setRecord, writeMetadata} from '../../../../src/store/mirror/store.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {setxattr} from '../../../../src/system/posix/xattr.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {FILESYSTEM, ScratchMirror, until} from '../../../support/scratch-mirror.ts';

const FREQUENT_SCANS: Partial<MirrorUpdaterOptions> = {scanEveryMs: 200};

/** Starts a updater with a consistent mirror of `d/f`. By default it runs a full scan only when necessary. */
const startUpdater = async (t: ExecutionContext, options: Partial<MirrorUpdaterOptions> = {}) => {
	const mirror = new ScratchMirror(t);
	mirror.write('d/f', 'one');
	const updater = mirror.updater(options);
	const metadata = () => updater.getMetadata(FILESYSTEM)!;
	updater.follow({path: mirror.tree}, FILESYSTEM);
	await until('the first scan', () => updater.isComplete);
	updater.beginCheck()(true);
	const report = (path: string, isRenamed = false): void =>
		mirror.ring.noteName(Buffer.from(path), {isRenamed});
	const waitUntilComplete = async (): Promise<void> =>
		until('all reported changes', () => updater.isComplete);
	const waitForScan = async (): Promise<void> => {
		const nowMs = Date.now();
		await until('a full scan', () => metadata().checkedMs > nowMs);
	};
	return {
		mirror,
		updater,
		metadata,
		report,
		waitUntilComplete,
		waitForScan,
	};
};

test('applies reported and unreported changes, and reloads the mirror after a restart without the source', async t => {
	const {mirror, updater, metadata, waitUntilComplete} = await startUpdater(t, FREQUENT_SCANS);
	mirror.write('d/new', 'reported');
	mirror.ring.noteName(Buffer.from('d/new'), {seen: 'present'});
	t.false(updater.isComplete);
	await waitUntilComplete();
	t.is(mirror.ring.getSeenName(assumeBytePath('d/new')), undefined);
	t.is(mirror.read('d/new'), 'reported');
	mirror.write('other', 'unreported');
	fs.rmSync(mirror.at('d/f'));
	await until('the unreported changes', () => mirror.read('d/f') === 'ENOENT' && metadata().quiet);
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	await updater.stop();
	fs.rmSync(mirror.tree, {recursive: true});
	const again = mirror.updater();
	t.like(again.getMetadata(FILESYSTEM), {
		files: 4,
		bytes: 'reported'.length + 'unreported'.length,
		quiet: true,
	});
	t.is(
		again.getMetadata('0f9d2a4c-0000-4000-8000-00000000ffff'),
		undefined,
		'there is no mirror of another filesystem',
	);
});

test('applies remote changes without a full scan, even if their directory is reported later', async t => {
	const {mirror, updater, metadata, report, waitUntilComplete} = await startUpdater(t);
	const {checkedMs} = metadata();
	mirror.write('new/sub/f', 'two');
	fs.rmSync(mirror.at('d/f'));
	updater.queueRemoteChanges(['new/sub/f', 'd/f', 'new/sub', 'new'].map(path => ({path: Buffer.from(path)})));
	t.true(updater.isComplete, "this node's users have changed nothing");
	await until('the removal', () => mirror.read('d/f') === 'ENOENT');
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	report('d/own');
	updater.queueRemoteChanges([{path: Buffer.from('d')}]);
	t.false(updater.isComplete);
	await waitUntilComplete();
	t.is(metadata().checkedMs, checkedMs, 'no full scan was needed');
});

test('resumes on the next generation without a full scan', async t => {
	const {mirror, updater, metadata, report, waitUntilComplete} = await startUpdater(t);
	const {checkedMs} = metadata();
	await updater.stop();
	mirror.write('d/f', 'second');
	report('d/f');
	t.false(updater.isComplete);
	updater.follow({path: mirror.tree}, FILESYSTEM);
	await waitUntilComplete();
	t.is(mirror.read('d/f'), 'second');
	t.is(metadata().checkedMs, checkedMs);
});

test('replaces the mirror of another filesystem entirely', async t => {
	const {mirror, updater, waitUntilComplete} = await startUpdater(t);
	const other = new ScratchMirror(t);
	other.write('theirs', 'x');
	updater.follow({path: other.tree}, 'another');
	t.false(updater.isComplete);
	await waitUntilComplete();
	t.deepEqual(mirror.describeMirror(), other.describeSource());
	t.is(updater.getMetadata(FILESYSTEM), undefined);
	t.like(updater.getMetadata('another'), {files: 2, bytes: 1});
});

test('archives a mirror whose metadata is corrupt, and nothing if there is no mirror', async t => {
	const archiveDirectory = new ScratchMirror(t).tree;
	const {mirror, updater} = await startUpdater(t, {archiveDirectory});
	await updater.stop();
	t.deepEqual(fs.readdirSync(archiveDirectory), []);
	t.is(setxattr(cstring(mirror.onDisk('')), METADATA_XATTR, Buffer.from('corrupt'), 0), 0);
	fs.rmSync(mirror.at('d/f'));
	const again = mirror.updater({archiveDirectory});
	again.follow({path: mirror.tree}, FILESYSTEM);
	await until('a new mirror', () => again.isComplete);
	const read = (name: string): string => fs.readFileSync(join(archiveDirectory, name, 'tree/d/f'), 'utf8');
	t.deepEqual(fs.readdirSync(archiveDirectory).map(read), ['one']);
});

test('writes nothing when scans find no change, but advances the scan time', async t => {
	const {mirror, updater, metadata, waitForScan} = await startUpdater(t, FREQUENT_SCANS);
	await updater.stop();
	updater.follow({path: mirror.tree}, FILESYSTEM);
	const stamps = () => ['..', '', 'd', 'd/f'].map(path => fs.statSync(mirror.onDisk(path)).ctimeMs);
	const [before, {updatedMs}] = [stamps(), metadata()];
	await waitForScan();
	await waitForScan();
	await updater.stop();
	t.deepEqual(stamps(), before);
	t.is(metadata().updatedMs, updatedMs);
});

test('freezes the mirror while it is served and catches up afterwards', async t => {
	const {mirror, updater, report, waitUntilComplete} = await startUpdater(t, FREQUENT_SCANS);
	const before = mirror.describeMirror();
	updater.isServed = true;
	mirror.write('d/f', 'second');
	report('d/f');
	// Enough time for several attempts. On a slower machine the test proves less but does not fail.
	await delay(1000);
	t.deepEqual(mirror.describeMirror(), before);
	t.false(updater.isComplete);
	updater.isServed = false;
	await waitUntilComplete();
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
});

test('gives the quota the size of the tree, also after a restart with wrong counts', async t => {
	const quota = new TreeQuota();
	quota.setLimits(1000, 100);
	quota.setUsageKnown(true);
	const {mirror, updater, report} = await startUpdater(t, {quota});
	mirror.write('d/a', 'a'.repeat(600));
	report('d/a');
	await until('the new file', () => quota.usedBytes === 603);
	fs.rmSync(mirror.at('d/f'));
	report('d/f');
	await until('the removal', () => quota.usedBytes === 600);
	t.is(quota.report()?.usedEntries, fs.readdirSync(mirror.tree, {recursive: true}).length);
	await updater.stop();
	const restarted = new TreeQuota();
	restarted.setUsageKnown(true);
	const again = mirror.updater({quota: restarted});
	t.is(restarted.usedBytes, 600);
	for (const path of [mirror.at('d/a'), mirror.onDisk('d/a')]) fs.rmSync(path);
	mirror.write('new', 'x');
	again.follow({path: mirror.tree}, FILESYSTEM);
	await until('the first scan', () => again.isComplete);
	await until('the new count', () => restarted.usedBytes === 1);
});

test('does not mirror the directory underneath a lost mount', async t => {
	const {mirror, updater} = await startUpdater(t, FREQUENT_SCANS);
	const below = join(mirror.tree, '..', 'below');
	fs.mkdirSync(below);
	updater.follow({path: below, connection: 4711}, FILESYSTEM);
	await delay(1500);
	t.is(mirror.read('d/f'), 'one');
	// The same without an expected FUSE connection.
	updater.follow({path: below}, FILESYSTEM);
	await until('an empty tree', () => mirror.read('d') === 'ENOENT');
});

test('preserves the mirror while the source is missing, and applies queued changes once it is back', async t => {
	const {mirror, updater, report, waitUntilComplete} = await startUpdater(t);
	mirror.write('d/f', 'second');
	fs.renameSync(mirror.tree, `${mirror.tree}-away`);
	report('d/f');
	await delay(1500);
	t.false(updater.isComplete, 'the unreadable change is missing');
	t.is(mirror.read('d/f'), 'one');
	t.is(updater.problem, undefined, 'the control loop reports a lost mount');
	fs.renameSync(`${mirror.tree}-away`, mirror.tree);
	mirror.write('d/g', 'reported');
	report('d/g');
	await waitUntilComplete();
	t.deepEqual(mirror.describeMirror('d'), mirror.describeSource('d'));
});

test('mirrors a file created or moved by another node when this node changes it', async t => {
	const {mirror, metadata, report, waitUntilComplete} = await startUpdater(t);
	const {checkedMs} = metadata();
	mirror.write('d/.new', 'made');
	fs.renameSync(mirror.at('d/.new'), mirror.at('d/f'));
	mirror.ring.noteFile(mirror.inoAt('d/f'), Buffer.from('d/f'));
	await waitUntilComplete();
	t.is(mirror.read('d/f'), 'made');
	// A file created and removed on this node triggers no search.
	mirror.write('d/lock', '1');
	report('d/lock');
	mirror.ring.noteFile(mirror.inoAt('d/lock'), Buffer.from('d/lock'));
	fs.rmSync(mirror.at('d/lock'));
	report('d/lock');
	await waitUntilComplete();
	// The file is no longer at the path that this node knows.
	fs.renameSync(mirror.at('d/f'), mirror.at('g'));
	mirror.write('g', 'moved');
	mirror.ring.noteFile(mirror.inoAt('g'), Buffer.from('d/f'));
	await waitUntilComplete();
	// The other node's journal reports the rename later.
	for (const path of ['g', 'd/f']) report(path, true);
	await waitUntilComplete();
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(metadata().checkedMs, checkedMs, 'no full scan was needed');
});

test('logs a write error once and retries', async t => {
	const problems: string[] = [];
	const mirror = new ScratchMirror(t);
	fs.writeFileSync(mirror.directory, 'in the way');
	const updater = mirror.updater({onProblem: problem => void problems.push(problem)});
	updater.follow({path: mirror.tree}, FILESYSTEM);
	await until('the problem', () => updater.problem !== undefined);
	t.is(updater.problem, `cannot write to ${mirror.directory}: EEXIST`);
	fs.rmSync(mirror.directory);
	await until('the first scan', () => updater.isComplete);
	t.is(updater.problem, undefined);
	t.is(problems.length, 1);
});

test('rebuilds a deleted mirror', async t => {
	const {mirror, updater, report, waitUntilComplete} = await startUpdater(t, {onProblem: () => undefined});
	fs.rmSync(mirror.directory, {recursive: true});
	mirror.write('d/g', 'reported');
	report('d/g');
	await waitUntilComplete();
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(updater.problem, undefined);
});

test.serial('runs full scans despite continuous changes', async t => {
	const {mirror, report} = await startUpdater(t, FREQUENT_SCANS);
	let made = 0;
	const timer = setInterval(() => {
		// Another node creates the directory, and this node creates the file.
		const path = `d${++made % 50}/ours`;
		mirror.write(path, String(made));
		report(path);
	}, 5);
	t.teardown(() => clearInterval(timer));
	await until('some changes', () => made > 50);
	mirror.write('d/f', 'second');
	await until('the next full scan', () => mirror.read('d/f') === 'second');
	t.pass();
});

test('repairs disk corruption in the first scan after a start', async t => {
	const {mirror, updater} = await startUpdater(t);
	await updater.stop();
	fs.writeFileSync(mirror.onDisk('d/f'), 'onE');
	t.is(mirror.read('d/f'), 'EIO');
	const again = mirror.updater();
	again.follow({path: mirror.tree}, FILESYSTEM);
	await until('the first scan', () => again.isComplete);
	t.is(mirror.read('d/f'), 'one');
});

test('finds a file created in a directory that another node has moved', async t => {
	const {mirror, updater, metadata, report, waitUntilComplete} = await startUpdater(t);
	fs.renameSync(mirror.at('d'), mirror.at('e'));
	mirror.write('e/new', 'reported');
	report('d/new');
	mirror.ring.noteFile(mirror.inoAt('e/new'), Buffer.from('d/new'));
	await waitUntilComplete();
	// The other node's journal reports the rename later.
	for (const path of ['e', 'd']) report(path, true);
	await waitUntilComplete();
	t.is(mirror.read('e/new'), 'reported');
	// No full scan is needed for a change in a directory that is gone.
	const {checkedMs} = metadata();
	fs.rmSync(mirror.at('e'), {recursive: true});
	for (const path of ['e/f', 'e/new', 'e']) report(path);
	await waitUntilComplete();
	mirror.write('last', 'x');
	updater.queueRemoteChanges([{path: Buffer.from('gone/f')}, {path: Buffer.from('last')}]);
	await until("the other node's changes", () => mirror.read('last') === 'x');
	report('last');
	await waitUntilComplete();
	t.is(metadata().checkedMs, checkedMs);
});

test('does not mark the mirror consistent if stopped during a scan', async t => {
	const {mirror, updater} = await startUpdater(t);
	await updater.stop();
	t.like(mirror.view.readMetadata(), {quiet: true});
	for (let i = 0; i < 200; i++) mirror.write(`d/${i}`, 'x');
	updater.follow({path: mirror.tree}, FILESYSTEM);
	updater.queueRemoteChanges([{path: null}]);
	await until('some of the files', () => fs.readdirSync(mirror.onDisk('d')).length > 1);
	await updater.stop();
	t.like(mirror.view.readMetadata(), {quiet: false});
});

test('mirrors a write under the remaining name after one of two links is removed', async t => {
	const {mirror, report, waitUntilComplete} = await startUpdater(t);
	const ino = mirror.inoAt('d/f');
	// The updater never sees both links at once.
	fs.linkSync(mirror.at('d/f'), mirror.at('g'));
	for (const path of ['g', 'd/f']) report(path);
	mirror.ring.noteFile(ino, null);
	fs.rmSync(mirror.at('d/f'));
	report('d/f');
	await waitUntilComplete();
	mirror.write('g', 'second');
	mirror.ring.noteFile(ino, null);
	await waitUntilComplete();
	t.is(mirror.read('g'), 'second');
});

test('has caught up only once the queued changes are applied, and after `distrust` only after a new scan', async t => {
	const {mirror, updater, report} = await startUpdater(t);
	mirror.write('d/f', 'reported');
	report('d/f');
	await until('the reported change', updater.catchUp());
	t.is(mirror.read('d/f'), 'reported');
	mirror.write('d/f', 'not reported');
	updater.distrust();
	await until('a full scan', updater.catchUp());
	t.is(mirror.read('d/f'), 'not reported');
});

test('applies a change to a long path without a full scan', async t => {
	const {mirror, metadata, report, waitUntilComplete} = await startUpdater(t);
	const {checkedMs} = metadata();
	const path = `${'d'.repeat(250)}/${'f'.repeat(250)}`;
	mirror.write(path, 'long');
	for (const each of [path.slice(0, 250), path]) report(each);
	await waitUntilComplete();
	t.is(mirror.read(path), 'long');
	t.is(metadata().checkedMs, checkedMs);
});

test('a check advances the age only once the mirror is current, and starts a scan that no reader waits for', async t => {
	const {mirror, updater, metadata, report, waitUntilComplete} = await startUpdater(t);
	const {checkedMs} = metadata();
	await until('a later time', () => Date.now() > checkedMs);
	mirror.write('d/f', 'reported');
	report('d/f');
	updater.beginCheck()(true);
	t.is(metadata().checkedMs, checkedMs);
	await waitUntilComplete();
	t.true(metadata().checkedMs > checkedMs);
	t.false(metadata().quiet);

	mirror.write('d/f', 'not reported');
	updater.distrust();
	updater.beginCheck()(true);
	t.false(metadata().quiet);
	await until('a full scan', () => mirror.read('d/f') === 'not reported');
});

test.serial(
	'retries a file that keeps changing, which stays the only outdated path even after a full scan',
	async t => {
		const {mirror, updater, metadata, report} = await startUpdater(t);
		mirror.write('busy', 'x'.repeat(5000));
		let isBusy = true;
		t.teardown(() => void (isBusy = false));
		// Runs between any two system calls of the updater.
		const append = (): void => {
			if (!isBusy) return;
			fs.appendFileSync(mirror.at('busy'), 'x');
			setImmediate(append);
		};
		append();
		report('busy');
		await until('a failed retry', () => updater.unreadable === 1);
		t.deepEqual(updater.listOutdatedPaths(), ['busy']);
		updater.distrust();
		const isCurrent = updater.catchUp();
		await until('a full scan', () => updater.listOutdatedPaths() !== undefined);
		t.deepEqual(updater.listOutdatedPaths(), ['busy']);
		t.false(isCurrent());
		t.true(updater.catchUp('readable')());
		const {checkedMs} = metadata();
		isBusy = false;
		await until('a successful retry', isCurrent);
		t.deepEqual(mirror.describeMirror(), mirror.describeSource());
		t.is(metadata().checkedMs, checkedMs);
	},
);

for (const way of ['a reported change', 'a full scan'])
	test(`does not serve a link count that includes a hidden name after ${way}, and corrects it without a report`, async t => {
		const {mirror, updater, report} = await startUpdater(t);
		const hidden = `${mirror.tree}-hidden`;
		fs.linkSync(mirror.at('d/f'), hidden);
		if (way === 'a full scan') updater.distrust();
		else report('d/f');
		await until('the scan', updater.catchUp('readable'));
		t.deepEqual(updater.listOutdatedPaths(), ['d/f']);
		fs.rmSync(hidden);
		await until('a successful retry', updater.catchUp());
		t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	});

/** Restarts the updater of a large mirror. The mirrors in `bricks` stand in for the servers' bricks. */
const restartWithListings = async (
	t: ExecutionContext,
	whileDown: (mirror: ScratchMirror, bricks: [ScratchMirror, ScratchMirror]) => Promise<void>,
	hasBatches = false,
) => {
	const [mirror, ...bricks] = [new ScratchMirror(t), new ScratchMirror(t), new ScratchMirror(t)];
	for (let i = 0; i < 200; i++) mirror.write(`d${i % 4}/${i}`, 'old');
	await mirror.scan();
	await whileDown(mirror, bricks);
	async function* list({directory}: ScratchMirror, verifies = false) {
		await fs.promises.access(directory);
		yield listMirror(directory, null, verifies, Infinity).listed;
	}
	async function* listBrick(brick: ScratchMirror) {
		await listed.delay;
		for await (const page of list(brick)) yield page.map(([path, digest]) => [path, digest] as const);
	}
	const listed = {count: 0, delay: Promise.resolve()};
	const listBricks = (extent: string) => {
		listed.count++;
		return bricks.slice(0, extent === 'one' ? 1 : 2).map(listBrick);
	};
	const updater = mirror.updater({
		...(hasBatches && {batches: mirror.batches()}),
		listings: {
			listMirror: verifies => list(mirror, verifies),
			listBricks,
			readChecksums: async () => Promise.resolve([]),
		},
	});
	updater.observeConnections(1, bricks.length);
	updater.follow({path: mirror.tree}, FILESYSTEM);
	await until('the first scan', updater.catchUp());
	return {mirror, updater, bricks, listed};
};

test('after a restart, reads only the paths at which any brick differs, and finds the others by inode', async t => {
	const {mirror, updater} = await restartWithListings(t, async (source, [stale, current]) => {
		const root = fs.openSync(source.tree, 'r');
		t.teardown(() => fs.closeSync(root));
		await stale.scan({root});
		for (const path of ['d0/0', 'new/sub/f']) source.write(path, 'changed');
		fs.rmSync(source.at('d0/4'));
		fs.rmSync(source.at('d1'), {recursive: true});
		fs.renameSync(source.at('d2'), source.at('moved'));
		fs.writeFileSync(source.onDisk('d0/8'), 'bad');
		await current.scan({root});
		source.write('d3/3', 'after the listing');
	});
	t.is(mirror.read('d3/3'), 'old');
	mirror.ring.noteFile(mirror.inoAt('d3/3'), null);
	await until('the change', updater.catchUp());
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(updater.getMetadata(FILESYSTEM)!.files, mirror.describeSource().length);
});

test('scans the mount if a brick cannot be listed', async t => {
	const {mirror} = await restartWithListings(t, async source => fs.promises.rm(source.at('d0/0')));
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
});

/** Makes a stand-in for a brick equal to the source. */
const updateBrick = async (brick: ScratchMirror, source: ScratchMirror): Promise<void> => {
	const root = fs.openSync(source.tree, 'r');
	await brick.scan({root}).finally(() => fs.closeSync(root));
};

const XATTR_PATHS = ['', 'd0', 'd0/0'];

/** Leaves a mirror as an earlier release could: it has current attributes, but lacks an extended attribute. */
const makeOldMirror = async (mirror: ScratchMirror): Promise<void> => {
	for (const path of XATTR_PATHS)
		setxattr(cstring(mirror.at(path)), cstring('user.note'), Buffer.from('kept'));
	await mirror.scan();
	for (const path of XATTR_PATHS) {
		await using file = await fs.promises.open(mirror.onDisk(path));
		await setRecord(file.fd, {...(await readRecordAt(file.fd, ''))!, xattrs: []});
		const {format: _format, ...metadata} = mirror.view.readMetadata()!;
		if (path === '') await writeMetadata(file.fd, metadata);
	}
};

for (const source of ['the mount', 'the mount after listings', 'batches'] as const)
	test(`reads a mirror of an earlier release again from ${source} before it counts as current`, async t => {
		const restartSmall = async () => {
			const mirror = new ScratchMirror(t);
			mirror.write('d0/0', 'old');
			await makeOldMirror(mirror);
			const updater = mirror.updater();
			updater.follow({path: mirror.tree}, FILESYSTEM);
			await until('the first scan', updater.catchUp());
			return {mirror, updater};
		};
		const prepare = async (old: ScratchMirror, bricks: readonly ScratchMirror[]): Promise<void> => {
			await makeOldMirror(old);
			for (const brick of bricks) await updateBrick(brick, old);
		};
		const {mirror, updater} = await (source === 'the mount'
			? restartSmall()
			: restartWithListings(t, prepare, source === 'batches'));
		t.deepEqual(
			XATTR_PATHS.map(path => mirror.withFile(path, ({xattrs}) => String(xattrs?.[0]?.value))),
			['kept', 'kept', 'kept'],
		);
		await updater.stop();
		t.is(mirror.view.readMetadata()?.format, MIRROR_FORMAT, 'the next start does not repeat that');
	});

const restartWithEqualBricks = async (t: ExecutionContext) =>
	restartWithListings(t, async (source, bricks) => {
		for (const brick of bricks) await updateBrick(brick, source);
	});

test('after a heal, only the paths that have changed since the listing of all bricks are outdated', async t => {
	const {mirror, updater, listed} = await restartWithEqualBricks(t);
	mirror.write('d0/0', 'on one brick');
	updater.queueRemoteChanges([{path: Buffer.from('d0/0')}]);
	await until('the change', updater.catchUp());
	for (const content of ['first heal', 'second heal']) {
		mirror.write('d0/0', content);
		updater.noteHeal();
		t.deepEqual(updater.listOutdatedPaths(), ['d0/0']);
		await until('the heal', updater.catchUp());
		t.is(mirror.read('d0/0'), content);
	}
	t.is(listed.count, 1);
});

test('lists the bricks when a server returns, and has not caught up with its heal before their differences', async t => {
	const {mirror, updater, bricks, listed} = await restartWithEqualBricks(t);
	let finishListing = (): void => undefined;
	listed.delay = new Promise(resolve => (finishListing = resolve));
	for (const path of ['d1/1', 'new/sub/f']) mirror.write(path, 'healed');
	await updateBrick(bricks[1], mirror);
	for (const servers of [0, 2, 2]) updater.observeConnections(1, servers);
	await until('the listing', () => listed.count === 2);
	updater.noteHeal();
	const isCurrent = updater.catchUp();
	t.false(isCurrent());
	t.is(updater.listOutdatedPaths(), undefined);
	finishListing();
	await until('the heal', isCurrent);
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(listed.count, 2);
});

test('a check does not count while the paths of a heal are unknown', async t => {
	const {updater, listed} = await restartWithEqualBricks(t);
	let finishListing = (): void => undefined;
	listed.delay = new Promise(resolve => (finishListing = resolve));
	t.teardown(finishListing);
	for (const servers of [0, 2, 2]) updater.observeConnections(1, servers);
	await until('the listing', () => listed.count === 2);
	updater.noteHeal();
	const {checkedMs, quiet} = updater.getMetadata(FILESYSTEM)!;
	await until('a later time', () => Date.now() > checkedMs);
	updater.beginCheck()(true);
	t.like(updater.getMetadata(FILESYSTEM), {checkedMs, quiet});
	finishListing();
	await until('the heal', updater.catchUp());
	updater.beginCheck()(true);
	t.true(updater.getMetadata(FILESYSTEM)!.checkedMs > checkedMs);
});

for (const [what, cause] of Object.entries<(updater: MirrorUpdater) => void>({
	'a server has left since the listing': updater => updater.observeConnections(1, 0),
	'the mount was replaced since the listing': updater => updater.observeConnections(2, 2),
	'the listing has omitted a brick': updater => {
		for (let i = 0; i < 2; i++) updater.observeConnections(1, 3);
	},
	'many paths have changed': updater =>
		updater.queueRemoteChanges(Array.from({length: 200}, (_, i) => ({path: Buffer.from(`gone-${i}`)}))),
}))
	test(`runs a full scan after a heal if ${what}`, async t => {
		const {mirror, updater, bricks, listed} = await restartWithEqualBricks(t);
		cause(updater);
		if (what.includes('omitted')) await until('the listing', () => listed.count === 2);
		updater.noteHeal();
		t.is(updater.listOutdatedPaths(), undefined);
		await until('the scan', updater.catchUp());
		t.is(listed.count, what.includes('omitted') ? 3 : 2);
		t.deepEqual(mirror.describeMirror(), bricks[0].describeMirror());
	});
