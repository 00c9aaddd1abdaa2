/** A mirror that follows a local directory. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {type CopyFollowerOptions, goesOn} from '../../../src/mirror/follower.ts';
import {descriptorsTo} from '../../support/descriptors.ts';
import {FILESYSTEM, ScratchCopy, until} from '../../support/scratch-copy.ts';

const OFTEN: Partial<CopyFollowerOptions> = {lookEveryMs: 200};

/** Starts a follower with a consistent mirror of `d/f`. By default it runs a full scan only when necessary. */
const following = async (t: ExecutionContext, options: Partial<CopyFollowerOptions> = {}) => {
	const copy = new ScratchCopy(t);
	copy.write('d/f', 'one');
	const follower = copy.follower(options);
	const facts = () => follower.copyOf(FILESYSTEM)!;
	follower.follow({path: copy.tree}, FILESYSTEM);
	await until('a consistent mirror', () => follower.isComplete && facts().quiet);
	const report = (path: string, isRenamed = false): void =>
		copy.ring.noteName(Buffer.from(path), {isRenamed});
	const complete = async (): Promise<void> => until('all reported changes', () => follower.isComplete);
	const nextLook = async (): Promise<void> => {
		const nowMs = Date.now();
		await until('a full scan', () => facts().checkedMs > nowMs);
	};
	return {copy, follower, facts, report, complete, nextLook};
};

test('applies reported and unreported changes, and reloads the mirror after a restart without the source', async t => {
	const {copy, follower, facts, complete} = await following(t, OFTEN);
	copy.write('d/new', 'reported');
	copy.ring.noteName(Buffer.from('d/new'), {isMade: true});
	t.false(follower.isComplete);
	await complete();
	t.false(copy.ring.isAwaited(Buffer.from('d/new')));
	t.is(copy.read('d/new'), 'reported');
	copy.write('other', 'unreported');
	fs.rmSync(copy.at('d/f'));
	await until('the unreported changes', () => copy.read('d/f') === 'ENOENT' && facts().quiet);
	t.deepEqual(copy.copied(), copy.original());
	await follower.stop();
	fs.rmSync(copy.tree, {recursive: true});
	const again = copy.follower();
	t.like(again.copyOf(FILESYSTEM), {files: 4, bytes: 'reported'.length + 'unreported'.length, quiet: true});
	t.is(
		again.copyOf('0f9d2a4c-0000-4000-8000-00000000ffff'),
		undefined,
		'there is no mirror of another filesystem',
	);
});

test('applies remote changes without a full scan, even if their directory is reported later', async t => {
	const {copy, follower, facts, report, complete} = await following(t);
	const {checkedMs} = facts();
	copy.write('new/sub/f', 'two');
	fs.rmSync(copy.at('d/f'));
	follower.changedElsewhere(['new/sub/f', 'd/f', 'new/sub', 'new'].map(path => [Buffer.from(path)]));
	t.true(follower.isComplete, "this node's users have changed nothing");
	await until('the removal', () => copy.read('d/f') === 'ENOENT');
	t.deepEqual(copy.copied(), copy.original());
	report('d/own');
	follower.changedElsewhere([[Buffer.from('d')]]);
	t.false(follower.isComplete);
	await complete();
	t.is(facts().checkedMs, checkedMs, 'no full scan was needed');
});

test('resumes on the next generation without a full scan', async t => {
	const {copy, follower, facts, report, complete} = await following(t);
	const {checkedMs} = facts();
	await follower.stop();
	copy.write('d/f', 'second');
	report('d/f');
	t.false(follower.isComplete);
	follower.follow({path: copy.tree}, FILESYSTEM);
	await complete();
	t.is(copy.read('d/f'), 'second');
	t.is(facts().checkedMs, checkedMs);
});

test('rescans a new generation after 30 s without a scan, unless scans are rarer than that', t => {
	t.true(goesOn(5000, 15_000, 35_000));
	t.false(goesOn(5000, 15_000, 35_001));
	t.true(goesOn(5000, 600_000, 600_000));
});

test('replaces the mirror of another filesystem entirely', async t => {
	const {copy, follower, complete} = await following(t);
	const other = new ScratchCopy(t);
	other.write('theirs', 'x');
	follower.follow({path: other.tree}, 'another');
	t.false(follower.isComplete);
	await complete();
	t.deepEqual(copy.copied(), other.original());
	t.is(follower.copyOf(FILESYSTEM), undefined);
	t.like(follower.copyOf('another'), {files: 2, bytes: 1});
});

test('writes nothing when scans find no change, but advances the scan time', async t => {
	const {copy, follower, facts, nextLook} = await following(t, OFTEN);
	await follower.stop();
	follower.follow({path: copy.tree}, FILESYSTEM);
	const stamps = () => ['..', '', 'd', 'd/f'].map(path => fs.statSync(copy.onDisk(path)).ctimeMs);
	const [before, {updatedMs}] = [stamps(), facts()];
	await nextLook();
	await nextLook();
	await follower.stop();
	t.deepEqual(stamps(), before);
	t.is(facts().updatedMs, updatedMs);
});

test('freezes the mirror while it is served and catches up afterwards', async t => {
	const {copy, follower, report, complete} = await following(t, OFTEN);
	const before = copy.copied();
	follower.isServed = true;
	copy.write('d/f', 'second');
	report('d/f');
	// Enough time for several attempts. On a slower machine the test proves less but does not fail.
	await delay(1000);
	t.deepEqual(copy.copied(), before);
	t.false(follower.isComplete);
	follower.isServed = false;
	await complete();
	t.deepEqual(copy.copied(), copy.original());
});

test('leaves the mirror unchanged while the tree exceeds the limit', async t => {
	const {copy, follower, facts, report, complete} = await following(t, {...OFTEN, limitBytes: 1000});
	copy.write('d/a', 'a'.repeat(600));
	report('d/a');
	await complete();
	// Each alone would fit.
	copy.write('d/b', 'b'.repeat(600));
	report('d/b');
	await until('the problem', () => /^more than [\d.]+ MiB of/.test(follower.problem ?? ''));
	t.is(copy.read('d/b'), 'ENOENT');
	t.false(follower.isComplete);
	t.is(facts().bytes, 603);
	// An aborted scan closes its descriptors.
	await until('nothing is open', () => descriptorsTo(copy.tree) + descriptorsTo(copy.directory) === 0);
	fs.rmSync(copy.at('d/a'));
	await until('room again', () => follower.problem === undefined);
	t.deepEqual(copy.copied(), copy.original());
});

test('still replaces small files above the limit, and does not let oversized writes postpone scans', async t => {
	const {copy, follower, report} = await following(t, {...OFTEN, limitBytes: 1000});
	copy.write('large', 'x'.repeat(2000));
	report('large');
	await until('the problem', () => follower.problem !== undefined);
	copy.write('d/f', 'ne');
	const timer = setInterval(report, 5, 'd/f');
	t.teardown(() => clearInterval(timer));
	await until('the small file', () => copy.read('d/f') === 'ne');
	// The full scan also aborts at `large`, but mirrors the root's attributes first.
	const again = setInterval(report, 5, 'd/large');
	t.teardown(() => clearInterval(again));
	fs.renameSync(copy.at('large'), copy.at('d/large'));
	for (const mode of [0o711, 0o700, 0o755]) {
		fs.chmodSync(copy.tree, mode);
		await until('a full scan', () => copy.copied()[0] === copy.original()[0]);
	}
	t.false(follower.isComplete);
});

test('does not mirror the directory underneath a lost mount', async t => {
	const {copy, follower} = await following(t, OFTEN);
	const below = join(copy.tree, '..', 'below');
	fs.mkdirSync(below);
	follower.follow({path: below, connection: 4711}, FILESYSTEM);
	await delay(1500);
	t.is(copy.read('d/f'), 'one');
	// The same without an expected FUSE connection.
	follower.follow({path: below}, FILESYSTEM);
	await until('an empty tree', () => copy.read('d') === 'ENOENT');
});

test('preserves the mirror while the source is missing, and applies queued changes once it is back', async t => {
	const {copy, follower, report, complete} = await following(t);
	copy.write('d/f', 'second');
	fs.renameSync(copy.tree, `${copy.tree}-away`);
	report('d/f');
	await delay(1500);
	t.false(follower.isComplete, 'the unreadable change is missing');
	t.is(copy.read('d/f'), 'one');
	t.is(follower.problem, undefined, 'the control loop reports a lost mount');
	fs.renameSync(`${copy.tree}-away`, copy.tree);
	copy.write('d/g', 'reported');
	report('d/g');
	await complete();
	t.deepEqual(copy.copied('d'), copy.original('d'));
});

test('mirrors a file created or moved by another node when this node changes it', async t => {
	const {copy, facts, report, complete} = await following(t);
	const {checkedMs} = facts();
	copy.write('d/.new', 'made');
	fs.renameSync(copy.at('d/.new'), copy.at('d/f'));
	copy.ring.noteFile(copy.inoAt('d/f'), Buffer.from('d/f'));
	await complete();
	t.is(copy.read('d/f'), 'made');
	// A file created and removed on this node triggers no search.
	copy.write('d/lock', '1');
	report('d/lock');
	copy.ring.noteFile(copy.inoAt('d/lock'), Buffer.from('d/lock'));
	fs.rmSync(copy.at('d/lock'));
	report('d/lock');
	await complete();
	t.is(facts().checkedMs, checkedMs, 'no full scan was needed so far');
	// The file is no longer at the path that this node knows.
	fs.renameSync(copy.at('d/f'), copy.at('g'));
	copy.write('g', 'moved');
	copy.ring.noteFile(copy.inoAt('g'), Buffer.from('d/f'));
	await complete();
	t.deepEqual(copy.copied(), copy.original());
});

test('logs a write error once and retries', async t => {
	const said: string[] = [];
	const copy = new ScratchCopy(t);
	fs.writeFileSync(copy.directory, 'in the way');
	const follower = copy.follower({onProblem: problem => void said.push(problem)});
	follower.follow({path: copy.tree}, FILESYSTEM);
	await until('the problem', () => follower.problem !== undefined);
	t.is(follower.problem, `cannot write to ${copy.directory}: EEXIST`);
	fs.rmSync(copy.directory);
	await until('the first scan', () => follower.isComplete);
	t.is(follower.problem, undefined);
	t.is(said.length, 1);
});

test('rebuilds a deleted mirror', async t => {
	const {copy, follower, report, complete} = await following(t, {onProblem: () => undefined});
	fs.rmSync(copy.directory, {recursive: true});
	copy.write('d/g', 'reported');
	report('d/g');
	await complete();
	t.deepEqual(copy.copied(), copy.original());
	t.is(follower.problem, undefined);
});

test('runs full scans despite continuous changes', async t => {
	const {copy, report} = await following(t, OFTEN);
	let made = 0;
	const timer = setInterval(() => {
		// Another node creates the directory, and this node creates the file.
		const path = `d${++made % 50}/ours`;
		copy.write(path, String(made));
		report(path);
	}, 5);
	t.teardown(() => clearInterval(timer));
	await until('some changes', () => made > 50);
	copy.write('d/f', 'second');
	await until('the next full scan', () => copy.read('d/f') === 'second');
	t.pass();
});

test('repairs disk corruption in the first scan after a start', async t => {
	const {copy, follower} = await following(t);
	await follower.stop();
	fs.writeFileSync(copy.onDisk('d/f'), 'onE');
	t.is(copy.read('d/f'), 'EIO');
	const again = copy.follower();
	again.follow({path: copy.tree}, FILESYSTEM);
	await until('the first scan', () => again.isComplete);
	t.is(copy.read('d/f'), 'one');
});

test('finds a file created in a directory that another node has moved', async t => {
	const {copy, follower, facts, report, complete} = await following(t);
	fs.renameSync(copy.at('d'), copy.at('e'));
	copy.write('e/new', 'reported');
	report('d/new');
	copy.ring.noteFile(copy.inoAt('e/new'), Buffer.from('d/new'));
	await complete();
	t.is(copy.read('e/new'), 'reported');
	// No full scan is needed if this node removed the directory, or if the change is remote: that journal reports the
	// rest.
	await until('a consistent mirror', () => facts().quiet);
	const {checkedMs} = facts();
	fs.rmSync(copy.at('e'), {recursive: true});
	for (const path of ['e/f', 'e/new', 'e']) report(path);
	await complete();
	copy.write('last', 'x');
	follower.changedElsewhere([[Buffer.from('gone/f')], [Buffer.from('last')]]);
	await until("the other node's changes", () => copy.read('last') === 'x');
	report('last');
	await complete();
	t.is(facts().checkedMs, checkedMs);
});

test('does not mark the mirror consistent if stopped during a scan', async t => {
	const {copy, follower} = await following(t);
	await follower.stop();
	t.like(copy.view.facts(), {quiet: true});
	for (let i = 0; i < 200; i++) copy.write(`d/${i}`, 'x');
	follower.follow({path: copy.tree}, FILESYSTEM);
	follower.changedElsewhere([[null]]);
	await until('some of the files', () => fs.readdirSync(copy.onDisk('d')).length > 1);
	await follower.stop();
	t.like(copy.view.facts(), {quiet: false});
});

test('mirrors a write under the remaining name after one of two links is removed', async t => {
	const {copy, report, complete} = await following(t);
	const ino = copy.inoAt('d/f');
	// The follower never sees both links at once.
	fs.linkSync(copy.at('d/f'), copy.at('g'));
	for (const path of ['g', 'd/f']) report(path);
	copy.ring.noteFile(ino, null);
	fs.rmSync(copy.at('d/f'));
	report('d/f');
	await complete();
	copy.write('g', 'second');
	copy.ring.noteFile(ino, null);
	await complete();
	t.is(copy.read('g'), 'second');
});
