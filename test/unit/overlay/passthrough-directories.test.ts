/** Directory listings that continue across a switch to another mount, or to the mirror and back. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller, type DirSink} from '../../../src/fuse/filesystem.ts';
import {type HandleReopenerParts, HandleReopener} from '../../../src/overlay/reopen-handles.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {mirrorGeneration, mirrorSerial} from '../../../src/overlay/tables/current-root.ts';
import {mirrorOperations} from '../../../src/overlay/stages/mirror-reads.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {HeldLocks} from '../../../src/overlay/tables/held-locks.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {directoryOperations} from '../../../src/overlay/passthrough/directories.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O, openat} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {DIRENT64, readNameLength} from '../../../src/system/posix/names.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {ScratchMirror} from '../../support/scratch-mirror.ts';

const caller = {} as Caller;
const NAMES = Array.from({length: 40}, (_, i) => `f${i}`);
const ALL_NAMES = ['.', '..', ...NAMES].sort();
const MIRROR = mirrorGeneration(1);

/** Creates a mirror and two tmpfs directories that list the same files in different orders. */
const setUp = async (t: ExecutionContext) => {
	const mounts = [NAMES, [...NAMES].reverse()].map(names => {
		const directory = mkdtempSync('/dev/shm/hekafs-listing-');
		t.teardown(() => rmSync(directory, {recursive: true}));
		for (const name of names) writeFileSync(path.join(directory, name), '');
		return directory;
	});
	const buffers = {handles: createHandleBuffer(256), texts: createSlabBuffer(1 << 20)};
	const [handles, held] = [new HandleTable(buffers), new HeldLocks(buffers)];
	const root = {generation: 1};
	const openIn = (generation: number): number =>
		openat(AT_FDCWD, cstring(mounts[generation - 1]!), O.RDONLY | O.CLOEXEC);
	const parts = {
		...{handles, held, root},
		resolver: {openOrSearch: (_nodeid: number, generation: number) => openIn(generation)},
		guard: {read: (run: (generation: number) => unknown) => run(root.generation)},
		statx: Buffer.alloc(STATX_SIZE),
	};
	// Cast: reopening a directory handle needs no other part.
	const reopener = new HandleReopener(parts as unknown as HandleReopenerParts);
	const scratchMirror = new ScratchMirror(t);
	// Cast: listings use no other part of the overlay.
	const ctx = {...parts, reopener, dirtyQueue: scratchMirror.ring} as unknown as ThreadContext;
	for (const name of NAMES) scratchMirror.write(name, '');
	await scratchMirror.scan();
	const mount = directoryOperations(ctx);
	const mirror = mirrorOperations(ctx, scratchMirror.view);
	const fh = handles.open({kind: 'directory', nodeid: ROOT_NODEID, fd: openIn(1), generation: 1, flags: 0});
	/** Returns up to `max` names and the next offset, or a negative errno. */
	const list = (from: bigint, max: number, thread = mount): {names: string[]; next: bigint} | number => {
		const names: string[] = [];
		let next = from;
		const add = (name: string, cookie: bigint): boolean => {
			if (names.length === max) return false;
			next = cookie;
			return names.push(name) > 0;
		};
		const sink: DirSink = {
			add: (name, _ino, _type, cookie) => add(name.toString(), cookie),
			addRecord: (records, _words, at) => {
				const start = at + DIRENT64.name;
				const name = records.toString('latin1', start, start + readNameLength(records, at));
				return add(name, records.readBigInt64LE(at + DIRENT64.offset));
			},
		};
		const ops = mirrorSerial(root.generation) === 0 ? thread : mirror;
		const result = ops.readdir(caller, ROOT_NODEID, fh, from, sink);
		return result < 0 ? result : {names, next};
	};
	/** Lists the whole directory, switching to the next of these generations after each part. */
	const listIn = (generations: readonly number[], max: number): string[] => {
		const all: string[] = [];
		let next = 0n;
		for (let part = 0; ; part++) {
			root.generation = generations[Math.min(part, generations.length - 1)]!;
			const page = list(next, max);
			if (typeof page === 'number') throw new Error(`errno ${page}`);
			if (page.names.length === 0 && part >= generations.length) return all.sort();
			all.push(...page.names);
			({next} = page);
		}
	};
	return {root, list, listIn, directory: mounts[0]!, otherThread: directoryOperations(ctx)};
};

for (const [where, generations] of Object.entries({
	'on one mount': [1],
	'to another mount': [1, 2],
	'to another mount after several parts': [1, 1, 1, 2],
	'to the mirror': [1, 1, MIRROR],
	'to the mirror and back': [1, MIRROR, MIRROR, 1],
	'across many switches': [1, 2, MIRROR, 2, 2, 1, MIRROR, 2],
}))
	test(`lists each name exactly once: ${where}`, async t => {
		const {listIn} = await setUp(t);
		for (const max of [1, 3, 7, 42, 100])
			t.deepEqual(listIn(generations, max), ALL_NAMES, `${max} at a time`);
	});

test('resumes a listing from an earlier offset, and fails for an unknown offset', async t => {
	const {root, list} = await setUp(t);
	const first = list(0n, 5);
	const second = list(typeof first === 'number' ? 0n : first.next, 5);
	if (typeof first === 'number' || typeof second === 'number') throw new Error('no names');
	root.generation = 2;
	const rest = list(first.next, 100);
	t.deepEqual(typeof rest === 'number' ? rest : [...first.names, ...rest.names].sort(), ALL_NAMES);
	root.generation = 1;
	t.is(list(4711n, 5), Errno.ESTALE);
});

test("a restarted listing ignores another thread's read-ahead", async t => {
	const {list, directory, otherThread} = await setUp(t);
	list(0n, 3);
	for (const name of NAMES.slice(10, 20)) rmSync(path.join(directory, name));
	const first = list(0n, 3, otherThread);
	const rest = typeof first === 'number' ? first : list(first.next, 100);
	t.is(typeof rest === 'number' ? rest : rest.names.length, ALL_NAMES.length - 10 - 3);
});
