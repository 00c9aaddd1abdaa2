/** The last handles and locks are reserved for root. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {withHandleLimits} from '../../../src/overlay/filesystem.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {F} from '../../../src/system/posix/locks.ts';

const PASSED = Errno.EIO;

/** Returns the results of an open, a POSIX lock and an unlock. */
const tryOperations = (uid: number, isFull: boolean): readonly unknown[] => {
	const below: Pick<FilesystemOps, 'open' | 'setlk'> = {open: () => PASSED, setlk: () => PASSED};
	const ops = withHandleLimits(below as FilesystemOps, {isFullForUsers: isFull, isFullForLocks: isFull});
	const caller = {uid, gid: 0, pid: 1} as Caller;
	const lock = (type: number) =>
		ops.setlk(caller, 2, {type, flock: false} as Parameters<FilesystemOps['setlk']>[2]);
	return [ops.open(caller, 2, 0, false), lock(F.WRLCK), lock(F.UNLCK)];
};

test('lets a user only unlock when the table is full', t => {
	t.deepEqual(tryOperations(1000, true), [Errno.ENFILE, Errno.ENOLCK, PASSED]);
});

test('admits root always, and users while there is space', t => {
	for (const all of [tryOperations(0, true), tryOperations(1000, false)])
		t.deepEqual(all, [PASSED, PASSED, PASSED]);
});
