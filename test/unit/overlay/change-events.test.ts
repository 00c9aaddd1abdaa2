/** Which operations invalidate the caches, and what they report to the journal and the mirror. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {Errno} from '../../../src/posix/errno.ts';
import {O} from '../../../src/posix/files.ts';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';
import {type ChangeListeners, withChangeEvents} from '../../../src/overlay/stages/change-events.ts';

const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
const NAME = Buffer.from('new');

const setUp = (reply = 0) => {
	const freshness = new Freshness(createFreshnessCells(), {
		isShared: () => true,
		nodes: () => [],
		drop: () => true,
	});
	freshness.begin();
	const events: string[] = [];
	const recordEvent = (text: string) => (): void => void events.push(text);
	// Cast: these fake listeners only record their calls.
	const listeners = {
		freshness,
		onExclusiveCreate: recordEvent('taken'),
		recorder: {
			pathOf: ({name}: {name?: Buffer}) => name ?? Buffer.from('file'),
			record: (_caller: Caller, operation: string, result: number) =>
				void events.push(`${operation} ${result}`),
			countWrite: recordEvent('wrote'),
			recordWrites: recordEvent('closed'),
			flush: recordEvent('journal flushed'),
		},
		dirtyQueue: {
			noteName: (path: Buffer) => void events.push(`mirror ${path.toString()}`),
			noteFile: recordEvent('mirror file'),
		},
		inoOf: BigInt,
		getRemovedState: () => null,
		isUnhealed: () => true,
		isStable: () => true,
	} as unknown as ChangeListeners;
	// Every operation returns the same result.
	const below = new Proxy({} as FilesystemOps, {
		get: () => () => reply,
		ownKeys: () => [],
	});
	return {freshness, events, ops: withChangeEvents(below, listeners)};
};

test('a create invalidates negative lookups; only O_EXCL and mkdir also count as locks', t => {
	const plain = setUp();
	plain.ops.create(CALLER, 1, NAME, O.WRONLY, 0o644, 0o22);
	t.false(plain.freshness.namesAreCurrent);
	t.true(plain.freshness.isCurrent);
	for (const make of ['create', 'mkdir'] as const) {
		const {freshness, ops} = setUp();
		if (make === 'create') ops.create(CALLER, 1, NAME, O.WRONLY | O.EXCL, 0o644, 0o22);
		else ops.mkdir(CALLER, 1, NAME, 0o755, 0o22);
		t.false(freshness.namesAreCurrent, make);
		t.false(freshness.isCurrent, make);
	}
});

test('invalidates the caches when an error contradicts them', t => {
	const {ENOENT, EEXIST, ENOTDIR, EISDIR, ESTALE, ENOTEMPTY, EACCES} = Errno;
	const calls: readonly ((ops: FilesystemOps) => unknown)[] = [
		ops => ops.create(CALLER, 1, NAME, O.WRONLY, 0o644, 0o22),
		ops => ops.create(CALLER, 1, NAME, O.WRONLY | O.EXCL, 0o644, 0o22),
		ops => ops.mkdir(CALLER, 1, NAME, 0o755, 0o22),
		ops => ops.unlink(CALLER, 1, NAME),
		ops => ops.rmdir(CALLER, 1, NAME),
		ops => ops.rename(CALLER, 1, NAME, 1, Buffer.from('other'), 0),
		ops => ops.lookup(CALLER, 1, NAME),
	];
	for (const [i, call] of calls.entries()) {
		for (const errno of [ENOENT, EEXIST, ENOTDIR, EISDIR, ESTALE]) {
			const {freshness, ops} = setUp(errno);
			t.is(call(ops), errno);
			t.false(freshness.isCurrent, `${i}: ${errno}`);
		}
		// A client that polls for a directory gets these errors repeatedly.
		for (const errno of [ENOTEMPTY, EACCES]) {
			const {freshness, ops} = setUp(errno);
			call(ops);
			t.true(freshness.isCurrent, `${i}: ${errno}`);
		}
	}
});

test('reports changes to the journal and the mirror, and failures only to the journal', t => {
	const other = Buffer.from('other');
	const changes: ReadonlyArray<readonly [(ops: FilesystemOps) => unknown, readonly string[], string]> = [
		[ops => ops.mkdir(CALLER, 1, NAME, 0o755, 0), ['taken', 'mkdir 0', 'mirror new'], 'mkdir -5'],
		[ops => ops.create(CALLER, 1, NAME, O.WRONLY, 0o644, 0), ['create 0', 'mirror new'], 'create -5'],
		[ops => ops.unlink(CALLER, 1, NAME), ['unlink 0', 'mirror new', 'journal flushed'], 'unlink -5'],
		[
			ops => ops.rename(CALLER, 1, NAME, 1, other, 0),
			['rename 0', 'mirror other', 'mirror new', 'journal flushed'],
			'rename -5',
		],
		[ops => ops.link(CALLER, 2, 1, NAME), ['link 0', 'mirror new', 'mirror file', 'mirror file'], 'link -5'],
		[ops => ops.write(CALLER, 2, 7, 0n, 0, NAME, false), ['wrote', 'mirror file'], 'write -5'],
		[ops => ops.open(CALLER, 2, O.WRONLY | O.TRUNC, false), ['truncate 0', 'mirror file'], 'truncate -5'],
		[ops => ops.removexattr(CALLER, 2, NAME), ['removexattr 0', 'mirror file'], 'removexattr -5'],
	];
	for (const [change, expected, failed] of changes) {
		const good = setUp();
		change(good.ops);
		t.deepEqual(good.events, expected);
		const bad = setUp(Errno.EIO);
		change(bad.ops);
		t.deepEqual(bad.events, [failed]);
	}
	const reading = setUp();
	reading.ops.open(CALLER, 2, O.RDONLY, false);
	t.deepEqual(reading.events, []);
});

test('invalidates the caches after a rename with an unknown outcome', t => {
	const {freshness, ops} = setUp(Errno.EIO);
	ops.rename(CALLER, 1, NAME, 1, Buffer.from('other'), 0);
	t.false(freshness.isCurrent);
});
