/** The stage that keeps clients out of the reserve on the servers' disks. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {withSpaceReserve} from '../../../src/overlay/stages/space-reserve.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';

const MIB = 1 << 20;
const CALLER = {uid: 0} as Caller;
const USER = {uid: 1000} as Caller;
const PUNCH_HOLE = 3;

const createStage = ({
	hasNoSpace = false,
	hasNoSpaceForUsers = false,
	freeMib = 1000,
	isResent = false,
	caller = CALLER,
	formerSize = undefined as number | undefined,
}) => {
	const pauses: number[] = [];
	const next = {
		open: () => 0,
		create: () => 0,
		setxattr: () => 0,
		write: () => 0,
		fallocate: () => 0,
		copyFileRange: () => MIB,
		statfs: () => ({bavail: BigInt(freeMib), bfree: BigInt(freeMib + 16), frsize: MIB}),
		// The cast: the test provides only the members that the code under test uses.
	} as unknown as FilesystemOps;
	const ops = withSpaceReserve(next, {
		gate: {hasNoSpace, hasNoSpaceForUsers: hasNoSpace || hasNoSpaceForUsers},
		saves: {getFormerSize: () => formerSize, findRemoved: () => formerSize, findRecreated: () => formerSize},
		isCluster: () => true,
		isExempt: () => isResent,
		pause: ms => void pauses.push(ms),
	});
	const file = (offset: number) => ({nodeid: 9, fh: 1, offset: BigInt(offset)});
	return {
		pauses,
		create: (): unknown => ops.create(caller, 1, Buffer.from('f'), O.WRONLY, 0o644),
		setxattr: (name: string) => ops.setxattr(caller, 9, Buffer.from(name), Buffer.alloc(1), 0),
		open: (flags: number): unknown => ops.open(caller, 9, flags, false),
		write: (offset: number, bytes: number) =>
			ops.write(caller, 9, 1, BigInt(offset), 0, Buffer.alloc(bytes), false),
		fallocate: (mode: number, bytes: number) => ops.fallocate(CALLER, 9, 1, mode, 0n, BigInt(bytes)),
		copy: (offset: number) => ops.copyFileRange(CALLER, file(0), file(offset), 1n << 40n),
	};
};

test('without space, refuses to open for writing but lets a small save in progress complete', t => {
	const {open, write, copy, fallocate} = createStage({hasNoSpace: true});
	t.deepEqual([open(O.RDONLY), open(O.WRONLY), open(O.RDONLY | O.TRUNC)], [0, Errno.ENOSPC, Errno.ENOSPC]);
	t.deepEqual([write(0, 100), write(MIB, 1)], [0, Errno.ENOSPC]);
	t.deepEqual([copy(0), copy(2 * MIB)], [MIB, Errno.ENOSPC]);
	t.deepEqual([fallocate(PUNCH_HOLE, 9 * MIB), fallocate(0, 9 * MIB)], [0, Errno.ENOSPC]);
});

test('does not refuse a request that a crashed hekafsd may have executed', t => {
	t.is(createStage({hasNoSpace: true, isResent: true}).open(O.WRONLY | O.TRUNC), 0);
});

test('throttles bulk writes only near the reserve, and refuses large allocations there', t => {
	const ample = createStage({});
	t.deepEqual(
		[ample.write(0, MIB), ample.copy(0), ample.fallocate(0, 100 * MIB), ample.pauses],
		[0, MIB, 0, []],
	);
	const near = createStage({freeMib: 64});
	t.deepEqual([near.write(0, 100), near.write(0, MIB), near.copy(0), near.pauses], [0, 0, MIB, [512, 512]]);
	t.is(ample.fallocate(0, 990 * MIB), Errno.ENOSPC);
});

test('without space, lets a replacement complete, down to the last part of the reserve', t => {
	for (const caller of [CALLER, USER]) {
		const {create, open, setxattr, write} = createStage({
			hasNoSpace: true,
			freeMib: 20,
			caller,
			formerSize: 9,
		});
		t.deepEqual([create(), setxattr('user.a'), open(O.WRONLY), write(2 * MIB, 1)], [0, 0, 0, 0]);
		t.is(open(O.WRONLY | O.TRUNC), Errno.ENOSPC);
		const last = createStage({hasNoSpace: true, freeMib: 15, caller, formerSize: 2 * MIB});
		t.deepEqual([last.write(2 * MIB - 1, 1), last.write(2 * MIB, 1)], [0, Errno.ENOSPC]);
	}
	const {create, setxattr} = createStage({hasNoSpace: true});
	t.deepEqual(
		[create(), setxattr('user.a'), setxattr('system.posix_acl_access')],
		[Errno.ENOSPC, Errno.ENOSPC, 0],
	);
});

test('refuses and throttles other users before root', t => {
	const [root, user] = [CALLER, USER].map(caller =>
		createStage({hasNoSpaceForUsers: true, freeMib: 90, caller}),
	);
	t.deepEqual([root!.create(), root!.write(0, MIB), root!.pauses], [0, 0, []]);
	t.deepEqual([user!.create(), user!.write(0, MIB), user!.pauses], [Errno.ENOSPC, 0, [512]]);
});
