/** Tests the bindings against the real kernel, in a temporary directory, without root. */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import test from 'ava';
import {ResolvedPath} from '../../../../src/system/backing/beneath.ts';
import {
	fstatfs,
	futimens,
	getInodeFlags,
	KEEP_ID,
	STATFS,
	STATFS_SIZE,
	utimensat,
	fchmodat,
	fchownat,
} from '../../../../src/system/posix/attributes.ts';
import {setfsuid} from '../../../../src/system/posix/credentials.ts';
import {
	DIRENT64,
	DT,
	getdents64,
	linkat,
	mkdirat,
	mknodat,
	readlinkat,
	RENAME,
	renameat2,
	symlinkat,
	unlinkat,
} from '../../../../src/system/posix/names.ts';
import {Errno, errnoName, getErrno, isErrno, ignoreSystemError} from '../../../../src/system/posix/errno.ts';
import {
	close,
	copyFileRange,
	fallocate,
	fdatasync,
	fsync,
	ftruncate,
	lseek,
	O,
	openat,
	openWithin,
	pread,
	pwrite,
	read,
	write,
} from '../../../../src/system/posix/files.ts';
import {AT, AT_FDCWD, cstring, EMPTY_PATH} from '../../../../src/system/posix/libc.ts';
import {F, flock, LOCK, OFFSET_MAX, ofdGetLock, ofdSetLock} from '../../../../src/system/posix/locks.ts';
import {umount2} from '../../../../src/system/posix/mount.ts';
import {statx, STATX, STATX_SIZE} from '../../../../src/system/posix/statx.ts';
import {
	fgetxattr,
	flistxattr,
	fremovexattr,
	fsetxattr,
	lgetxattr,
	setxattr,
} from '../../../../src/system/posix/xattr.ts';

const directory = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-posix-'));
const root = openat(AT_FDCWD, cstring(directory), O.PATH | O.DIRECTORY | O.CLOEXEC);
test.after.always(() => {
	close(root);
	fs.rmSync(directory, {recursive: true, force: true});
});
const create = (name: string, flags: number = O.RDWR): number =>
	openat(root, cstring(name), flags | O.CREAT | O.CLOEXEC, 0o644);

test('returns errors as negative errnos', t => {
	t.is(openat(root, cstring('absent'), O.RDONLY), Errno.ENOENT);
	t.is(close(-1), Errno.EBADF);
	t.is(mkdirat(root, cstring('..'), 0o755), Errno.EEXIST);
	t.is(lseek(-1, 0, 0), BigInt(Errno.EBADF));
	// A container's seccomp filter refuses the call before the kernel looks up the path.
	t.regex(errnoName(umount2(path.join(directory, 'absent'))), /^(ENOENT|EPERM)$/);
	t.is(errnoName(Errno.ENOENT), 'ENOENT');
	t.is(errnoName(4711), 'errno 4711');
});

test('isErrno accepts only negative numbers', t => {
	t.true(isErrno(Errno.ENOENT));
	for (const result of [0, 3, -2n, '-2', {}, undefined]) t.false(isErrno(result));
});

test('getErrno returns the errno of a system error, and EIO for other errors', t => {
	t.is(getErrno(t.throws(() => fs.statSync('/proc/none'))), Errno.ENOENT);
	t.is(getErrno(new Error('other')), Errno.EIO);
});

test('ignoreSystemError hides a failed system call, but no programming error', t => {
	t.is(
		ignoreSystemError(() => new ResolvedPath('/proc', Buffer.from('none/name'))),
		undefined,
	);
	t.is(
		ignoreSystemError(() => fs.statSync('/proc/none')),
		undefined,
	);
	t.throws(() => ignoreSystemError(() => fs.statSync('\0')), {instanceOf: TypeError});
});

test('an errno with two names has the name that Linux uses', t => {
	t.deepEqual([-11, -95].map(errnoName), ['EAGAIN', 'EOPNOTSUPP']);
});

test('reads and writes at offsets, also through a view in the middle of a buffer', t => {
	const fd = create('data');
	const memory = Buffer.from('--hello--');
	t.is(pwrite(fd, memory.subarray(2, 7), 10n), 5);
	t.is(write(fd, Buffer.from('start')), 5);
	const into = Buffer.alloc(32);
	t.is(pread(fd, into, 0), 15);
	t.is(into.toString('latin1', 0, 15), 'start\0\0\0\0\0hello');
	t.is(lseek(fd, 1, 0), 1n);
	t.is(read(fd, into, 4), 4);
	t.is(into.toString('latin1', 0, 4), 'tart');
	t.is(ftruncate(fd, 3n), 0);
	t.is(pread(fd, into, 3), 0);
	t.is(fsync(fd), 0);
	t.is(fdatasync(fd), 0);
	t.is(fallocate(fd, 0, 0, 4096), 0);
	t.is(lseek(fd, 0, 2), 4096n);
	t.is(lseek(fd, 1n << 40n, 0), 1n << 40n);
	const copy = create('copy');
	const copied = copyFileRange(fd, 0n, copy, 2n, 3);
	t.true(copied === 3 || copied === Errno.EXDEV || copied === Errno.EOPNOTSUPP);
	if (copied === 3) t.is(fs.readFileSync(path.join(directory, 'copy'), 'latin1'), '\0\0sta');
	t.is(close(copy), 0);
	t.is(close(fd), 0);
});

test('accepts names as raw bytes, and as views followed by a NUL', t => {
	const name = Buffer.from([0xff, 0xfe, 0x41]);
	close(openat(root, cstring(name), O.CREAT | O.WRONLY, 0o600));
	t.true(fs.existsSync(Buffer.concat([Buffer.from(`${directory}/`), name])));
	const message = Buffer.from('xxview\0rest\0');
	t.is(mkdirat(root, message.subarray(2, 6), 0o700), 0);
	t.true(fs.statSync(path.join(directory, 'view')).isDirectory());
	t.is(unlinkat(root, message.subarray(2, 6), AT.REMOVEDIR), 0);
});

test('creates links and special files, and renames with flags', t => {
	close(create('a'));
	close(create('b'));
	t.is(symlinkat(cstring('to/where'), root, cstring('sym')), 0);
	const into = Buffer.alloc(64);
	t.is(readlinkat(root, cstring('sym'), into), 8);
	t.is(into.toString('latin1', 0, 8), 'to/where');
	const sym = openat(root, cstring('sym'), O.PATH | O.NOFOLLOW);
	t.is(readlinkat(sym, EMPTY_PATH, into), 8);
	close(sym);
	t.is(linkat(root, cstring('a'), root, cstring('a2')), 0);
	t.is(fs.statSync(path.join(directory, 'a')).nlink, 2);
	t.is(renameat2(root, cstring('a'), root, cstring('b'), RENAME.NOREPLACE), Errno.EEXIST);
	t.is(renameat2(root, cstring('a'), root, cstring('c')), 0);
	t.is(mknodat(root, cstring('fifo'), fs.constants.S_IFIFO | 0o600, 0), 0);
	t.true(fs.lstatSync(path.join(directory, 'fifo')).isFIFO());
	t.is(unlinkat(root, cstring('fifo')), 0);
});

test('openWithin refuses symbolic links, mount points and escapes through ..', t => {
	fs.mkdirSync(path.join(directory, 'in/side'), {recursive: true});
	fs.symlinkSync('side', path.join(directory, 'in/link'));
	const fd = openWithin(root, cstring('in/side'), O.PATH);
	t.true(fd >= 0);
	close(fd);
	t.is(openWithin(root, cstring('in/link/.'), O.PATH), Errno.ELOOP);
	t.is(openWithin(root, cstring('in/link'), O.RDONLY | O.NOFOLLOW), Errno.ELOOP);
	t.is(openWithin(root, cstring('in/../../x'), O.PATH), Errno.EXDEV);
	const top = openat(AT_FDCWD, cstring('/'), O.PATH);
	t.is(openWithin(top, cstring('proc'), O.PATH), Errno.EXDEV);
	close(top);
});

test('sets timestamps, modes and owners, and reads them back with statx', t => {
	const fd = create('times');
	t.is(futimens(fd, {sec: -5n, nsec: 123456789}, {sec: 1n << 33n, nsec: 987654321}), 0);
	t.is(utimensat(root, cstring('times'), 'omit', 'omit', 0), 0);
	const stat = Buffer.alloc(STATX_SIZE);
	t.is(statx(root, cstring('times'), AT.SYMLINK_NOFOLLOW, stat), 0);
	t.is(stat.readBigInt64LE(STATX.atimeSec), -5n);
	t.is(stat.readUInt32LE(STATX.atimeNsec), 123456789);
	t.is(stat.readBigInt64LE(STATX.mtimeSec), 1n << 33n);
	t.is(stat.readUInt32LE(STATX.mtimeNsec), 987654321);
	t.is(futimens(fd, 'omit', 'now'), 0);
	t.is(fchmodat(root, cstring('times'), 0o4751), 0);
	t.is(fchownat(fd, EMPTY_PATH, KEEP_ID, KEEP_ID, AT.EMPTY_PATH), 0);
	t.is(statx(fd, EMPTY_PATH, AT.EMPTY_PATH, stat), 0);
	t.is(stat.readBigInt64LE(STATX.atimeSec), -5n);
	const real = fs.statSync(path.join(directory, 'times'), {bigint: true});
	t.is(stat.readBigUInt64LE(STATX.ino), real.ino);
	t.is(BigInt(stat.readUInt16LE(STATX.mode)), real.mode);
	t.true(Math.abs(Number(stat.readBigInt64LE(STATX.mtimeSec)) - Date.now() / 1000) < 60);
	close(fd);
});

test('fstatfs agrees with Node.js', t => {
	const into = Buffer.alloc(STATFS_SIZE);
	t.is(fstatfs(root, into), 0);
	const real = fs.statfsSync(directory, {bigint: true});
	t.is(into.readBigInt64LE(STATFS.bsize), real.bsize);
	t.is(into.readBigInt64LE(STATFS.blocks), real.blocks);
	t.is(into.readBigInt64LE(STATFS.namelen), 255n);
});

test('sets, lists and removes user xattrs', t => {
	const fd = create('xattr');
	const set = fsetxattr(fd, cstring('user.k'), Buffer.from([0, 1, 255]));
	t.is(set, 0, 'TMPDIR must support user extended attributes');
	const file = cstring(path.join(directory, 'xattr'));
	const into = Buffer.alloc(64);
	t.is(fgetxattr(fd, cstring('user.k'), into), 3);
	t.deepEqual([...into.subarray(0, 3)], [0, 1, 255]);
	t.is(lgetxattr(file, cstring('user.k'), Buffer.alloc(0)), 3);
	t.is(lgetxattr(file, cstring('user.k'), Buffer.alloc(2)), Errno.ERANGE);
	t.is(setxattr(file, cstring('user.empty'), Buffer.alloc(0)), 0);
	const length = flistxattr(fd, into);
	t.true(into.toString('latin1', 0, length).includes('user.k\0'));
	t.is(fremovexattr(fd, cstring('user.k')), 0);
	t.is(fgetxattr(fd, cstring('user.k'), into), Errno.ENODATA);
	close(fd);
});

test('flock and OFD locks conflict between two opens of one file', t => {
	const one = create('locks');
	const two = create('locks');
	t.is(flock(one, LOCK.EX | LOCK.NB), 0);
	t.is(flock(two, LOCK.EX | LOCK.NB), Errno.EAGAIN);
	t.is(flock(one, LOCK.UN), 0);
	t.is(ofdSetLock(one, F.WRLCK, 10n, 19n), 0);
	t.is(ofdSetLock(two, F.WRLCK, 0n, OFFSET_MAX), Errno.EAGAIN);
	t.is(ofdSetLock(two, F.WRLCK, 20n, OFFSET_MAX), 0);
	t.deepEqual(ofdGetLock(two, F.RDLCK, 0n, 15n), {type: F.WRLCK, start: 10n, end: 19n, pid: -1});
	const free = ofdGetLock(two, F.RDLCK, 0n, 5n);
	t.is(typeof free === 'number' ? free : free.type, F.UNLCK);
	close(one);
	close(two);
});

test('getdents64 lists every entry with its type', t => {
	fs.mkdirSync(path.join(directory, 'list'));
	fs.writeFileSync(path.join(directory, 'list/file'), '');
	fs.mkdirSync(path.join(directory, 'list/dir'));
	const fd = openat(root, cstring('list'), O.RDONLY | O.DIRECTORY);
	const into = Buffer.alloc(4096);
	const length = getdents64(fd, into);
	const found = new Map<string, number>();
	for (let at = 0; at < length; at += into.readUInt16LE(at + DIRENT64.recordLength)) {
		const name = at + DIRENT64.name;
		found.set(into.toString('utf8', name, into.indexOf(0, name)), into[at + DIRENT64.type]!);
	}
	t.deepEqual([...found.keys()].sort(), ['.', '..', 'dir', 'file']);
	t.is(found.get('dir'), DT.DIR);
	t.is(found.get('file'), DT.REG);
	t.is(getdents64(fd, into), 0);
	close(fd);
});

test('reads the filesystem uid and inode flags', t => {
	t.is(setfsuid(0xffffffff), process.getuid?.() ?? -1);
	const fd = create('flags');
	const flags = getInodeFlags(fd);
	t.true(flags >= 0 || flags === Errno.ENOTTY || flags === Errno.EOPNOTSUPP, errnoName(flags));
	close(fd);
});
