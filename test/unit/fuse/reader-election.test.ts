/** When the reader gives up its role. */
import test from 'ava';
import {ControlBlock, createControlBuffer} from '../../../src/fuse/control.ts';
import {createElectionBuffer, ReaderElection} from '../../../src/fuse/reader-election.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';

test('the reader resigns before a slow call, except for the READDIR and STATFS of a tree walk', t => {
	const election = new ReaderElection(new ControlBlock(createControlBuffer(2)), createElectionBuffer(), 0);
	const staysReader = (opcode: number): boolean => {
		election.becomeReader(() => false);
		election.beforeRequest(opcode);
		election.beforeSlowCall();
		return election.isReader;
	};
	t.deepEqual([OPCODE.LOOKUP, OPCODE.READDIR, OPCODE.STATFS].map(staysReader), [false, true, true]);
});
