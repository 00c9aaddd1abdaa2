/** A rename whose answer was lost, in a directory that servers have merged meanwhile; over a plain directory. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type Context} from '../../../src/overlay/context.ts';
import {NOT_DONE} from '../../../src/overlay/guard.ts';
import {statAt} from '../../../src/overlay/nodes.ts';
import {nameOperations} from '../../../src/overlay/passthrough/names.ts';
import {cstring} from '../../../src/posix/libc.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';

const CALLER: Caller = {unique: 0n, uid: 0, gid: 0, pid: 0, suppGroup: undefined};

/** Renames `new` to `a`; `between` happens after the first try, of which nobody hears. @returns the answer */
const renameTwice = (directory: string, between: () => void, left: string[] = []): number => {
	const fd = fs.openSync(directory, fs.constants.O_DIRECTORY);
	const guard = {
		isRepeated: () => false,
		mutate(run: (generation: number) => unknown, inspect: (generation: number) => unknown) {
			run(1);
			between();
			const found = inspect(1);
			return found === NOT_DONE ? run(1) : found;
		},
	};
	// All of a context that a rename touches: a whole one needs the tables that the threads share.
	const ctx = {
		guard,
		nodes: {
			inDirectory: (_parent: number, _generation: number, use: (fd: number) => unknown) => use(fd),
			nameAnew: (directory: number, _parent: number, name: Buffer, into: Buffer) =>
				statAt(directory, name, into),
		},
		inodes: {moved: () => undefined, unnamed: () => undefined},
		freshness: {isShared: false},
		lateOpens: {of: () => []},
		statx: Buffer.alloc(STATX_SIZE),
		knownNode: () => 0,
		left: {moved: () => left.push('moved'), given: () => left.push('given')},
		changed: () => undefined,
	} as unknown as Context;
	try {
		return nameOperations(ctx).rename(CALLER, 1, cstring('new'), 1, cstring('a'), 0);
	} finally {
		fs.closeSync(fd);
	}
};

test('a rename that is tried again takes the old name away, also when the file has both by now', t => {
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
		'it was done',
	);
	t.deepEqual(fs.readdirSync(directory), ['a']);
	fs.linkSync(join(directory, 'a'), join(directory, 'new'));
	t.is(
		renameTwice(directory, () => undefined),
		0,
	);
	t.deepEqual(fs.readdirSync(directory), ['a', 'new'], 'two names of one file stay, as rename(2) has it');
});

test('a file that gets back a name is not taken for one that has left it, also when it has another name', t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-rename-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const left: string[] = [];
	fs.writeFileSync(join(directory, 'new'), '');
	renameTwice(directory, () => undefined, left);
	fs.renameSync(join(directory, 'a'), join(directory, 'new'));
	fs.linkSync(join(directory, 'new'), join(directory, 'other'));
	renameTwice(directory, () => undefined, left);
	t.deepEqual(left, ['moved', 'given']);
});
