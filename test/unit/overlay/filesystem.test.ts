/**
 * Requests that `isLocal` accepts must never wait for the write gate or the backing filesystem, or no thread would be
 * left to read requests.
 */
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Gate, type GateState} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {findSentinelNodeid} from '../../../src/overlay/virtual/sentinels.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';

const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
const REASON = findSentinelNodeid(Buffer.from('reason'))!;
const FILE = 100;

const setUp = (state: GateState) => {
	const gate = new Gate();
	const shared = createSharedState(gate.buffer, 64);
	const tables = openTables(shared);
	tables.root.attach(1, Buffer.alloc(STATX_SIZE), false);
	tables.patterns.publish(['**']);
	gate.set({state, generation: 1 as Generation, epoch: 1, degraded: false, unhealed: false});
	const noop = (): undefined => undefined;
	return createFilesystem({
		tables,
		checkLinkedWrite: undefined,
		history: undefined,
		leaseChannel: undefined,
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => false,
		mirrorDirectory: undefined,
		onControl: noop,
		onDisconnect: noop,
		onValidation: noop,
	});
};

test('rejects copy_file_range from a virtual file immediately, even during a switch', t => {
	const ops = setUp('switching');
	const from = {nodeid: REASON, fh: 1, offset: 0n};
	const to = {nodeid: FILE, fh: 2, offset: 0n};
	t.true(ops.isLocal(OPCODE.COPY_FILE_RANGE, REASON, 1, undefined));
	t.is(ops.copyFileRange(CALLER, from, to, 10n), Errno.EOPNOTSUPP);
});

test('refuses to rename the virtual directory without consulting validators', t => {
	const ops = setUp('open');
	const [name, other] = [cstring('.hekafs'), cstring('other')];
	t.true(ops.isLocal(OPCODE.RENAME2, ROOT_NODEID, 0, name));
	t.is(ops.rename(CALLER, ROOT_NODEID, name, ROOT_NODEID, other, 0), Errno.EPERM);
});
