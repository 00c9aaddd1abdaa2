import test from 'ava';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {deadlinesByOpcode} from '../../../src/overlay/deadlines.ts';

test('applies each class to its opcodes, and no deadline to RELEASE and FORGET', t => {
	const all = deadlinesByOpcode({readsMs: 1, writesMs: 2, lockWaitsMs: 3});
	t.is(all.LOOKUP, 1);
	t.is(all.READ, 1);
	t.is(all.OPEN, 1);
	t.is(all.SETLK, 1);
	t.is(all.WRITE, 2);
	t.is(all.RENAME2, 2);
	t.is(all.FSYNC, 2);
	t.is(all.SETLKW, 3);
	const without = Object.keys(OPCODE).filter(name => !(name in all));
	t.deepEqual(without.sort(), ['BATCH_FORGET', 'FORGET', 'RELEASE', 'RELEASEDIR']);
});

test('omits the opcodes of a class without a deadline', t => {
	t.deepEqual(deadlinesByOpcode({}), {});
	t.deepEqual(deadlinesByOpcode({lockWaitsMs: 0}), {SETLKW: 0});
});
