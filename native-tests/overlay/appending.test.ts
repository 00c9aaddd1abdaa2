/** Appends to an open file while the backing mount is switched repeatedly (invariant P6). */
import test from 'ava';
import {type ProbeReport} from '../support/clients/probe.ts';
import {probePath} from '../support/programs.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';

const SWITCHES = 20;
/** Seconds between two switches, so that some lines are written undisturbed. */
const PAUSE_S = '0.1';

test.serial('each acknowledged append is in the file exactly once after 20 generation switches', async t => {
	await withOverlay(
		t,
		async ({ok, send, back}) => {
			const numbers = Array.from({length: SWITCHES + 1}, (_, i) => i + 1);
			await ok(`for g in ${numbers.join(' ')}; do mkdir $B/../g$g; mount --bind $B $B/../g$g; done`);
			try {
				await send({do: 'refuse'});
				await send({do: 'switchTo', generation: 1, path: `${back}/../g1`});
				await send({do: 'open'});
				const appending = ok(`node ${probePath} append $M/lines $B/../stop 10`);
				await ok('until test -s $B/lines; do sleep 0.05; done');
				for (const generation of numbers.slice(1)) {
					await send({do: 'switch'});
					await send({do: 'switchTo', generation, path: `${back}/../g${generation}`});
					await send({do: 'open'});
					await ok(`sleep ${PAUSE_S}`);
				}
				await ok('touch $B/../stop');
				const report = JSON.parse(await appending) as ProbeReport;
				t.deepEqual(report.failed, [], JSON.stringify(report.answers));
				t.true(report.acknowledged.length > SWITCHES);
				const lines = (await ok('cat $B/lines')).split('\n').map(Number);
				t.deepEqual(lines, [...report.acknowledged]);
				t.log(`${lines.length} lines, the longest took ${report.maxMs} ms`);
			} finally {
				await ok(`for g in ${numbers.join(' ')}; do umount -l $B/../g$g; done`);
			}
		},
		{detached: true, writeWaitMs: 10_000},
	);
});
