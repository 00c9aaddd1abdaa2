/** When a file is opened without querying the backing filesystem, and what becomes of such handles. */
import test from 'ava';
import {type CurrentRoot} from '../../../src/overlay/tables/current-root.ts';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {S_IFREG} from '../../../src/overlay/tables/identity.ts';
import {createInodeBuffer, ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {InodeTable} from '../../../src/overlay/tables/inode-table.ts';
import {KeptPages} from '../../../src/overlay/caches/kept-pages.ts';
import {LateOpens} from '../../../src/overlay/caches/late-opens.ts';
import {createToldCells, MemoryOpens, CachedAttributes} from '../../../src/overlay/caches/memory-opens.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {attributeOperations} from '../../../src/overlay/passthrough/attributes.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {Errno} from '../../../src/posix/errno.ts';
import {O} from '../../../src/posix/files.ts';
import {STATX, STATX_SIZE} from '../../../src/posix/statx.ts';

const KEPT_MS = 800;

const attributes = (size: number): Buffer => {
	const statx = Buffer.alloc(STATX_SIZE);
	statx.writeBigUInt64LE(BigInt(size), STATX.size);
	return statx;
};

const setUp = ({shared = true} = {}) => {
	const clock = {ms: 1000};
	const nodes = createInodeBuffer(256);
	const inodes = new InodeTable({nodes, names: createSlabBuffer(4096)});
	const buffers = {handles: createHandleBuffer(16), texts: createSlabBuffer(4096)};
	const parts = {isShared: () => shared, nodes: () => [], drop: () => true};
	const freshness = new Freshness(createFreshnessCells(), parts, () => clock.ms | 0);
	const [handles, kept, lateOpens] = [new HandleTable(buffers), new KeptPages(nodes), new LateOpens(buffers)];
	const woken = {times: 0};
	const wake = (): void => {
		woken.times++;
	};
	// All of it that is called here; a whole one needs a root directory.
	const root = {wake} as unknown as CurrentRoot;
	const told = new CachedAttributes(createToldCells());
	const all = {inodes, handles, kept, told, lateOpens, freshness, root, attrTimeoutMs: KEPT_MS};
	const opens = new MemoryOpens(all);
	const file = inodes.reference(
		{inoLow: 7, inoHigh: 0, birth: 0, type: S_IFREG},
		ROOT_NODEID,
		Buffer.from('f'),
	);
	const scratch = Buffer.alloc(STATX_SIZE);
	const open = (flags = 0): number => opens.open(file, flags, scratch)?.fh ?? 0;
	/** The file was opened and read as it is with this size, and its attributes were seen since. */
	const read = (size = 5): void => {
		freshness.begin();
		kept.mayKeep(file, attributes(size));
		opens.seen(file, attributes(size));
	};
	return {clock, file, freshness, handles, kept, lateOpens, open, opens, read, scratch, woken};
};

test('a file that was read and has not changed is opened from memory, as long as its attributes are good', t => {
	const {clock, open, read} = setUp();
	t.is(open(), 0);
	read();
	t.not(open(), 0);
	t.is(open(O.DIRECT), 0);
	clock.ms += KEPT_MS;
	t.not(open(), 0);
	clock.ms += 1;
	t.is(open(), 0);
});

test('not when it was seen to have changed, or was changed here', t => {
	const {file, kept, open, opens, read} = setUp();
	read();
	opens.seen(file, attributes(6));
	t.is(open(), 0);
	opens.seen(file, attributes(5));
	t.not(open(), 0);
	kept.forget(file);
	t.is(open(), 0);
});

test('not after a lock, until it was seen again; what was asked for before the lock does not count', t => {
	const {clock, file, freshness, open, opens, read} = setUp();
	read();
	freshness.invalidateAfterLock();
	t.is(open(), 0);
	clock.ms += 1;
	opens.seen(file, attributes(5));
	t.is(open(), 0);
	freshness.begin();
	opens.seen(file, attributes(5));
	t.not(open(), 0);
});

test('not over what nobody else can change', t => {
	const {open, read} = setUp({shared: false});
	read();
	t.is(open(), 0);
});

test('whoever looks after such handles is woken once, and gets those that have been open for a while', async t => {
	const {file, handles, lateOpens, open, read, woken} = setUp();
	read();
	const startMs = performance.now();
	const [first, second] = [open(), open()];
	const atOnce = lateOpens.due();
	// On a busy machine a while may have gone by.
	if (performance.now() - startMs < 50) t.deepEqual(atOnce, []);
	t.is(woken.times, 1);
	t.true(lateOpens.watched);
	t.deepEqual(lateOpens.of(file).sort(), [first, second].sort());
	handles.close(second);
	await new Promise(resolve => setTimeout(resolve, 60));
	t.deepEqual(lateOpens.due(), [first]);
	const pinned = handles.pin(first)!;
	t.true(handles.rebind(pinned, 99, 1));
	handles.unpin(first);
	t.deepEqual([lateOpens.due(), lateOpens.of(file), lateOpens.watched], [[], [], false]);
	open();
	t.is(woken.times, 2);
});

test('who has a file open that is gone hears what it was last', t => {
	const {file, handles, lateOpens, open, opens, read, scratch} = setUp();
	read();
	const fh = open();
	lateOpens.gone(fh);
	t.deepEqual(lateOpens.due(), []);
	scratch.fill(0);
	t.true(opens.lastSeen(file, fh, scratch));
	t.is(scratch.readBigUInt64LE(STATX.size), 5n);
	t.is(handles.pinOpenHandle(file, 'file'), undefined);
	handles.close(fh);
	t.false(opens.lastSeen(file, fh, scratch));
});

test('the kernel may not cache the last attributes of a file that another node has removed', t => {
	const {file, open, opens, read, scratch} = setUp();
	read();
	const ctx = {
		guard: {read: () => Errno.ESTALE},
		inodes: {getType: () => S_IFREG},
		memoryOpens: opens,
		statx: scratch,
		times: {attrTimeoutMs: KEPT_MS},
	} as unknown as ThreadContext; // GETATTR uses no other part of the overlay when the backing no longer has the file.
	const caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
	t.deepEqual(attributeOperations(ctx).getattr(caller, file, open()), {statx: scratch, attrTimeoutMs: 0});
});
