/** A copy that follows a directory: what it takes over, when it does not, and what it leaves alone. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {type CopyFollowerOptions, goesOn} from '../../../src/mirror/follower.ts';
import {descriptorsTo} from '../../support/descriptors.ts';
import {FILESYSTEM, ScratchCopy, until} from '../../support/scratch-copy.ts';

const OFTEN = {lookEveryMs: 200};

/** A follower that has a quiet copy of `d/f`. Unless the options say otherwise, it looks at the whole tree only when it has to. */
const following = async (t: ExecutionContext, options: Partial<CopyFollowerOptions> = {}) => {
	const copy = new ScratchCopy(t);
	copy.write('d/f', 'one');
	const follower = copy.follower(options);
	const facts = () => follower.copyOf(FILESYSTEM)!;
	follower.follow({path: copy.tree}, FILESYSTEM);
	await until('a quiet copy', () => follower.isComplete && facts().quiet);
	const report = (path: string, isRenamed = false): void =>
		copy.ring.noteName(Buffer.from(path), {isRenamed});
	const complete = async (): Promise<void> => until('all that was reported', () => follower.isComplete);
	const nextLook = async (): Promise<void> => {
		const nowMs = Date.now();
		await until('a look', () => facts().checkedMs > nowMs);
	};
	return {copy, follower, facts, report, complete, nextLook};
};

test('reported changes are taken over, and others too; a restart finds it all, without the tree', async t => {
	const {copy, follower, facts, complete} = await following(t, OFTEN);
	copy.write('d/new', 'told');
	copy.ring.noteName(Buffer.from('d/new'), {isMade: true});
	t.false(follower.isComplete);
	await complete();
	t.false(copy.ring.isAwaited(Buffer.from('d/new')));
	t.is(copy.read('d/new'), 'told');
	copy.write('other', 'not told');
	fs.rmSync(copy.at('d/f'));
	await until('what was not reported', () => copy.read('d/f') === 'ENOENT' && facts().quiet);
	t.deepEqual(copy.copied(), copy.original());
	await follower.stop();
	fs.rmSync(copy.tree, {recursive: true});
	const again = copy.follower();
	t.like(again.copyOf(FILESYSTEM), {files: 4, bytes: 'told'.length + 'not told'.length, quiet: true});
	t.is(
		again.copyOf('0f9d2a4c-0000-4000-8000-00000000ffff'),
		undefined,
		'there is none of another filesystem',
	);
});

test('what other nodes change is taken over before the next look, also in a directory that is reported later', async t => {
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
	t.is(facts().checkedMs, checkedMs, 'no look at everything was needed');
});

test('the next generation is followed from where the one before was left, without a look at everything', async t => {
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

test('after half a minute without a look the next generation begins with one, unless looks are rarer', t => {
	t.true(goesOn(5000, 15_000, 35_000));
	t.false(goesOn(5000, 15_000, 35_001));
	t.true(goesOn(5000, 600_000, 600_000));
});

test('the copy of another filesystem is replaced as a whole', async t => {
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

test('looks that find nothing write nothing; the age is that of the last look', async t => {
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

test('a copy that is read does not change; afterwards it catches up', async t => {
	const {copy, follower, report, complete} = await following(t, OFTEN);
	const before = copy.copied();
	follower.isServed = true;
	copy.write('d/f', 'second');
	report('d/f');
	// Time for several tries. On a slower machine the test proves less, and does not fail.
	await delay(1000);
	t.deepEqual(copy.copied(), before);
	t.false(follower.isComplete);
	follower.isServed = false;
	await complete();
	t.deepEqual(copy.copied(), copy.original());
});

test('above the limit the copy stays as it was, whoever made the tree so large', async t => {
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
	// A look that ends early closes what it had open.
	await until('nothing is open', () => descriptorsTo(copy.tree) + descriptorsTo(copy.directory) === 0);
	fs.rmSync(copy.at('d/a'));
	await until('room again', () => follower.problem === undefined);
	t.deepEqual(copy.copied(), copy.original());
});

test('above the limit, small files are still replaced, and writes that do not fit put no look off', async t => {
	const {copy, follower, report} = await following(t, {...OFTEN, limitBytes: 1000});
	copy.write('large', 'x'.repeat(2000));
	report('large');
	await until('the problem', () => follower.problem !== undefined);
	copy.write('d/f', 'ne');
	const timer = setInterval(report, 5, 'd/f');
	t.teardown(() => clearInterval(timer));
	await until('the small file', () => copy.read('d/f') === 'ne');
	// A look that is too large as well ends at `large`, but takes over the root's attributes first.
	const again = setInterval(report, 5, 'd/large');
	t.teardown(() => clearInterval(again));
	fs.renameSync(copy.at('large'), copy.at('d/large'));
	for (const mode of [0o711, 0o700, 0o755]) {
		fs.chmodSync(copy.tree, mode);
		await until('a look', () => copy.copied()[0] === copy.original()[0]);
	}
	t.false(follower.isComplete);
});

test('what lies below a mount that went away is not its content', async t => {
	const {copy, follower} = await following(t, OFTEN);
	const below = join(copy.tree, '..', 'below');
	fs.mkdirSync(below);
	follower.follow({path: below, connection: 4711}, FILESYSTEM);
	await delay(1500);
	t.is(copy.read('d/f'), 'one');
	// The same without a word about what is mounted there.
	follower.follow({path: below}, FILESYSTEM);
	await until('an empty tree', () => copy.read('d') === 'ENOENT');
});

test('a tree that is away leaves the copy; what was reported meanwhile is taken over when it is back', async t => {
	const {copy, follower, report, complete} = await following(t);
	copy.write('d/f', 'second');
	fs.renameSync(copy.tree, `${copy.tree}-away`);
	report('d/f');
	await delay(1500);
	t.false(follower.isComplete, 'a change that could not be read is not in it');
	t.is(copy.read('d/f'), 'one');
	t.is(follower.problem, undefined, 'the loop reports a mount that is lost');
	fs.renameSync(`${copy.tree}-away`, copy.tree);
	copy.write('d/g', 'told');
	report('d/g');
	await complete();
	t.deepEqual(copy.copied('d'), copy.original('d'));
});

test('a file that another node has made or moved is taken over when this node changes it', async t => {
	const {copy, facts, report, complete} = await following(t);
	const {checkedMs} = facts();
	copy.write('d/.new', 'made');
	fs.renameSync(copy.at('d/.new'), copy.at('d/f'));
	copy.ring.noteFile(copy.inoAt('d/f'), Buffer.from('d/f'));
	await complete();
	t.is(copy.read('d/f'), 'made');
	// Made by this node and removed: looked for nowhere.
	copy.write('d/lock', '1');
	report('d/lock');
	copy.ring.noteFile(copy.inoAt('d/lock'), Buffer.from('d/lock'));
	fs.rmSync(copy.at('d/lock'));
	report('d/lock');
	await complete();
	t.is(facts().checkedMs, checkedMs, 'no look at everything was needed so far');
	// It is no longer where this node has seen it last.
	fs.renameSync(copy.at('d/f'), copy.at('g'));
	copy.write('g', 'moved');
	copy.ring.noteFile(copy.inoAt('g'), Buffer.from('d/f'));
	await complete();
	t.deepEqual(copy.copied(), copy.original());
});

test('a follower that can not write says why, once, and tries again', async t => {
	const said: string[] = [];
	const copy = new ScratchCopy(t);
	fs.writeFileSync(copy.directory, 'in the way');
	const follower = copy.follower({onProblem: problem => void said.push(problem)});
	follower.follow({path: copy.tree}, FILESYSTEM);
	await until('the problem', () => follower.problem !== undefined);
	t.is(follower.problem, `${copy.directory} can't be written: EEXIST`);
	fs.rmSync(copy.directory);
	await until('the first look', () => follower.isComplete);
	t.is(follower.problem, undefined);
	t.is(said.length, 1);
});

test('a copy that somebody removes is made anew', async t => {
	const {copy, follower, report, complete} = await following(t, {onProblem: () => undefined});
	fs.rmSync(copy.directory, {recursive: true});
	copy.write('d/g', 'told');
	report('d/g');
	await complete();
	t.deepEqual(copy.copied(), copy.original());
	t.is(follower.problem, undefined);
});

test('everything is looked at although changes are reported all the time', async t => {
	const {copy, report} = await following(t, OFTEN);
	let made = 0;
	const timer = setInterval(() => {
		// The directory is another node's, the file is ours.
		const path = `d${++made % 50}/ours`;
		copy.write(path, String(made));
		report(path);
	}, 5);
	t.teardown(() => clearInterval(timer));
	await until('some changes', () => made > 50);
	copy.write('d/f', 'second');
	await until('the next look', () => copy.read('d/f') === 'second');
	t.pass();
});

test('the first look after a start mends what the disk has damaged', async t => {
	const {copy, follower} = await following(t);
	await follower.stop();
	fs.writeFileSync(copy.onDisk('d/f'), 'onE');
	t.is(copy.read('d/f'), 'EIO');
	const again = copy.follower();
	again.follow({path: copy.tree}, FILESYSTEM);
	await until('the first look', () => again.isComplete);
	t.is(copy.read('d/f'), 'one');
});

test('a name that this node makes in a directory that another node has moved is looked for', async t => {
	const {copy, follower, facts, report, complete} = await following(t);
	fs.renameSync(copy.at('d'), copy.at('e'));
	copy.write('e/new', 'told');
	report('d/new');
	copy.ring.noteFile(copy.inoAt('e/new'), Buffer.from('d/new'));
	await complete();
	t.is(copy.read('e/new'), 'told');
	// Not if this node has removed the directory, or if the change is another node's, whose journal will tell the rest.
	await until('a quiet copy', () => facts().quiet);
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

test('a copy that is left in the middle of a look does not call itself quiet', async t => {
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

test('a file that is written to after it has lost one of two names is taken over under the other', async t => {
	const {copy, report, complete} = await following(t);
	const ino = copy.inoAt('d/f');
	// The follower never sees it with both.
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
