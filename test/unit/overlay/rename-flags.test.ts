/** On GlusterFS, a rename with unsupported flags is rejected before it reaches the next stage. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {withRenameFlags} from '../../../src/overlay/filesystem.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {RENAME} from '../../../src/system/posix/names.ts';

const caller = {uid: 0, gid: 0, pid: 1} as Caller;
const name = Buffer.from('x');

/** Renames without flags and with each flag. Returns the results and the flags that were forwarded. */
const rename = (isFuse: boolean) => {
	const forwarded: number[] = [];
	const below: Pick<FilesystemOps, 'rename'> = {
		rename(...args) {
			forwarded.push(args[5]);
			return 0;
		},
	};
	const ops = withRenameFlags(below as FilesystemOps, {isFuse});
	const results = [0, RENAME.NOREPLACE, RENAME.EXCHANGE].map(flags =>
		ops.rename(caller, 1, name, 1, name, flags),
	);
	return {results, forwarded};
};

test('rejects RENAME_EXCHANGE on GlusterFS', t => {
	t.deepEqual(rename(true), {results: [0, 0, Errno.EINVAL], forwarded: [0, RENAME.NOREPLACE]});
});

test('forwards rename flags to a local filesystem', t => {
	t.deepEqual(rename(false), {results: [0, 0, 0], forwarded: [0, RENAME.NOREPLACE, RENAME.EXCHANGE]});
});
