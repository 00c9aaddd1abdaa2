/** The access check of a lookup that may have waited for a transaction. */
import {spawn} from 'node:child_process';
import test from 'ava';
import {RETRY_LATER} from '../../../src/fuse/filesystem.ts';
import {withBarriers} from '../../../src/overlay/stages/wait-at-barriers.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {STATX} from '../../../src/system/posix/statx.ts';
import {monotonicMs} from '../../../src/system/util/steady-clock.ts';
import {goldenAttr, recordingOps} from '../../support/recording-ops.ts';

test('a directory that a transaction has narrowed exposes no new file', t => {
	// The check reads the capabilities of a real process, which must have none.
	const child = spawn('cat', process.getuid!() === 0 ? {uid: 65_534, gid: 65_534} : {});
	t.teardown(() => child.kill());
	const [OWNER, GROUP, OTHER] = [54_321, 54_322, 54_323];
	const attributes = goldenAttr();
	attributes.statx.writeUInt32LE(OWNER, STATX.uid);
	attributes.statx.writeUInt32LE(GROUP, STATX.gid);
	// Cast: the stage uses only these members.
	const context = {lease: {checkBarrier: () => 0}, guard: {memoryOnly: false}} as never;
	const listAllowedModes = (uid: number, gid: number): number[] =>
		[0o700, 0o750, 0o701].filter(mode => {
			attributes.statx.writeUInt16LE(0o40000 | mode, STATX.mode);
			const ops = withBarriers(recordingOps({getattr: () => attributes}).ops, context, {
				barredAtMs: monotonicMs(),
			});
			const caller = {unique: 1n, uid, gid, pid: child.pid!, suppGroup: undefined};
			return ops.lookup(caller, 2, cstring('key')) !== Errno.EACCES;
		});
	t.deepEqual(listAllowedModes(OTHER, OTHER), [0o701]);
	t.deepEqual(listAllowedModes(OTHER, GROUP), [0o750]);
	for (const uid of [OWNER, 0]) t.deepEqual(listAllowedModes(uid, OTHER), [0o700, 0o750, 0o701]);
});

test('a lookup that a transaction has overtaken waits at its barrier', t => {
	const barriers = {barredAtMs: 0};
	const checkBarrier = (): 0 | Errno => (barriers.barredAtMs === 0 ? 0 : Errno.EAGAIN);
	// Cast: the stage uses only these members.
	const context = {lease: {checkBarrier}, guard: {memoryOnly: false}} as never;
	const {ops} = recordingOps();
	const lookup: typeof ops.lookup = (...args) => {
		barriers.barredAtMs = monotonicMs();
		return ops.lookup(...args);
	};
	const caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
	t.is(withBarriers({...ops, lookup}, context, barriers).lookup(caller, 2, cstring('key')), RETRY_LATER);
});
