import test from 'ava';
import {
	getReplyLimitMs,
	computeDeadlines,
	chooseRequestTimeoutS,
	readRequestLimits,
} from '../../../src/fuse/request-limits.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';

const NONE = {defaultS: 0, maxS: 0};

test('requests no timeout and keeps the deadlines if the machine sets no limit', t => {
	t.deepEqual([chooseRequestTimeoutS(NONE), getReplyLimitMs(NONE)], [0, Infinity]);
	const own = computeDeadlines({deadlineMs: 7000, deadlinesMs: {WRITE: 90_000}, requestLimits: NONE});
	t.deepEqual([own[OPCODE.LOOKUP], own[OPCODE.WRITE], own[OPCODE.SETLKW]], [7000, 90_000, 0]);
});

test("overrides the default timeout, respects the maximum, and rounds up to the kernel's check interval", t => {
	t.is(chooseRequestTimeoutS({defaultS: 5, maxS: 0}), 65_535);
	t.is(chooseRequestTimeoutS({defaultS: 0, maxS: 60}), 60);
	t.is(chooseRequestTimeoutS({defaultS: 20, maxS: 1e6}), 65_535);
	t.true(getReplyLimitMs({defaultS: 0, maxS: 1}) < 15_000);
});

test("caps every deadline below the kernel's timeout", t => {
	const requestLimits = {defaultS: 0, maxS: 30};
	const all = computeDeadlines({deadlineMs: 5000, deadlinesMs: {WRITE: 90_000}, requestLimits});
	for (const [name, opcode] of Object.entries(OPCODE)) {
		const never = name === 'FORGET' || name === 'BATCH_FORGET';
		t.true(never ? all[opcode] === 0 : all[opcode]! > 0 && all[opcode]! < 30_000, name);
	}
	t.is(all[OPCODE.LOOKUP], 5000);
});

test("reads this machine's limits", t => {
	const {defaultS, maxS} = readRequestLimits();
	t.true(Number.isInteger(defaultS) && Number.isInteger(maxS));
});
