/** What the threads share about the current generation. */
import test from 'ava';
import {createRootCells, CurrentRoot} from '../../../src/overlay/tables/current-root.ts';

test('new locks are granted in the newest generation, also when the thread of an earlier one says so late', t => {
	const root = new CurrentRoot(createRootCells());
	root.allowLocks(3);
	t.true(root.awaitLocks(3, 0));
	t.false(root.awaitLocks(4, 0));
	root.allowLocks(4);
	root.allowLocks(3);
	t.true(root.awaitLocks(4, 0));
	t.false(root.awaitLocks(3, 0), 'whoever is late asks again');
});
