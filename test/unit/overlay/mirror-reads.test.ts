/** A file replaced by rename(2) is read from the mirror as either the old or the new file, never half written. */
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {mirrorOperations} from '../../../src/overlay/stages/mirror-reads.ts';
import {mirrorGeneration} from '../../../src/overlay/tables/current-root.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {Errno} from '../../../src/posix/errno.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';
import {countDescriptors} from '../../support/descriptors.ts';
import {ScratchMirror} from '../../support/scratch-mirror.ts';

test('does not serve a file that the mirror has only under its temporary name', async t => {
	const [OLD, NEW] = [70, 71];
	const scratchMirror = new ScratchMirror(t);
	for (const name of ['conf', 'conf.new']) scratchMirror.write(name, 'x');
	await scratchMirror.scan();
	let lastEntryAtMs = Infinity;
	const ctx = {
		root: {generation: mirrorGeneration(1)},
		inodes: {getDentry: () => ({parent: ROOT_NODEID, name: Buffer.from('conf')})},
		inoOf: (nodeid: number) => scratchMirror.inoAt(nodeid === OLD ? 'conf' : 'conf.new'),
		handles: {open: () => 5},
		pageCache: {forget: () => undefined},
		attrReply: () => 0,
		isResurrected: (_parent: number, name: Buffer) => name.toString() === 'conf.new',
		entry: () => 0,
		lastEntryAtMs: () => lastEntryAtMs,
		statx: Buffer.alloc(STATX_SIZE),
	} as unknown as ThreadContext; // These operations use no other part of the overlay.
	const mirror = mirrorOperations(ctx, scratchMirror.view);
	const caller = {} as Caller;
	const results = (nodeid: number): unknown[] => [
		mirror.getattr(caller, nodeid, 0),
		mirror.open(caller, nodeid, 0, false),
		mirror.read(caller, nodeid, 5, 0n, 0, Buffer.alloc(2)),
	];
	t.deepEqual(results(NEW), [Errno.ESTALE, Errno.ESTALE, Errno.ESTALE]);
	t.deepEqual(results(OLD), [0, {fh: 5, openFlags: 0}, 1]);
	lastEntryAtMs = 0;
	t.deepEqual(results(NEW), results(OLD), "a file renamed after the kernel's lookup is readable");
	const found = ['conf', 'conf.new'].map(name => mirror.lookup(caller, ROOT_NODEID, Buffer.from(name)));
	t.deepEqual(found, [0, Errno.ENOENT], 'a resurrected name is hidden');
	t.is(
		countDescriptors(scratchMirror.directory),
		0,
		'no descriptor stays open, because worker threads come and go',
	);
});
