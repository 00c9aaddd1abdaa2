/** Each request class has its own deadline. An overdue request gets ETIMEDOUT while its thread still hangs. */
import {writeFileSync} from 'node:fs';
import {once} from 'node:events';
import test from 'ava';
import {start} from '../support/child.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';
import {holdTruncationPath} from '../support/programs.ts';

/** Opens the file, waits for `go`, then prints the result and duration of one write. */
const DELAYED_WRITER = `import errno, os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY)
open(sys.argv[2] + '/ready', 'w').close()
while not os.path.exists(sys.argv[2] + '/go'): time.sleep(0.05)
start = time.monotonic()
try: os.write(fd, b'x'); how = 'written'
except OSError as error: how = errno.errorcode[error.errno]
print(how, round(time.monotonic() - start, 2))
`;

test.serial('reads, writes and lock waits each time out after their own deadline', async t => {
	await withOverlay(t, async inner => {
		await withOverlay(
			t,
			async ({mnt, send, ok}) => {
				await send({do: 'switchTo', generation: 1, path: inner.mnt});
				await send({do: 'open'});
				await ok(': >$M/f; mkdir $M/d; cat $M/f');
				const baseline = await start('stat', [`${mnt}/d`]).result;
				const holder = start('flock', ['--no-fork', `${mnt}/f`, 'sleep', '600']);
				await ok('until ! flock -n $M/f true; do sleep 0.05; done');
				const waiter = await start('flock', [`${mnt}/f`, 'true']).result;
				t.regex(waiter.stderr, /timed out/);
				t.true(waiter.ms > 4900 && waiter.ms < 9500 + 10 * baseline.ms, `a lock: ${waiter.ms} ms`);
				await ok('test -e $M/.hekafs/healthy');
				holder.child.kill('SIGKILL');
				await holder.result;
				const writer = start('python3', ['-c', DELAYED_WRITER, `${mnt}/f`, inner.back]);
				await ok(`until test -e ${inner.back}/ready; do sleep 0.05; done`);
				process.kill(inner.pid, 'SIGSTOP');
				try {
					// Sequential, because in the kernel a lookup waits for a mutation in the same directory.
					const read = await start('stat', [`${mnt}/d/missing`]).result;
					t.regex(read.stderr, /timed out/);
					t.true(read.ms > 3700 && read.ms < 8500 + 10 * baseline.ms, `a read: ${read.ms} ms`);
					t.regex(
						await ok('test ! -e $M/.hekafs/healthy && cat $M/.hekafs/reason'),
						/^calls-failing\t.* ETIMEDOUT: /,
					);
					writeFileSync(`${inner.back}/go`, '');
					const [error, seconds] = (await writer.result).stdout.trim().split(' ');
					t.is(error, 'ETIMEDOUT');
					t.true(Number(seconds) > 11.5 && Number(seconds) < 25 + baseline.ms / 100, `a write: ${seconds} s`);
				} finally {
					process.kill(inner.pid, 'SIGCONT');
				}
				await ok('until cat $M/f; do sleep 0.1; done');
				await send({do: 'detach'});
			},
			// The calls before the fault must meet these deadlines on a busy machine too.
			{detached: true, deadlines: {readsMs: 4000, writesMs: 12_000, lockWaitsMs: 5000}},
		);
	});
});

test.serial('a write does not overtake a truncation of its file that has timed out', async t => {
	await withOverlay(
		t,
		async ({mnt, pid, ok}) => {
			await ok('echo old >$M/f');
			const tracer = start('python3', [holdTruncationPath, String(pid)]);
			await once(tracer.child.stdout!, 'data');
			try {
				t.regex((await start('truncate', ['-s', '0', `${mnt}/f`]).result).stderr, /timed out/);
				t.regex((await start('sh', ['-c', `echo new >${mnt}/f`]).result).stderr, /timed out/);
				await ok('echo other >$M/g');
			} finally {
				tracer.child.kill('SIGKILL');
				await tracer.result;
			}
			t.is(await ok('echo new >$M/f; cat $M/f'), 'new');
		},
		{deadlines: {readsMs: 3000, writesMs: 3000}},
	);
});
