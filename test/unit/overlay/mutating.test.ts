/** Which requests change the filesystem. */
import test from 'ava';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {alwaysMutates, opensForWriting} from '../../../src/overlay/mutating.ts';
import {O} from '../../../src/system/posix/files.ts';

test('classifies opcodes and open flags as mutating or not', t => {
	for (const opcode of [OPCODE.WRITE, OPCODE.CREATE, OPCODE.RENAME2, OPCODE.SETATTR, OPCODE.TMPFILE])
		t.true(alwaysMutates(opcode));
	for (const opcode of [OPCODE.OPEN, OPCODE.READ, OPCODE.FSYNC, OPCODE.SETLKW, OPCODE.FORGET, 4711])
		t.false(alwaysMutates(opcode));
	t.true(opensForWriting(O.RDONLY | O.TRUNC));
	t.true(opensForWriting(O.RDWR));
	t.false(opensForWriting(O.RDONLY | O.APPEND));
});
