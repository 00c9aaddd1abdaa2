/** The attribute that the overlay answers itself: the version of a file. */
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {createVersionBuffers, VersionTable, withVersions} from '../../../src/overlay/tables/version-table.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {recordingOps} from '../../support/recording-ops.ts';

const NODE = 70;
const caller = {uid: 0, gid: 0, pid: 1} as Caller;

test('user.hekafs.version is the version that the journal has; nobody sets one of that prefix', t => {
	const versions = new VersionTable(createVersionBuffers());
	const {ops: below} = recordingOps({getxattr: () => -ERRNO.EIO, setxattr: () => -ERRNO.EIO});
	const ops = withVersions(below, BigInt, versions);
	const name = Buffer.from('user.hekafs.version');
	const into = Buffer.alloc(10);
	t.is(ops.getxattr(caller, NODE, name, into), -ERRNO.ENODATA);
	versions.set(BigInt(NODE), 'a 1\n');
	t.is(ops.getxattr(caller, NODE, name, Buffer.alloc(0)), 4);
	t.is(ops.getxattr(caller, NODE, name, into), 4);
	t.is(into.toString('latin1', 0, 4), 'a 1\n');
	t.is(ops.getxattr(caller, NODE, name, Buffer.alloc(2)), -ERRNO.ERANGE);
	t.is(ops.setxattr(caller, NODE, Buffer.from('user.hekafs.other'), into, 0), -ERRNO.EPERM);
	t.is(ops.getxattr(caller, NODE, Buffer.from('user.other'), into), -ERRNO.EIO);
});
