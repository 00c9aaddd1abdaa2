/** A file replaced by rename(2) is read from the mirror as either the old or the new file, never half written. */
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type Context} from '../../../src/overlay/context.ts';
import {copyOperations} from '../../../src/overlay/stages/mirror-reads.ts';
import {copyGeneration} from '../../../src/overlay/tables/current-root.ts';
import {ROOT_NODE} from '../../../src/overlay/tables/inode-layout.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';
import {descriptorsTo} from '../../support/descriptors.ts';
import {ScratchCopy} from '../../support/scratch-copy.ts';

test('does not serve a file that the mirror has only under its temporary name', async t => {
	const [OLD, NEW] = [70, 71];
	const copied = new ScratchCopy(t);
	for (const name of ['conf', 'conf.new']) copied.write(name, 'x');
	await copied.scan();
	let toldAtMs = Infinity;
	const ctx = {
		root: {generation: copyGeneration(1)},
		inodes: {placeOf: () => ({parent: ROOT_NODE, name: Buffer.from('conf')})},
		inoOf: (nodeid: number) => copied.inoAt(nodeid === OLD ? 'conf' : 'conf.new'),
		handles: {open: () => 5},
		kept: {forget: () => undefined},
		attrReply: () => 0,
		isBack: (_parent: number, name: Buffer) => name.toString() === 'conf.new',
		entry: () => 0,
		toldAtMs: () => toldAtMs,
		statx: Buffer.alloc(STATX_SIZE),
	} as unknown as Context; // These operations use no other part of the overlay.
	const copy = copyOperations(ctx, copied.view);
	const caller = {} as Caller;
	const answers = (nodeid: number): unknown[] => [
		copy.getattr(caller, nodeid, 0),
		copy.open(caller, nodeid, 0, false),
		copy.read(caller, nodeid, 5, 0n, 0, Buffer.alloc(2)),
	];
	t.deepEqual(answers(NEW), [-ERRNO.ESTALE, -ERRNO.ESTALE, -ERRNO.ESTALE]);
	t.deepEqual(answers(OLD), [0, {fh: 5, openFlags: 0}, 1]);
	toldAtMs = 0;
	t.deepEqual(answers(NEW), answers(OLD), "a file renamed after the kernel's lookup is readable");
	const found = ['conf', 'conf.new'].map(name => copy.lookup(caller, ROOT_NODE, Buffer.from(name)));
	t.deepEqual(found, [0, -ERRNO.ENOENT], 'a resurrected name is hidden');
	t.is(descriptorsTo(copied.directory), 0, 'no descriptor stays open, because worker threads come and go');
});
