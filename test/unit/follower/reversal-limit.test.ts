/** How often reverted edits run the hooks. */
import test from 'ava';
import {ReversalLimit} from '../../../src/follower/reversal-limit.ts';
import {toPaths} from '../../support/follower-trees.ts';

test('a service that writes on each reload is not reloaded for ever, and a later edit runs the hooks again', t => {
	const countRuns = (name: (i: number) => string, everyMs: number): number => {
		const limit = new ReversalLimit();
		return Array.from({length: 100}, (_, i) => limit.admit(toPaths(name(i)), i * everyMs)).flat().length;
	};
	t.deepEqual(
		[countRuns(() => 'a', 5000), countRuns(String, 5000), countRuns(() => 'a', 60_000)],
		[2, 8, 100],
	);
});
