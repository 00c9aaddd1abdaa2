/** Tests blocking file access against the real kernel, in a temporary directory, without root. */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {procFdPath, descend, readNames} from '../../../../src/system/posix/blocking.ts';
import {close, O, openat} from '../../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../../src/system/posix/libc.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {getdents64, parseDirents} from '../../../../src/system/posix/names.ts';
import {countDescriptors} from '../../../support/descriptors.ts';

/** Creates a directory that contains `a/b/` and `link`, a symbolic link to `a`. */
const makeTree = (t: ExecutionContext): string => {
	const top = fs.realpathSync(fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-blocking-')));
	t.teardown(() => fs.rmSync(top, {recursive: true}));
	fs.mkdirSync(`${top}/a/b`, {recursive: true});
	fs.symlinkSync('a', `${top}/link`);
	return top;
};

const openDirectory = (directory: string): number =>
	openat(AT_FDCWD, cstring(directory), O.RDONLY | O.DIRECTORY);

test('procFdPath reaches a renamed directory and its entries, whatever their encoding', t => {
	const top = makeTree(t);
	const fd = openDirectory(`${top}/a/b`);
	fs.renameSync(`${top}/a/b`, `${top}/c`);
	fs.writeFileSync(procFdPath(fd, Buffer.of(0xff)), '');
	t.is(fs.readlinkSync(procFdPath(fd)), `${top}/c`);
	t.deepEqual(fs.readdirSync(`${top}/c`, 'latin1'), ['\xff']);
	close(fd);
});

test('descend follows no symbolic link, and leaves only its result open', t => {
	const top = makeTree(t);
	const open = (...names: string[]): number => descend(openDirectory(top), names.map(cstring), O.PATH);
	for (const names of [[], ['a', 'b']]) {
		const fd = open(...names);
		t.is(fs.readlinkSync(procFdPath(fd)), path.join(top, ...names));
		close(fd);
	}
	t.is(open('link', 'b'), Errno.ENOTDIR);
	t.is(open('missing', 'b'), Errno.ENOENT);
	t.is(descend(Errno.EACCES, [cstring('a')], O.PATH), Errno.EACCES);
	t.is(countDescriptors(top), 0);
});

test('readNames returns the names or a negative errno', t => {
	const top = makeTree(t);
	t.deepEqual(readNames(`${top}/a`), [Buffer.from('b')]);
	t.is(readNames(`${top}/missing`), Errno.ENOENT);
});

test('parseDirents yields every name, each followed by a NUL', t => {
	const fd = openDirectory(makeTree(t));
	const records = Buffer.alloc(4096, 0xff);
	const names = [...parseDirents(records, getdents64(fd, records))].map(([name]) => name);
	close(fd);
	t.deepEqual(names.map(String).sort(), ['.', '..', 'a', 'link']);
	t.true(names.every(name => records[name.byteOffset + name.length] === 0));
});
