/** The door for mutations. */
import test from 'ava';
import {Gate, GATE_LEASE_MS, type GateState} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {
	COPY_SERVES,
	copyGeneration,
	createRootCells,
	CurrentRoot,
} from '../../../src/overlay/tables/current-root.ts';
import {Guard, NOT_DONE, pause, repeatable, UNKNOWN} from '../../../src/overlay/guard.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';

const setUp = (waitMs = 30, isAnswered = (): boolean => false) => {
	let [aheadMs, cutOffs] = [0, 0];
	const gate = new Gate(undefined, () => Math.trunc(performance.now()) + aheadMs);
	const root = new CurrentRoot(createRootCells());
	root.detach();
	const set = (state: GateState, generation = 1, degraded = false): void => {
		gate.set({state, generation: generation as Generation, epoch: 1, degraded, unhealed: degraded});
	};
	const attach = (generation: number): void => root.attach(generation, Buffer.alloc(STATX_SIZE), false);
	return {
		gate,
		root,
		set,
		attach,
		cutOffs: () => cutOffs,
		guard: new Guard({gate, root, waitMs, isAnswered, onCutOff: () => cutOffs++}),
		pass: (ms: number) => (aheadMs += ms),
	};
};

test('admits in the generation of the gate, counted as in flight', t => {
	const {gate, set, attach, guard} = setUp();
	attach(3);
	set('open', 3);
	t.is(
		guard.mutate(generation => {
			t.is(gate.inFlight, 1);
			return generation;
		}),
		3,
	);
	t.is(gate.inFlight, 0);
	t.throws(
		() =>
			guard.mutate(() => {
				throw new Error('bug');
			}),
		{message: 'bug'},
	);
	t.is(gate.inFlight, 0);
});

test('refuses when closed, in another generation, without a backing, when the lease is over, from memory', t => {
	const {set, attach, guard, pass, root} = setUp();
	const never = (): number => {
		t.fail('ran');
		return 0;
	};
	t.is(guard.mutate(never), -ERRNO.EROFS);
	set('open', 2);
	t.is(guard.mutate(never), -ERRNO.EROFS, 'no backing');
	attach(1);
	t.is(guard.mutate(never), -ERRNO.EROFS, 'another generation');
	attach(2);
	t.is(
		guard.mutate(() => 5),
		5,
	);
	guard.memoryOnly = true;
	t.is(guard.mutate(never), -ERRNO.EROFS, 'promised to answer from memory');
	t.is(guard.read(never), -ERRNO.ENOTCONN);
	guard.memoryOnly = false;
	pass(GATE_LEASE_MS + 1);
	t.is(guard.mutate(never), -ERRNO.EROFS, 'lease over');
	root.detach();
	t.is(guard.read(never), -ERRNO.ENOTCONN);
});

test('waits for the gate when the overlay is a mount ahead of it', t => {
	const {set, attach, guard, gate} = setUp();
	attach(2);
	set('open', 1);
	const enter = gate.enter.bind(gate);
	let entered = 0;
	gate.enter = waitMs => {
		if (++entered === 3) set('open', 2);
		return enter(waitMs);
	};
	t.is(
		guard.mutate(generation => generation),
		2,
	);
	t.is(gate.inFlight, 0);
});

test('a node that has just started waits for its first mount, and for nothing that does not come', t => {
	const {set, attach, guard, gate} = setUp();
	const generationOf = (generation: number): number => generation;
	t.true(guard.nothingMounted);
	set('switching', 0);
	t.false(guard.nothingMounted);
	const enter = gate.enter.bind(gate);
	gate.enter = waitMs => {
		attach(1);
		set('open', 1);
		return enter(waitMs);
	};
	t.is(guard.read(generationOf), 1);
	t.is(gate.inFlight, 0);
	gate.enter = enter;
	attach(0);
	set('switching', 0);
	t.is(guard.read(generationOf), -ERRNO.ENOTCONN, 'not for longer than it may');
});

test('tries again what was lost in a switch if twice is as good as once', t => {
	const {set, attach, guard, gate} = setUp();
	attach(1);
	set('open', 1);
	let calls = 0;
	const lost = (): number => {
		calls++;
		set('switching', 1);
		// The loop, at once:
		attach(2);
		return -ERRNO.ENOTCONN;
	};
	t.is(
		guard.read(generation => (generation === 1 ? lost() : generation)),
		2,
	);
	t.is(calls, 1);
	attach(1);
	set('open', 1);
	t.is(guard.mutate(lost), -ERRNO.ENOTCONN, 'nobody can say what became of it');
	attach(1);
	set('open', 1);
	t.is(
		guard.mutate(lost, repeatable),
		-ERRNO.ENOTCONN,
		'the switch does not end in time: never EROFS, it may be done',
	);
	t.is(calls, 3);
	t.is(gate.inFlight, 0);
	attach(1);
	set('open', 1);
	t.is(
		guard.read(() => -ERRNO.ENOENT),
		-ERRNO.ENOENT,
	);
});

test('what is cut off while the gate stays open is inspected, and done again only when it was not done', t => {
	const {set, attach, guard, gate, cutOffs} = setUp();
	attach(1);
	set('open', 1);
	const answers = (
		...given: readonly number[]
	): {readonly run: () => number; readonly calls: () => number} => {
		let calls = 0;
		return {run: () => given[calls++] ?? 7, calls: () => calls};
	};
	const again = answers(-ERRNO.ENOTCONN, -ERRNO.ENOTCONN);
	t.is(guard.mutate(again.run, repeatable), 7);
	t.is(again.calls(), 3);
	t.is(cutOffs(), 2, 'each time it is told');
	const applied = answers(-ERRNO.ENOTCONN);
	t.is(
		guard.mutate(applied.run, () => 0),
		0,
		'it was done',
	);
	t.is(applied.calls(), 1);
	const untold = answers(-ERRNO.ENOTCONN);
	t.is(
		guard.mutate(untold.run, () => UNKNOWN),
		-ERRNO.EIO,
	);
	t.is(untold.calls(), 1);
	let looks = 0;
	const blind = answers(-ERRNO.ENOTCONN);
	t.is(
		guard.mutate(blind.run, () => (++looks < 3 ? -ERRNO.ENOTCONN : NOT_DONE)),
		7,
		'a look that is cut off is repeated',
	);
	t.deepEqual([looks, blind.calls()], [3, 2]);
	for (const errno of [ERRNO.ESTALE, ERRNO.EIO, ERRNO.ENOSPC]) {
		const definite = answers(-errno);
		t.is(guard.mutate(definite.run, repeatable), -errno, 'without a switch it means what it says');
		t.is(definite.calls(), 1);
	}
	t.is(gate.inFlight, 0);
});

test('a reading that is cut off asks again until the loss is noticed', t => {
	const {set, attach, guard} = setUp();
	attach(1);
	set('open', 1);
	let calls = 0;
	t.is(
		guard.read(() => (++calls < 3 ? -ERRNO.ENOTCONN : 7)),
		7,
	);
	t.is(calls, 3);
	calls = 0;
	const noticed = (): number => {
		if (++calls === 2) set('refusing', 1);
		return -ERRNO.ENOTCONN;
	};
	t.is(guard.read(noticed), -ERRNO.ENOTCONN);
	t.is(calls, 2, 'then it is answered at once');
});

test('one mount dies after the other: what was lost in each of them is done in the third', t => {
	const {set, attach, guard, gate} = setUp(8000);
	const next = (generation: number): void => {
		attach(generation);
		set('open', generation);
	};
	const dying = (livesMs: number) => (generation: number) => {
		if (generation === 3) return 7;
		// Longer than one loss is waited for.
		if (generation === 2) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, livesMs);
		next(generation + 1);
		return -ERRNO.ENOTCONN;
	};
	next(1);
	t.is(guard.read(dying(0)), 7);
	next(1);
	t.is(guard.mutate(dying(3100), repeatable), 7);
	t.is(gate.inFlight, 0);
});

test('what GlusterFS can choose no version of is asked for again until it is repaired', t => {
	const {set, attach, guard, gate, root} = setUp(3500);
	attach(1);
	set('open', 1, true);
	let calls = 0;
	const repaired = (): number => (++calls % 3 === 0 ? 7 : -ERRNO.EIO);
	t.is(guard.read(repaired), 7);
	t.is(guard.mutate(repaired, repeatable), 7);
	t.is(calls, 6);
	t.is(
		guard.mutate(repaired, () => UNKNOWN),
		-ERRNO.EIO,
		'somebody else may have done the same since',
	);
	t.is(calls, 7);
	const endsMs = performance.now() + 3100;
	t.is(
		guard.read(() => (performance.now() < endsMs ? -ERRNO.EIO : 7)),
		7,
		'a repair takes longer than a loss is waited for',
	);
	root.unreadable = () => 60_000;
	calls = 0;
	t.is(guard.read(repaired), -ERRNO.EIO, 'nobody repairs it');
	t.is(guard.mutate(repaired, repeatable), -ERRNO.EIO);
	t.is(calls, 2);
	t.is(gate.inFlight, 0);
});

test('for how long the mount has been giving EIO', t => {
	const root = new CurrentRoot(createRootCells());
	t.is(root.unreadable(), 0);
	Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30);
	t.true(root.unreadable() >= 29);
});

test('nothing waits for ever for servers that stay away', t => {
	const {set, attach, guard, gate} = setUp();
	attach(1);
	set('open', 1);
	const away = (): number => -ERRNO.ENOTCONN;
	t.is(guard.mutate(away, repeatable), -ERRNO.ENOTCONN);
	// The loop renews the lease in its real life.
	set('open', 1);
	t.is(guard.read(away), -ERRNO.ENOTCONN);
	t.is(gate.inFlight, 0);
});

test('a look at what was changed already is repeated while the mount gives no answer', t => {
	const {guard, attach, set} = setUp();
	attach(1);
	set('open', 1);
	let calls = 0;
	const answersAtThird = (): number => (++calls < 3 ? -ERRNO.ENOTCONN : 7);
	t.is(guard.readPatiently(answersAtThird), 7);
	t.is(calls, 3);
	t.is(
		guard.readPatiently(() => (calls++, -ERRNO.ENOENT)),
		-ERRNO.ENOENT,
	);
	t.is(calls, 4, 'a definite answer is one');
});

test('what a change depends on is never read from the copy: it waits for the mount, or is refused', t => {
	const {root, set, guard, gate} = setUp();
	const generationOf = (generation: number): number => generation;
	const cover = (): void => {
		root.attach(3, Buffer.alloc(STATX_SIZE), true);
		root.cover(copyGeneration(5), Buffer.alloc(STATX_SIZE));
	};
	cover();
	set('refusing', 3);
	t.is(guard.readForChange(generationOf), -ERRNO.EROFS);
	set('switching', 3);
	const enter = gate.enter.bind(gate);
	gate.enter = waitMs => {
		root.uncover(3);
		set('open', 3);
		return enter(waitMs);
	};
	t.is(guard.readForChange(generationOf), 3);
	t.is(gate.inFlight, 0);
});

test('a look at what was made already waits for the mount, too, and says EIO when the copy serves on', t => {
	const {root, guard} = setUp();
	root.attach(3, Buffer.alloc(STATX_SIZE), true);
	root.cover(copyGeneration(5), Buffer.alloc(STATX_SIZE));
	t.is(
		guard.readPatiently(() => 7),
		-ERRNO.EIO,
	);
	let reads = 0;
	Object.defineProperty(root, 'generation', {get: () => (++reads < 3 ? copyGeneration(5) : 3)});
	t.is(
		guard.readPatiently(generation => generation),
		3,
	);
});

test('a change that goes well although the copy serves ends that: the copy does not have it', t => {
	const {root, set, attach, guard} = setUp();
	const mounted = Buffer.alloc(STATX_SIZE, 1);
	root.attach(3, mounted, true);
	set('open', 3);
	const copy = copyGeneration(5);
	const covered = (result: number) => () => {
		root.cover(copy, Buffer.alloc(STATX_SIZE, 2));
		// A newer copy in the place of one stands for the same mount.
		root.cover(copyGeneration(6), Buffer.alloc(STATX_SIZE, 2));
		return result;
	};
	t.is(guard.mutate(covered(-ERRNO.ENOTCONN)), -ERRNO.ENOTCONN);
	t.is(root.generation, copyGeneration(6));
	t.true(root.isFuse, 'locks and appends are the matter of the mount');
	t.is(root.uncoveredMsAgo, undefined);
	root.attach(3, mounted, true);
	t.is(guard.mutate(covered(0)), 0);
	t.is(root.generation, 3);
	t.true(root.isFuse);
	t.true(root.uncoveredMsAgo! < 1000);
	const now = Buffer.alloc(STATX_SIZE);
	root.read(now);
	t.deepEqual(now, mounted);
	// So does the end of a write, which came to the servers with it.
	t.is(guard.finish(covered(-ERRNO.ENOSPC)), -ERRNO.ENOSPC);
	root.attach(3, mounted, true);
	t.is(guard.read(covered(0)), 0);
	t.is(root.generation, copyGeneration(6), 'a reading may have come from memory');
	root.attach(3, mounted, true);
	t.is(guard.finish(covered(0)), 0);
	t.is(root.generation, 3);
	// What comes back late from a mount that was left is no word of the one that the copy stands for.
	attach(4);
	root.cover(copy, Buffer.alloc(STATX_SIZE));
	root.uncover(3);
	t.is(root.generation, copy);
});

test('after a late success without a quorum, a read waits until the copy serves again', t => {
	const {root, set, attach, guard, cutOffs} = setUp();
	const cover = (): void => root.cover(copyGeneration(5), Buffer.alloc(STATX_SIZE));
	attach(3);
	set('refusing', 3);
	t.is(
		guard.read(() => -ERRNO.ENOTCONN),
		-ERRNO.ENOTCONN,
		'there is no copy to wait for',
	);
	t.is(cutOffs(), 1);
	guard.finish(() => (cover(), 0));
	const failing = (): number => {
		// The loop, after it was told twice.
		if (cutOffs() === 3) cover();
		return -ERRNO.ENOTCONN;
	};
	t.is(guard.read(failing), COPY_SERVES);
});

test('a read that fails while the loop goes over to the copy is sent there, however late it looks at the gate', t => {
	const {root, gate, set, attach, guard} = setUp();
	attach(3);
	set('open', 3);
	const view = gate.view.bind(gate);
	const failing = (): number => {
		gate.view = () => {
			gate.view = view;
			root.cover(copyGeneration(5), Buffer.alloc(STATX_SIZE));
			set('refusing', 3);
			return view();
		};
		return -ERRNO.ENOTCONN;
	};
	t.is(guard.read(failing), COPY_SERVES);
});

test('reads that return from the copy find the root as it was before, and ask for its attributes anew', t => {
	const {root, attach} = setUp();
	attach(3);
	// A user changes it, while the mount serves.
	const changed = Buffer.alloc(STATX_SIZE, 1);
	root.store(3, changed);
	root.cover(copyGeneration(5), Buffer.alloc(STATX_SIZE, 2));
	root.uncover(3, false);
	t.is(root.generation, 3);
	const now = Buffer.alloc(STATX_SIZE);
	root.read(now);
	t.deepEqual(now, changed);
	t.true(root.stale);
	t.is(root.uncoveredMsAgo, undefined, 'nobody has changed anything through the mount');
});

test('what its client was told to have failed is not carried out later', t => {
	let answered = false;
	const {set, attach, guard, gate} = setUp(30, () => answered);
	attach(1);
	set('open');
	let ran = 0;
	const result = guard.mutate(() => {
		ran++;
		answered = true;
		return -ERRNO.ENOTCONN;
	}, repeatable);
	t.deepEqual([result, ran, gate.inFlight], [-ERRNO.ENOTCONN, 1, 0]);
	t.is(
		guard.mutate(() => t.fail()),
		-ERRNO.EINTR,
	);
});

test('a change whose answer was lost never ends with ESTALE, after which the kernel would make it again', t => {
	const {set, attach, guard} = setUp();
	attach(1);
	set('open');
	t.is(
		guard.mutate(
			() => -ERRNO.ENOTCONN,
			() => -ERRNO.ESTALE,
		),
		-ERRNO.EIO,
	);
});

test('EXDEV of a mount that was replaced meanwhile reaches no client; that of another filesystem does', t => {
	const {set, attach, guard} = setUp(0);
	const replacedBy =
		(state: GateState) =>
		(generation: number): number => {
			attach(generation + 1);
			set(state, generation + 1);
			return -ERRNO.EXDEV;
		};
	attach(1);
	set('open');
	t.is(
		guard.mutate(replacedBy('open'), generation => generation),
		2,
		'inspected in the next one',
	);
	t.is(
		guard.mutate(() => -ERRNO.EXDEV, repeatable),
		-ERRNO.EXDEV,
	);
	t.is(
		guard.read(() => -ERRNO.EXDEV),
		-ERRNO.EXDEV,
	);
	t.is(guard.mutate(replacedBy('refusing'), repeatable), -ERRNO.ENOTCONN);
	const alwaysReplaced = (generation: number): number => {
		pause(100);
		return replacedBy('open')(generation);
	};
	t.is(guard.read(alwaysReplaced), -ERRNO.ENOTCONN, 'a read whose patience ends');
});
