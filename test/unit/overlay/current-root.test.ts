/** The shared state of the current generation. */
import test from 'ava';
import {createRootBuffer, CurrentRoot} from '../../../src/overlay/tables/current-root.ts';

test('grants locks in the newest generation even if an older root thread calls late', t => {
	const root = new CurrentRoot(createRootBuffer());
	root.allowLocks(3);
	t.true(root.awaitLocks(3, 0));
	t.false(root.awaitLocks(4, 0));
	root.allowLocks(4);
	root.allowLocks(3);
	t.true(root.awaitLocks(4, 0));
	t.false(root.awaitLocks(3, 0), 'a request in an older generation must retry');
});
