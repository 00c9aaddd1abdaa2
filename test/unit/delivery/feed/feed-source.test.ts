/** How long a feed waits for the mirror. */
import test from 'ava';
import {createFeedSource} from '../../../../src/delivery/feed/feed-source.ts';
import {toPaths} from '../../../support/follower-trees.ts';

test('a feed waits until the mirror has the earlier changes, and not for a writer that never pauses', async t => {
	let [nowMs, polls] = [0, 0];
	const ports = {
		gate: {view: () => ({state: 'open', generation: 1})},
		now: () => nowMs,
		after(delayMs: number, action: () => void) {
			nowMs += delayMs;
			queueMicrotask(action);
			return () => undefined;
		},
	};
	const store = {
		barriers: {wait: async () => Promise.resolve()},
		mirror: {catchUp: () => () => ++polls >= 3, listOutdatedPaths: () => ['web/busy']},
		readCoverage: async () => Promise.resolve(undefined),
		journal: {readToEnd: async () => Promise.resolve()},
	};
	const node = {ports, current: {generation: 1, backingFor: () => ''}};
	await createFeedSource(node as never, store as never, '/etc/hekafs').settle(
		toPaths('web'),
		'none',
		Infinity,
	);
	t.is(polls, 3);
});
