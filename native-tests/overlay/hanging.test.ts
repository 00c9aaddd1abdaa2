/**
 * A hung backing filesystem must not delay sentinels (invariant P5). The backing filesystem is a second overlay whose
 * process is stopped, like a hung GlusterFS client.
 */
import test from 'ava';
import {start} from '../support/child.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';

/** Number of hung lookups, in addition to eight other requests. HEKAFS_HUNG_LOOKUPS overrides it. */
const LOOKUPS = Number(process.env['HEKAFS_HUNG_LOOKUPS'] ?? 12);
/** The time that a write would take if it waited for the gate. */
const WRITE_WAIT_MS = 8000;

/** Stats a file 300 times and prints the median and the maximum in ms. */
const STAT_MANY = `import os,sys,time
ms=[]
for i in range(300):
    start=time.monotonic()
    try: os.stat(sys.argv[1])
    except FileNotFoundError: pass
    ms.append((time.monotonic()-start)*1000); time.sleep(0.002)
ms.sort(); print(round(ms[150],2),round(ms[-1],2))
`;

test.serial(
	'sentinels respond within milliseconds while every kind of request hangs in the backing',
	async t => {
		await withOverlay(t, async inner => {
			await withOverlay(
				t,
				async ({mnt, send, ok, sh, stats}) => {
					await send({do: 'switchTo', generation: 1, path: inner.mnt});
					await send({do: 'open'});
					await ok('echo x >$M/f; mkdir $M/d; cat $M/f');
					/** Returns the median in ms. The slowest calls depend on the other load of the machine. */
					const measure = async (sentinel: string): Promise<number> => {
						const line = await ok(`python3 -c '${STAT_MANY}' $M/.hekafs/${sentinel}`);
						t.log(`${sentinel}: median and maximum ${line} ms`);
						const [medianMs, maxMs] = line.split(' ').map(Number);
						t.true(maxMs! < 5000, 'no call has waited for a hung request, whose deadline is 10 s');
						return medianMs!;
					};
					const baseline = await measure('writable');
					process.kill(inner.pid, 'SIGSTOP');
					let hung;
					try {
						hung = [
							...Array.from({length: LOOKUPS}, (_, i) => start('/bin/cat', [`${mnt}/missing${i}`])),
							...Array.from({length: 6}, (_, i) => start('/bin/mkdir', [`${mnt}/new${i}`])),
							start('/bin/bash', ['-c', `echo x >'${mnt}/created'`]),
							start('/bin/ls', ['-l', mnt, `${mnt}/d`]),
						];
						await ok('sleep 0.5');
						// A killed client exits at once, although its request would hang for another 9 s.
						const killed = hung[0]!;
						const killedAtMs = performance.now();
						killed.child.kill('SIGKILL');
						await killed.result;
						t.true(performance.now() - killedAtMs < 5000);
						for (const sentinel of ['writable', 'degraded', 'reason'])
							t.true((await measure(sentinel)) < 20 + 10 * baseline, `${sentinel}; baseline: ${baseline} ms`);
						t.regex(await ok('cat $M/.hekafs/reason; ls $M/.hekafs; stat -c %F $M'), /directory/);
						await send({do: 'refuse'});
						const refused = await sh('echo x >>$M/.hekafs/reason; ! test -e $M/.hekafs/writable');
						t.is(refused.code, 0, refused.stderr);
						t.true(refused.ms < WRITE_WAIT_MS, `${refused.ms} ms`);
						// The kernel serializes MKDIRs in a directory, and each would wait for its own deadline. After the detach,
						// the remaining ones are answered from memory.
						await send({do: 'detach'});
						for (const {result} of hung.slice(1)) {
							const {timedOut, code} = await result;
							t.false(timedOut);
							t.not(code, 0);
						}
					} finally {
						process.kill(inner.pid, 'SIGCONT');
					}
					await send({do: 'switchTo', generation: 2, path: inner.mnt});
					await send({do: 'open'});
					t.is(await ok('cat $M/f'), 'x');
					await ok('echo y >>$M/f; rm -rf $M/new* $M/created');
					t.is((await stats()).inFlightMutations, 0);
					await send({do: 'detach'});
				},
				{detached: true, writeWaitMs: WRITE_WAIT_MS},
			);
		});
	},
);
