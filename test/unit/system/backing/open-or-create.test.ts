import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {O} from '../../../../src/system/posix/files.ts';
import {openOrCreate} from '../../../../src/system/backing/open-or-create.ts';

const FD = 7;

class Directory implements Disposable {
	readonly #path = mkdtempSync(join(tmpdir(), 'hekafs-open-'));
	readonly file = join(this.#path, 'file');

	makeFile(): void {
		writeFileSync(this.file, '');
	}

	[Symbol.dispose](): void {
		rmSync(this.#path, {recursive: true});
	}
}

test('opens an existing file without O_CREAT', t => {
	using directory = new Directory();
	const flagsUsed: number[] = [];
	const fd = openOrCreate(directory.file, flags => {
		flagsUsed.push(flags);
		return FD;
	});
	t.is(fd, FD);
	t.deepEqual(flagsUsed, [0]);
});

test('does not create a listed file after a spurious ENOENT', t => {
	using directory = new Directory();
	directory.makeFile();
	const flagsUsed = new Set<number>();
	const openWithEnoent = (times: number): number => {
		let lookups = 0;
		return openOrCreate(directory.file, flags => {
			flagsUsed.add(flags);
			return ++lookups <= times ? Errno.ENOENT : FD;
		});
	};
	t.is(openWithEnoent(1), FD);
	t.is(openWithEnoent(Number.POSITIVE_INFINITY), Errno.ENOTCONN, 'not ENOENT');
	t.deepEqual([...flagsUsed], [0]);
});

test('creates a missing file, or opens it after losing the race', t => {
	using directory = new Directory();
	t.is(
		openOrCreate(directory.file, flags => (flags === 0 ? Errno.ENOENT : FD)),
		FD,
	);
	let wasMade = false;
	const lost = openOrCreate(directory.file, flags => {
		if (flags === 0) return wasMade ? FD : Errno.ENOENT;
		t.is(flags, O.CREAT | O.EXCL);
		wasMade = true;
		return Errno.EEXIST;
	});
	t.is(lost, FD, 'the file that the other writer created');
});

test('passes errors through and gives up after a few attempts', t => {
	using directory = new Directory();
	t.is(
		openOrCreate(directory.file, () => Errno.EACCES),
		Errno.EACCES,
	);
	t.is(
		openOrCreate(directory.file, flags => (flags === 0 ? Errno.ENOENT : Errno.EEXIST)),
		Errno.EEXIST,
	);
	t.is(
		openOrCreate(join(directory.file, 'below'), () => Errno.ENOENT),
		Errno.ENOENT,
		'no such directory',
	);
	directory.makeFile();
	t.is(
		openOrCreate(join(directory.file, 'below'), () => Errno.ENOENT),
		Errno.ENOTDIR,
		'a file instead of the directory',
	);
});
