/** Appends to an open file while the backing mount is switched repeatedly (invariant P6). */
import test from 'ava';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';

const SWITCHES = 20;
/** Seconds between two switches, so that some lines are written undisturbed. */
const PAUSE_S = '0.1';

/** Appends and syncs numbered lines through one descriptor until a stop file exists, and prints each. An error ends it. */
const APPEND = `import itertools, os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
for n in itertools.takewhile(lambda _: not os.path.exists(sys.argv[2]), itertools.count(1)):
    os.write(fd, b"%d\\n" % n); os.fsync(fd); print(n); time.sleep(0.01)`;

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
				const appending = ok(`python3 -c '${APPEND}' $M/lines $B/../stop`);
				await ok('until test -s $B/lines; do sleep 0.05; done');
				for (const generation of numbers.slice(1)) {
					await send({do: 'switch'});
					await send({do: 'switchTo', generation, path: `${back}/../g${generation}`});
					await send({do: 'open'});
					await ok(`sleep ${PAUSE_S}`);
				}
				await ok('touch $B/../stop');
				const acknowledged = await appending;
				t.true(acknowledged.split('\n').length > SWITCHES);
				t.is(await ok('cat $B/lines'), acknowledged);
			} finally {
				await ok(`for g in ${numbers.join(' ')}; do umount -l $B/../g$g; done`);
			}
		},
		{detached: true, writeWaitMs: 10_000},
	);
});
