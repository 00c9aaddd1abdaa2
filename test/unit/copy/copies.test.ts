/** A copy that follows a directory: what it takes over, when it does not, and what it leaves alone. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {ChangedRing, createChangedRing} from '../../../src/copy/changed-ring.ts';
import {Copies, leftOff} from '../../../src/copy/copies.ts';
import {CopyIndex} from '../../../src/copy/copy-index.ts';
import {indexPath, packPath} from '../../../src/copy/store.ts';
import {descriptorsTo} from '../../support/descriptors.ts';

const FILESYSTEM = '0f9d2a4c-0000-4000-8000-000000000001';
const DEADLINE_MS = 20_000;
const LOOK_EVERY_MS = 2000;
/** So that none comes before what a test does is over. */
const RARE_LOOKS_MS = 10_000;

const until = async (t: ExecutionContext, what: string, check: () => boolean): Promise<void> => {
	for (const end = performance.now() + DEADLINE_MS; !check();) {
		if (performance.now() > end) return void t.fail(`within ${DEADLINE_MS} ms: ${what}`);
		await delay(10);
	}
};

const following = (
	t: ExecutionContext,
	limitBytes = 1 << 20,
	onProblem = (problem: string): void => void t.fail(problem),
	lookEveryMs = LOOK_EVERY_MS,
) => {
	const scratch = fs.mkdtempSync(join(tmpdir(), 'hekafs-follow-'));
	const tree = join(scratch, 'tree');
	const directory = join(scratch, 'copy');
	fs.mkdirSync(join(tree, 'd'), {recursive: true});
	fs.writeFileSync(join(tree, 'd', 'f'), 'one');
	const buffer = createChangedRing();
	const make = () => new Copies({directory, limitBytes, lookEveryMs, ring: buffer, onProblem});
	const copies = make();
	const serials = (): string[] => fs.readdirSync(directory).filter(name => name.startsWith('index-'));
	t.teardown(async () => {
		await copies.stop();
		// The thread closes what it has open within a moment.
		await delay(100);
		fs.rmSync(scratch, {recursive: true});
	});
	const ino = (name: string): bigint => fs.statSync(join(tree, name), {bigint: true}).ino;
	return {tree, directory, ring: new ChangedRing(buffer), copies, make, serials, ino};
};

/** The content of a path in the newest copy; undefined: no such file. */
const contentIn = (directory: string, copies: Copies, ...path: string[]): string | undefined => {
	const serial = copies.newestOf(FILESYSTEM)?.serial;
	const index = serial === undefined ? undefined : CopyIndex.open(indexPath(directory, serial));
	if (index === undefined) return undefined;
	let at: number | undefined = index.root();
	for (const name of path) at = at === undefined ? undefined : index.lookup(at, Buffer.from(name));
	const content = at === undefined ? undefined : index.content(at);
	index.close();
	if (content === undefined) return undefined;
	const {offset, length} = content;
	return fs
		.readFileSync(packPath(directory, index.facts.pack))
		.subarray(offset, offset + length)
		.toString();
};

test('what this node changes is taken over, what others change too; a restart finds it all, without the tree', async t => {
	const f = following(t);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	fs.writeFileSync(join(f.tree, 'd', 'new'), 'told');
	await until(t, 'nothing more is known', () => f.copies.isComplete);
	f.ring.noteName(f.ino('d'), Buffer.from('new'));
	t.false(f.copies.isComplete, 'what was told is not in it yet');
	await until(t, 'all that was told', () => f.copies.isComplete);
	await until(t, 'what was told', () => contentIn(f.directory, f.copies, 'd', 'new') === 'told');
	fs.writeFileSync(join(f.tree, 'other'), 'not told');
	fs.rmSync(join(f.tree, 'd', 'f'));
	await until(t, 'what was not told', () => contentIn(f.directory, f.copies, 'other') === 'not told');
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), undefined);
	await f.copies.stop();
	fs.rmSync(f.tree, {recursive: true});
	const again = f.make();
	await again.follow(undefined, '');
	t.is(contentIn(f.directory, again, 'd', 'new'), 'told');
	t.is(
		again.newestOf('0f9d2a4c-0000-4000-8000-00000000ffff'),
		undefined,
		'of another filesystem there is none',
	);
	await again.stop();
});

test('what other nodes change is taken over before the next look, also in a directory that is told later', async t => {
	const f = following(t, undefined, undefined, RARE_LOOKS_MS);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'a quiet copy', () => f.copies.newestOf(FILESYSTEM)?.quiet === true);
	const {checkedMs} = f.copies.newestOf(FILESYSTEM)!;
	fs.mkdirSync(join(f.tree, 'new/sub'), {recursive: true});
	fs.writeFileSync(join(f.tree, 'new/sub/f'), 'two');
	fs.rmSync(join(f.tree, 'd/f'));
	f.copies.changedElsewhere(['new/sub/f', 'd/f', 'new/sub', 'new'].map(path => Buffer.from(path)));
	t.true(f.copies.isComplete, "this node's users have changed nothing");
	await until(t, 'the file', () => contentIn(f.directory, f.copies, 'new', 'sub', 'f') === 'two');
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), undefined);
	t.is(f.copies.newestOf(FILESYSTEM)!.checkedMs, checkedMs, 'no look at everything was needed');
	f.ring.noteName(f.ino('d'), Buffer.from('own'));
	f.copies.changedElsewhere([Buffer.from('d')]);
	t.false(f.copies.isComplete);
	await until(t, 'all of it', () => f.copies.isComplete);
});

test('the next generation is followed from where the one before was left, without a look at everything', async t => {
	const f = following(t, undefined, undefined, RARE_LOOKS_MS);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'a quiet copy', () => f.copies.newestOf(FILESYSTEM)?.quiet === true);
	const {checkedMs} = f.copies.newestOf(FILESYSTEM)!;
	// Nobody follows while this is told.
	await f.copies.follow(undefined, FILESYSTEM);
	fs.writeFileSync(join(f.tree, 'd', 'f'), 'two');
	f.ring.noteName(f.ino('d'), Buffer.from('f'));
	t.false(f.copies.isComplete);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'what was told meanwhile', () => f.copies.isComplete);
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), 'two');
	t.is(f.copies.newestOf(FILESYSTEM)!.checkedMs, checkedMs, 'no look at everything was needed');
	await until(t, 'the look that is due', () => f.copies.newestOf(FILESYSTEM)!.checkedMs > checkedMs);
});

test('after half a minute without a look, or in another filesystem, nobody goes on where the follower before was', t => {
	const copy = {
		serial: 1,
		filesystem: FILESYSTEM,
		checkedMs: 5000,
		updatedMs: 1,
		quiet: true,
		files: 1,
		bytes: 1,
	};
	const state = {copy, taken: 7, lookDueMs: 15_000};
	t.deepEqual(leftOff(state, FILESYSTEM, 35_000), {taken: 7, checkedMs: 5000, lookDueMs: 15_000});
	t.not(leftOff({...state, lookDueMs: 600_000}, FILESYSTEM, 600_000), undefined, 'a large cluster');
	t.is(leftOff(state, FILESYSTEM, 35_001), undefined);
	t.is(leftOff(state, 'another', 6000), undefined);
	t.is(leftOff({...state, taken: undefined}, FILESYSTEM, 6000), undefined);
	t.is(leftOff({...state, copy: undefined}, FILESYSTEM, 6000), undefined);
});

test('looks that find nothing write nothing; the age that is told is that of the last look', async t => {
	const f = following(t);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'a quiet copy', () => f.copies.newestOf(FILESYSTEM)?.quiet === true);
	const {serial, checkedMs} = f.copies.newestOf(FILESYSTEM)!;
	const before = f.serials();
	await until(t, 'two more looks', () => f.copies.newestOf(FILESYSTEM)!.checkedMs > checkedMs + 2500);
	t.is(f.copies.newestOf(FILESYSTEM)!.serial, serial);
	t.deepEqual(f.serials(), before);
});

test('above the limit the copy stays as it was, whoever made the tree so large', async t => {
	const f = following(t, 1000);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => f.copies.newestOf(FILESYSTEM) !== undefined);
	fs.writeFileSync(join(f.tree, 'd', 'a'), 'a'.repeat(600));
	f.ring.noteName(f.ino('d'), Buffer.from('a'));
	await until(t, 'what fits', () => contentIn(f.directory, f.copies, 'd', 'a')?.length === 600);
	const lookedAt = f.copies.newestOf(FILESYSTEM)!.checkedMs;
	await until(t, 'a look', () => f.copies.newestOf(FILESYSTEM)!.checkedMs > lookedAt);
	// Each alone would fit. The next look at everything is far enough away for the note to come first.
	fs.writeFileSync(join(f.tree, 'd', 'b'), 'b'.repeat(600));
	f.ring.noteName(f.ino('d'), Buffer.from('b'));
	await until(t, 'the problem', () => /^more than [\d.]+ MiB of/.test(f.copies.state.problem ?? ''));
	t.is(contentIn(f.directory, f.copies, 'd', 'b'), undefined);
	t.true(f.copies.newestOf(FILESYSTEM)!.bytes <= 1000);
	// A look that ends early closes what it had open.
	await until(t, 'nothing of the tree is open', () => descriptorsTo(f.tree) === 0);
	fs.rmSync(join(f.tree, 'd', 'a'));
	await until(t, 'room again', () => contentIn(f.directory, f.copies, 'd', 'b')?.length === 600);
	await until(t, 'no problem', () => f.copies.state.problem === undefined);
});

test('what lies below a mount that went away is not its content', async t => {
	const f = following(t);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	const below = join(f.directory, '..', 'below');
	fs.mkdirSync(below);
	await f.copies.follow({path: below, connection: 4711}, FILESYSTEM);
	await delay(1500);
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), 'one');
	// The same without a word about what is mounted there.
	await f.copies.follow({path: below}, FILESYSTEM);
	await until(t, 'an empty tree', () => contentIn(f.directory, f.copies, 'd', 'f') === undefined);
});

test('a tree that is away leaves the copy, and is followed again when it is back', async t => {
	const f = following(t);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	await until(t, 'nothing more is known', () => f.copies.isComplete);
	fs.renameSync(f.tree, `${f.tree}-away`);
	f.ring.noteFile(1n);
	await delay(2500);
	t.false(f.copies.isComplete, 'a change that could not be read is not in it');
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), 'one');
	// It is not the copy's matter to tell of a mount that is lost.
	t.is(f.copies.state.problem, undefined);
	fs.renameSync(`${f.tree}-away`, f.tree);
	fs.writeFileSync(join(f.tree, 'back'), 'back');
	await until(t, 'looks work again', () => contentIn(f.directory, f.copies, 'back') === 'back');
});

test('a file that another node has made or moved is taken over when this node changes it, with no look between', async t => {
	const f = following(t);
	const path = (name: string): string => join(f.tree, 'd', name);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	const round = async (what: string, name: string, change: () => void): Promise<void> => {
		// The next look is two seconds away.
		const lookedAt = f.copies.newestOf(FILESYSTEM)!.checkedMs;
		await until(t, 'a look', () => f.copies.newestOf(FILESYSTEM)!.checkedMs > lookedAt);
		await until(t, 'nothing more is known', () => f.copies.isComplete);
		change();
		await until(t, 'all that was told', () => f.copies.isComplete);
		t.is(contentIn(f.directory, f.copies, 'd', name), what);
	};
	await round('made', 'f', () => {
		fs.writeFileSync(path('.new'), 'made');
		fs.renameSync(path('.new'), path('f'));
		f.ring.noteFile(f.ino('d/f'), f.ino('d'), Buffer.from('f'));
	});
	// Where this node has seen it last, and where the copy has it, it is not any more.
	await round('moved', 'g', () => {
		fs.renameSync(path('f'), path('g'));
		fs.writeFileSync(path('g'), 'moved');
		f.ring.noteFile(f.ino('d/g'), f.ino('d'), Buffer.from('f'));
	});
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), undefined);
	// Made by this node and removed: looked for nowhere.
	await round('moved', 'g', () => {
		fs.writeFileSync(path('lock'), '1');
		f.ring.noteName(f.ino('d'), Buffer.from('lock'));
		f.ring.noteFile(f.ino('d/lock'), f.ino('d'), Buffer.from('lock'));
		fs.rmSync(path('lock'));
		f.ring.noteName(f.ino('d'), Buffer.from('lock'));
	});
});

test('what a look failed to take over is not in the copy until everything was looked at', async t => {
	const f = following(t);
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	const lookedAt = f.copies.newestOf(FILESYSTEM)!.checkedMs;
	await until(t, 'a look', () => f.copies.newestOf(FILESYSTEM)!.checkedMs > lookedAt);
	fs.writeFileSync(join(f.tree, 'd', 'f'), 'two');
	const d = f.ino('d');
	fs.renameSync(f.tree, `${f.tree}-away`);
	f.ring.noteName(d, Buffer.from('f'));
	// The look fails; the next one at everything follows a second later.
	await delay(300);
	fs.renameSync(`${f.tree}-away`, f.tree);
	fs.writeFileSync(join(f.tree, 'd', 'g'), 'told');
	f.ring.noteName(d, Buffer.from('g'));
	await until(t, 'what was told', () => contentIn(f.directory, f.copies, 'd', 'g') === 'told');
	t.is(f.copies.isComplete, contentIn(f.directory, f.copies, 'd', 'f') === 'two');
	await until(t, 'all that was told', () => f.copies.isComplete);
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), 'two');
});

test('a follower that can not go on says why, and is tried again', async t => {
	const said: string[] = [];
	const f = following(t, undefined, problem => void said.push(problem));
	fs.writeFileSync(f.directory, 'in the way');
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	t.regex(f.copies.state.problem ?? '', /EEXIST/);
	fs.rmSync(f.directory);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	t.is(f.copies.state.problem, undefined);
	t.is(said.length, 1);
});

test('everything is looked at although places that the copy does not know are told all the time', async t => {
	const f = following(t);
	// So many that taking over what is told takes a while, and the follower rests after it.
	for (let i = 0; i < 3000; i++) fs.writeFileSync(join(f.tree, `f${i}`), '');
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'the first look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'one');
	let made = 0;
	const timer = setInterval(() => {
		// The directory is another node's, the file is ours.
		const name = `d${++made}`;
		fs.mkdirSync(join(f.tree, name));
		fs.writeFileSync(join(f.tree, name, 'ours'), '');
		f.ring.noteName(f.ino(name), Buffer.from('ours'));
	}, 5);
	t.teardown(() => clearInterval(timer));
	await delay(1000);
	fs.writeFileSync(join(f.tree, 'd', 'f'), 'two');
	await until(t, 'the next look', () => contentIn(f.directory, f.copies, 'd', 'f') === 'two');
	t.true(made > 0);
});

test('an index that the disk damages while it is followed is made anew from the tree', async t => {
	const f = following(t, undefined, undefined, RARE_LOOKS_MS);
	// More records than the follower keeps in memory.
	for (let i = 0; i < 8000; i++) fs.symlinkSync('f', join(f.tree, 'd', String(i)));
	await f.copies.follow({path: f.tree}, FILESYSTEM);
	await until(t, 'a quiet copy', () => f.copies.newestOf(FILESYSTEM)?.quiet === true);
	const path = indexPath(f.directory, f.copies.newestOf(FILESYSTEM)!.serial);
	const bytes = fs.readFileSync(path);
	fs.writeFileSync(path, bytes.fill(0, bytes.length >> 1), {flag: 'r+'});
	fs.writeFileSync(join(f.tree, 'new'), 'told');
	f.ring.noteName(f.ino('.'), Buffer.from('new'));
	await until(t, 'the new file', () => contentIn(f.directory, f.copies, 'new') === 'told');
	t.is(f.copies.newestOf(FILESYSTEM)!.files, 8004);
	t.is(contentIn(f.directory, f.copies, 'd', 'f'), 'one');
	t.is(f.copies.state.problem, undefined);
	// The follower opens the next index before it closes the last one.
	await until(t, 'one index and the pack are open', () => descriptorsTo(f.directory) === 2);
});
