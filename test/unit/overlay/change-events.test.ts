/** Which operations invalidate the caches, and what the journal and the copy hear of them. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {O} from '../../../src/posix/files.ts';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';
import {type Listeners, withChanges} from '../../../src/overlay/stages/change-events.ts';

const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
const NAME = Buffer.from('new');

const setUp = (answer = 0) => {
	const freshness = new Freshness(createFreshnessCells(), {
		isShared: () => true,
		nodes: () => [],
		drop: () => true,
	});
	freshness.begin();
	const told: string[] = [];
	const say = (text: string) => (): void => void told.push(text);
	// The cast: the listeners here write down what they are told.
	const listeners = {
		freshness,
		nameTaken: say('taken'),
		recorder: {
			pathOf: ({name}: {name?: Buffer}) => name ?? Buffer.from('file'),
			record: (_caller: Caller, operation: string, result: number) =>
				void told.push(`${operation} ${result}`),
			wrote: say('wrote'),
			closed: say('closed'),
			bringToServers: say('on the servers'),
		},
		copy: {
			noteName: (path: Buffer) => void told.push(`copy ${path.toString()}`),
			noteFile: say('copy file'),
		},
		inoOf: BigInt,
		stateRemoved: () => null,
		isUnhealed: () => true,
		hasRested: () => true,
	} as unknown as Listeners;
	// Whatever is asked for gives the same.
	const below = new Proxy({} as FilesystemOps, {
		get: () => () => answer,
		ownKeys: () => [],
	});
	return {freshness, told, ops: withChanges(below, listeners)};
};

test('a name that was made ends what was said of absent ones; only O_EXCL and mkdir are locks as well', t => {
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

test('who is told something else than the node remembers looks again', t => {
	const {ENOENT, EEXIST, ENOTDIR, EISDIR, ESTALE, ENOTEMPTY, EACCES} = ERRNO;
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
			const {freshness, ops} = setUp(-errno);
			t.is(call(ops), -errno);
			t.false(freshness.isCurrent, `${i}: ${errno}`);
		}
		// Whoever waits for a directory to be free is told so again and again.
		for (const errno of [ENOTEMPTY, EACCES]) {
			const {freshness, ops} = setUp(-errno);
			call(ops);
			t.true(freshness.isCurrent, `${i}: ${errno}`);
		}
	}
});

test('the journal and the copy hear of each change; of one that failed only the journal does', t => {
	const other = Buffer.from('other');
	const changes: ReadonlyArray<readonly [(ops: FilesystemOps) => unknown, readonly string[], string]> = [
		[ops => ops.mkdir(CALLER, 1, NAME, 0o755, 0), ['taken', 'mkdir 0', 'copy new'], 'mkdir -5'],
		[ops => ops.create(CALLER, 1, NAME, O.WRONLY, 0o644, 0), ['create 0', 'copy new'], 'create -5'],
		[ops => ops.unlink(CALLER, 1, NAME), ['unlink 0', 'copy new', 'on the servers'], 'unlink -5'],
		[
			ops => ops.rename(CALLER, 1, NAME, 1, other, 0),
			['rename 0', 'copy other', 'copy new', 'on the servers'],
			'rename -5',
		],
		[ops => ops.link(CALLER, 2, 1, NAME), ['link 0', 'copy new', 'copy file', 'copy file'], 'link -5'],
		[ops => ops.write(CALLER, 2, 7, 0n, 0, NAME, false), ['wrote', 'copy file'], 'write -5'],
		[ops => ops.open(CALLER, 2, O.WRONLY | O.TRUNC, false), ['truncate 0', 'copy file'], 'truncate -5'],
		[ops => ops.removexattr(CALLER, 2, NAME), ['removexattr 0', 'copy file'], 'removexattr -5'],
	];
	for (const [change, heard, failed] of changes) {
		const good = setUp();
		change(good.ops);
		t.deepEqual(good.told, heard);
		const bad = setUp(-ERRNO.EIO);
		change(bad.ops);
		t.deepEqual(bad.told, [failed]);
	}
	const reading = setUp();
	reading.ops.open(CALLER, 2, O.RDONLY, false);
	t.deepEqual(reading.told, []);
});

test('after a rename that may have been done, names are looked up again', t => {
	const {freshness, ops} = setUp(-ERRNO.EIO);
	ops.rename(CALLER, 1, NAME, 1, Buffer.from('other'), 0);
	t.false(freshness.isCurrent);
});
