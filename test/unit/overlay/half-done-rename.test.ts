/** Renames whose reply was lost while the servers merged the directory, simulated on a local directory. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {NOT_DONE, OUTCOME_UNKNOWN} from '../../../src/overlay/guard.ts';
import {statAt} from '../../../src/overlay/inode-resolver.ts';
import {nameOperations} from '../../../src/overlay/passthrough/names.ts';
import {BurstLocks, createBurstBuffers} from '../../../src/overlay/tables/burst-locks.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {RENAME} from '../../../src/system/posix/names.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';

const CALLER: Caller = {unique: 0n, uid: 0, gid: 0, pid: 0, suppGroup: undefined};

/** Renames `new` to `a`. `between` runs after the first attempt, whose reply is lost. */
const renameTwice = (directory: string, between: () => void, flags = 0): unknown =>
	runWithLostReply(directory, ops => ops.rename(CALLER, 1, cstring('new'), 1, cstring('a'), flags), {
		between,
	});

interface RetryHooks {
	readonly between?: () => void;
	/** Called after each stat of the first attempt. */
	readonly onStat?: (name: Buffer) => void;
}

/** Makes a change whose first reply is lost, and returns the final result. */
const runWithLostReply = (
	directory: string,
	change: (ops: ReturnType<typeof nameOperations>) => unknown,
	{between, onStat}: RetryHooks,
): unknown => {
	const fd = fs.openSync(directory, fs.constants.O_DIRECTORY);
	const file = fs.openSync(join(directory, 'new'), 'r+');
	let isFirst = true;
	const guard = {
		isResent: () => false,
		isAnswered: () => false,
		mutate(run: (generation: number) => unknown, inspect: (generation: number) => unknown) {
			run(1);
			isFirst = false;
			between?.();
			const found = inspect(1);
			return found === NOT_DONE ? run(1) : found;
		},
	};
	// A partial context with only what rename and link use. A real one needs the shared tables.
	const ctx = {
		guard,
		root: {isFuse: true},
		inoOf: () => 0n,
		burstLocks: new BurstLocks(createBurstBuffers()),
		names: {beginChange: () => new DisposableStack(), noteRename: () => undefined},
		resolver: {
			withNameLockFile: (_generation: number, _open: unknown, use: (fd: number) => unknown) => use(file),
			closeNameLockFile: () => undefined,
			inDirectory: (_parent: number, _generation: number, use: (fd: number) => unknown) => use(fd),
			statName(directory: number, name: Buffer, into: Buffer) {
				const result = statAt(directory, name, into);
				if (isFirst) onStat?.(name);
				return result;
			},
			withFile: (_nodeid: number, _generation: number, use: (fd: number) => unknown) => use(file),
			enoentMayBeSpurious: true,
			confirmEnoent: (result: number) => result,
		},
		inodes: {recordMove: () => undefined, recordUnlink: () => undefined},
		statx: Buffer.alloc(STATX_SIZE),
		lease: {isInCluster: true, announceLinked: () => 0},
		checkXattrBudget: () => 0,
		findNodeid: () => 0,
		existsBelowQuorum: () => isFirst,
		directoryChanged: () => undefined,
	} as unknown as ThreadContext;
	try {
		return change(nameOperations(ctx));
	} finally {
		fs.closeSync(fd);
		fs.closeSync(file);
	}
};

test('a retried rename removes the old name even if the file has both names', t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-rename-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const write = (): void => {
		fs.writeFileSync(join(directory, 'a'), 'old');
		fs.writeFileSync(join(directory, 'new'), 'new');
	};
	write();
	t.is(
		renameTwice(directory, () => fs.linkSync(join(directory, 'a'), join(directory, 'new'))),
		0,
	);
	t.deepEqual(fs.readdirSync(directory), ['a']);
	t.is(fs.readFileSync(join(directory, 'a'), 'utf8'), 'new');
	write();
	t.is(
		renameTwice(directory, () => undefined),
		0,
		'the first attempt took effect',
	);
	t.deepEqual(fs.readdirSync(directory), ['a']);
	fs.linkSync(join(directory, 'a'), join(directory, 'new'));
	t.is(
		renameTwice(directory, () => undefined),
		0,
	);
	t.deepEqual(fs.readdirSync(directory), ['a', 'new'], 'rename(2) keeps two links to one file');
});

test("a retry after ENOENT does not claim another node's rename or link", t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-rename-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const [from, to] = [join(directory, 'new'), join(directory, 'a')];
	fs.writeFileSync(from, '');
	const renameAfter = (other: string): unknown =>
		runWithLostReply(directory, ops => ops.rename(CALLER, 1, cstring('new'), 1, cstring('a'), 0), {
			onStat(name) {
				if (name.toString() === 'a') fs.renameSync(from, other);
			},
		});
	t.is(renameAfter(to), OUTCOME_UNKNOWN, 'one server may have done it while the others returned ENOENT');
	fs.renameSync(to, from);
	t.is(renameAfter(join(directory, 'elsewhere')), Errno.ENOENT);
	fs.renameSync(join(directory, 'elsewhere'), from);
	const between = (): void => fs.linkSync(from, to);
	t.is(
		runWithLostReply(directory, ops => ops.link(CALLER, 0, 1, cstring('a')), {between}),
		Errno.EEXIST,
	);
});

test('a retried RENAME_NOREPLACE completes its own first attempt, and replaces no other file', t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-rename-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const [from, to] = [join(directory, 'new'), join(directory, 'a')];
	const retry = (between: () => void): unknown[] => {
		fs.rmSync(to, {force: true});
		fs.writeFileSync(from, 'new');
		return [
			renameTwice(directory, between, RENAME.NOREPLACE),
			fs.readFileSync(to, 'utf8'),
			fs.existsSync(from),
		];
	};
	t.deepEqual(
		retry(() => undefined),
		[0, 'new', false],
	);
	t.deepEqual(
		retry(() => fs.linkSync(to, from)),
		[0, 'new', false],
		'a heal has left both names',
	);
	const loseRace = (): void => {
		fs.renameSync(to, from);
		fs.writeFileSync(to, 'other');
	};
	t.deepEqual(retry(loseRace), [Errno.EEXIST, 'other', true]);
});
