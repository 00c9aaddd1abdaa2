import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setImmediate} from 'node:timers/promises';
import test from 'ava';
import {UnwrittenMark} from '../../../../src/store/history/unwritten-mark.ts';

test('applies an update that arrives during a drain', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-mark-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const mark = new UnwrittenMark(directory);
	void mark.set(7);
	// The write has begun by then, and needs several more turns of the event loop.
	await setImmediate();
	const drained = mark.drain();
	mark.clear();
	await drained;
	t.is(new UnwrittenMark(directory).inheritedMs, undefined);

	void mark.set(8);
	await mark.drain();
	t.is(new UnwrittenMark(directory).inheritedMs, 8);
});
