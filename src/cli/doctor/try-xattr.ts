/**
 * Tests whether a directory supports `trusted.*` attributes. Runs as a separate process, because a hung disk would
 * block it.
 */
import {Errno, errnoName} from '../../system/posix/errno.ts';
import {cstring} from '../../system/posix/libc.ts';
import {removexattr, setxattr} from '../../system/posix/xattr.ts';

const NAME = cstring('trusted.hekafs.doctor');
const directory = cstring(process.argv[2] ?? '');

// Exit code 0: supported; 1: not supported; 2: unknown.
const result = setxattr(directory, NAME, Buffer.from('1'));
if (result >= 0) removexattr(directory, NAME);
else {
	process.stderr.write(`setxattr: ${errnoName(result)}\n`);
	process.exitCode = result === Errno.EOPNOTSUPP || result === Errno.EPERM ? 1 : 2;
}
