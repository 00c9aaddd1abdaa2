/** A mark stays on disk until the mirror has its change. */
import * as fs from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import {
	computeNameKey,
	MARKS_MAX,
	readSeenMarks,
	type SeenMark,
	SeenMarks,
} from '../../../../src/store/mirror/seen-marks.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {FILESYSTEM, ScratchMirror, until} from '../../../support/scratch-mirror.ts';

const toMark = (name: string): SeenMark => ({
	key: computeNameKey(0n, Buffer.from(name)),
	path: assumeBytePath(name),
	file: 0n,
	directory: 0n,
});

const startMarks = (
	t: ExecutionContext,
	mirror: ScratchMirror,
	updater: ConstructorParameters<typeof SeenMarks>[2],
) => {
	const marks = new SeenMarks(mirror.directory, mirror.ring, updater, mirror.tasks);
	t.teardown(() => marks.stop());
	return marks;
};

const isMarked = ({directory}: ScratchMirror, name: string): boolean =>
	readSeenMarks(directory)(toMark(name).key);

test('removes a mark only when the mirror has its change, and one of an earlier process after a full scan', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('conf', 'old');
	await mirror.scan();
	const earlier = startMarks(t, mirror, {hasMirrored: () => false});
	earlier.add([toMark('earlier')]);
	await earlier.save();
	earlier.stop();

	const updater = mirror.updater();
	const asked: boolean[] = [];
	const marks = startMarks(t, mirror, {
		hasMirrored: (...args) => {
			asked.push(updater.hasMirrored(...args));
			return asked.at(-1)!;
		},
	});
	await until('a comparison', () => asked.length > 0);
	t.deepEqual([asked[0], isMarked(mirror, 'earlier'), mirror.ring.lacksSeenChanges], [false, true, true]);
	updater.follow({path: mirror.tree}, FILESYSTEM);
	await until('the earlier mark is removed', () => !isMarked(mirror, 'earlier'));
	t.false(mirror.ring.lacksSeenChanges);

	await updater.whileFrozen(async () => {
		mirror.write('conf', 'newer');
		mirror.ring.noteName(Buffer.from('conf'));
		marks.add([toMark('conf')]);
		await marks.save();
		asked.length = 0;
		await until('a comparison', () => asked.length > 0);
		t.deepEqual([asked[0], isMarked(mirror, 'conf')], [false, true]);
	});
	await until('the mark is removed', () => !isMarked(mirror, 'conf'));
	t.is(mirror.read('conf'), 'newer');
});

test('marks everything when the slots are used up, until the mirror has caught up', async t => {
	const mirror = new ScratchMirror(t);
	const keys = BigUint64Array.from({length: MARKS_MAX - 2}, (_, i) => BigInt(i + 1));
	fs.writeFileSync(`${mirror.directory}.seen`, keys);
	let isMirrored = false;
	const marks = startMarks(t, mirror, {hasMirrored: () => isMirrored});
	for (const [name, isAnyMarked] of [
		['last', false],
		['further', true],
	] as const) {
		marks.add([toMark(name)]);
		await marks.save();
		t.deepEqual([isMarked(mirror, name), isMarked(mirror, 'any')], [true, isAnyMarked]);
	}
	isMirrored = true;
	await until('all marks are removed', () =>
		fs.readFileSync(`${mirror.directory}.seen`).every(byte => byte === 0),
	);
});

test('writes the marks of a failed write with the next one, and removes a key from both of its slots', async t => {
	const mirror = new ScratchMirror(t);
	const file = `${mirror.directory}.seen`;
	fs.writeFileSync(file, new BigUint64Array(2).fill(toMark('twice').key));
	const marks = startMarks(t, mirror, {hasMirrored: (_position, location) => location === undefined});
	fs.renameSync(file, `${file}.aside`);
	fs.mkdirSync(file);
	marks.add([toMark('conf')]);
	await t.throwsAsync(marks.save(), {code: 'EISDIR'});
	fs.rmdirSync(file);
	fs.renameSync(`${file}.aside`, file);
	await marks.save();
	t.true(isMarked(mirror, 'conf'));
	await until('the earlier mark is removed', () => !isMarked(mirror, 'twice'));
});
