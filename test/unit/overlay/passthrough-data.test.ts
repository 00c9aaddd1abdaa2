/** Data operations on open files in a local directory. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {dataOperations} from '../../../src/overlay/passthrough/data.ts';

const CALLER: Caller = {unique: 0n, uid: 0, gid: 0, pid: 0, suppGroup: undefined};
const MIB = 1 << 20;

test('copies a large file in parts small enough to meet the deadline', t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-data-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const [source, target] = ['source', 'target'].map(name => fs.openSync(join(directory, name), 'w+'));
	t.teardown(() => [source, target].forEach(fd => fs.closeSync(fd!)));
	const size = 64 * MIB;
	fs.ftruncateSync(source!, size);
	fs.writeSync(source!, 'end', size - 3);
	// Cast: copying needs no other part of the overlay.
	const ctx = {
		checkXattrBudget: () => 0,
		guard: {isResent: () => false, mutate: (run: (generation: number) => number) => run(1)},
		reopener: {
			withHandle: (fd: number, _generation: number, use: (handle: {fd: number}) => number) => use({fd}),
		},
		root: {isFuse: false},
	} as unknown as ThreadContext;
	const {copyFileRange} = dataOperations(ctx);
	let largest = 0;
	for (let at = 0; at < size;) {
		const offset = BigInt(at);
		const from = {nodeid: 100, fh: source!, offset};
		const copied = copyFileRange(CALLER, from, {nodeid: 101, fh: target!, offset}, BigInt(size - at));
		if (copied <= 0) return void t.fail(`${copied} bytes`);
		largest = Math.max(largest, copied);
		at += copied;
	}
	t.true(largest <= 8 * MIB, `${largest} bytes at once`);
	const end = Buffer.alloc(3);
	fs.readSync(target!, end, 0, 3, size - 3);
	t.is(end.toString(), 'end');
});
