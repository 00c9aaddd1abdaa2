/** The polling helper of the native tests. */
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {waitFor} from '../../native-tests/support/wait-for.ts';

test('caps the pause after a slow poll', async t => {
	let endedMs = 0;
	const pauseMs = await waitFor(
		async () => {
			if (endedMs > 0) return performance.now() - endedMs;
			await delay(1500);
			endedMs = performance.now();
			return false;
		},
		{what: 'the second poll'},
	);
	t.true(pauseMs < 4000, `${pauseMs} ms`);
});
