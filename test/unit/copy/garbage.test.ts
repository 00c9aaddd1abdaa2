/** The follower's thread does not sit on buffers that it has used. */
import {setImmediate as turn} from 'node:timers/promises';
import test from 'ava';
import {freeBuffers} from '../../../src/copy/garbage.ts';

test('buffers of some MiB are collected once nobody uses them', async t => {
	freeBuffers();
	const used = new WeakRef(new ArrayBuffer(3 << 20));
	// A WeakRef keeps its target until the end of this turn.
	await turn();
	freeBuffers();
	t.is(used.deref(), undefined);
});
