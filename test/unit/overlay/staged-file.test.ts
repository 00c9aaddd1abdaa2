/** Staged writes: reads, truncations, appends, rebasing, times, limits and descriptor cleanup. */
import test from 'ava';
import {ValidatorPatterns, createPatternBuffer} from '../../../src/overlay/tables/validator-patterns.ts';
import {CONTENT_MAX_BYTES, type StagedFile} from '../../../src/overlay/tables/staged-file.ts';
import {createStagingBuffer, StagingTable} from '../../../src/overlay/tables/staging-table.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {countDescriptors} from '../../support/descriptors.ts';

const WRITER = {uid: 5, gid: 6, pid: 7};
const FH = (3 << 16) | 9;

const startStaging = (text: string): {table: StagingTable; staged: StagedFile} => {
	const table = new StagingTable(createStagingBuffer());
	table.start(FH, false);
	const staged = table.get(FH)!;
	staged.begin(Buffer.from(text));
	return {table, staged};
};
const write = (staged: StagedFile, text: string, offset: number): number =>
	staged.write(WRITER, Buffer.from(text), BigInt(Math.max(0, offset)), offset < 0, false);

test("all threads see a handle's slot, under its exact number, while it stages writes", t => {
	const buffer = createStagingBuffer();
	const table = new StagingTable(buffer);
	t.false(table.any);
	t.is(table.get(FH), undefined);
	table.start(FH, true);
	const other = new StagingTable(buffer);
	t.true(other.any);
	t.true(other.get(FH)?.created);
	// A different handle with the same slot.
	t.is(other.get((4 << 16) | 9), undefined);
	other.stop(FH);
	t.false(table.any);
});

test('rebases staged changes onto new content, with appends at its end', t => {
	const {table, staged} = startStaging('one\n');
	t.false(staged.dirty);
	t.is(write(staged, 'two\n', -1), 4);
	t.is(write(staged, 'O', 0), 1);
	t.is(staged.content().toString(), 'One\ntwo\n');
	t.true(staged.dirty && !staged.replaced);
	t.is(staged.rebase(Buffer.from('one\nbetween\n')), 0);
	t.is(staged.content().toString(), 'One\nbetween\ntwo\n');
	t.deepEqual(
		[...staged.changes()].map(({kind, data}) => [kind, data.toString()]),
		[
			['append', 'two\n'],
			['write', 'O'],
		],
	);
	// The first change has been applied and is not repeated.
	staged.markApplied([...staged.changes()][0]!);
	t.is(staged.rebase(Buffer.from('one\ntwo\n')), 0);
	t.is(staged.content().toString(), 'One\ntwo\n');
	table.stop(FH);
});

test('a truncation to 0 replaces the content, and a rejection lasts until the next change', t => {
	const {table, staged} = startStaging('old');
	staged.truncate(WRITER, 0n);
	t.true(staged.replaced && staged.isTruncateOnly);
	write(staged, 'new', 0);
	t.false(staged.isTruncateOnly);
	staged.truncate(WRITER, 2n);
	t.is(staged.content().toString(), 'ne');
	staged.refuse();
	t.true(staged.refused);
	write(staged, 'w', 2);
	t.false(staged.refused);
	t.deepEqual(staged.writer, WRITER);
	staged.accept();
	t.false(staged.dirty || staged.hasContent || staged.replaced);
	table.stop(FH);
});

test('keeps only times that were set after the last write', t => {
	const {table, staged} = startStaging('');
	write(staged, 'a', 0);
	staged.recordTimes({mtime: {sec: -5n, nsec: 7}, atime: undefined});
	t.deepEqual(staged.times, {atime: undefined, mtime: {sec: -5n, nsec: 7}});
	staged.recordTimes({mtime: 'now', atime: {sec: 1n << 33n, nsec: 0}});
	t.deepEqual(staged.times, {atime: {sec: 1n << 33n, nsec: 0}, mtime: undefined});
	write(staged, 'b', 1);
	t.deepEqual(staged.times, {atime: undefined, mtime: undefined});
	table.stop(FH);
});

test('returns EFBIG for oversized content and leaks no descriptor', t => {
	const descriptors = (): number => countDescriptors('/memfd:hekafs-staged');
	const before = descriptors();
	const {table, staged} = startStaging('');
	t.is(write(staged, 'x', CONTENT_MAX_BYTES), -27);
	t.is(staged.truncate(WRITER, BigInt(CONTENT_MAX_BYTES) + 1n), Errno.EFBIG);
	t.is(write(staged, 'x', CONTENT_MAX_BYTES - 1), 1);
	t.is(descriptors(), before + 2);
	table.stop(FH);
	t.is(descriptors(), before);
});

test('publishes and clears validator patterns for all threads', t => {
	const buffer = createPatternBuffer();
	const [writer, reader] = [new ValidatorPatterns(buffer), new ValidatorPatterns(buffer)];
	t.false(reader.any || reader.match(Buffer.from('a.json')));
	writer.publish(['*.json', 'd/**']);
	t.true(reader.any && reader.match(Buffer.from('a.json')) && reader.match(Buffer.from('d/e')));
	t.false(reader.match(Buffer.from('a.txt')) || reader.match(null));
	writer.publish([]);
	t.false(reader.any || reader.match(Buffer.from('a.json')));
	t.throws(() => writer.publish(['x'.repeat(2 << 20)]), {instanceOf: RangeError});
});

test('merges adjacent writes', t => {
	const {table, staged} = startStaging('');
	for (const [text, offset] of [
		['a', -1],
		['b', -1],
		['C', 0],
		['D', 1],
		['e', 9],
	] as const)
		write(staged, text, offset);
	const texts = () => [...staged.changes()].map(({data}) => data.toString());
	t.deepEqual(texts(), ['ab', 'CD', 'e']);
	staged.markApplied([...staged.changes()][0]!);
	t.deepEqual(texts(), ['CD', 'e']);
	write(staged, 'x'.repeat(100_000), -1);
	write(staged, 'y'.repeat(100_000), -1);
	t.deepEqual(
		texts().map(({length}) => length),
		[2, 1, 100_000, 100_000],
	);
	table.stop(FH);
});
