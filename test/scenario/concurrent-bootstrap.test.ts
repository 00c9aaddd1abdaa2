/** Simulation: two nodes bootstrap a filesystem at the same time. */
import test from 'ava';
import {SimulatedRun} from '../support/simulated-run.ts';

test('one of two racing nodes bootstraps and the other joins it', async t => {
	for (let seed = 1; seed <= 10; seed++) {
		const run = new SimulatedRun({nodes: 2, seed});
		await run.advance(5000);
		const both = Promise.all([1, 2].map(async node => run.begin({kind: 'serve', node})));
		let outcomes: unknown;
		void both.then(ended => (outcomes = ended));
		await run.advance(120_000, () => outcomes !== undefined);
		const [first, second] = await both;
		t.true(
			first !== undefined && 'done' in first && second !== undefined && 'done' in second,
			run.cluster.log.slice(-40).join('\n'),
		);
		await run.awaitConvergence();
		t.is(run.servers().length, 2);
	}
});
