/** Tests the FUSE layer on real mounts, with an in-memory filesystem whose operations can be made to hang. */
import fs from 'node:fs';
import test from 'ava';
import {eventually, run, start, type RunningChild} from '../support/child.ts';
import {waitForExitCodes, isMounted, withMount} from '../support/overlay/memory-mount.ts';
import {SLOT} from '../support/overlay/memory-state.ts';
import {soakTest} from '../support/requirements.ts';

test.serial('serves files, and shows its name in the mount table', async t => {
	await withMount(t, {}, async ({mountpoint, session, problems}) => {
		const line = fs
			.readFileSync('/proc/mounts', 'utf8')
			.split('\n')
			.find(l => l.includes(mountpoint));
		t.regex(
			line ?? '',
			/^memory \S+ fuse\.test rw,nosuid,nodev,relatime,user_id=0,group_id=0,default_permissions,allow_other/,
		);
		const list = await run('ls', [mountpoint]);
		t.is(list.stdout, 'appearing\ncounter\nhang\nlocal\nplain\n');
		t.is((await run('cat', [`${mountpoint}/plain`, `${mountpoint}/local`])).stdout, 'plain\nlocal\n');
		// stat tries STATX first, which is not implemented.
		t.is((await run('stat', [`${mountpoint}/plain`])).code, 0);
		t.is((await run('cat', [`${mountpoint}/absent`])).code, 1);
		t.regex((await run('mkdir', [`${mountpoint}/new`])).stderr, /Read-only file system/);
		const statfs = await run('stat', ['-f', '-c', '%b %f %a %c %d %l', mountpoint]);
		t.is(statfs.stdout, `${2 ** 40} 5 4 3 2 255\n`);
		t.true(session.stats().requests > 10);
		t.deepEqual(problems, []);
	});
});

test.serial('an operation that throws returns EIO and is reported, and the worker survives', async t => {
	await withMount(t, {workers: 2}, async ({mountpoint, session, problems}) => {
		for (let i = 0; i < 5; i++)
			t.regex((await run('cat', [`${mountpoint}/throws`])).stderr, /Input\/output error/);
		t.is((await run('cat', [`${mountpoint}/plain`])).stdout, 'plain\n');
		t.is(session.stats().workers, 2);
		await eventually('the problem is reported', () => problems.length === 5);
		t.regex(problems[0] ?? '', /LOOKUP threw: .*planted/s);
	});
});

test.serial('a hung operation does not block others, and its late result is undone', async t => {
	await withMount(t, {workers: 2, deadlineMs: 15_000}, async ({mountpoint, session, slots, release}) => {
		const hung = start('stat', [`${mountpoint}/hang1`]);
		await eventually('the operation hangs', () => slots[SLOT.hung] === 1);
		t.is((await run('cat', [`${mountpoint}/local`])).stdout, 'local\n');
		// The second worker is the last free one: this request waits until the pool has grown.
		t.is((await run('cat', [`${mountpoint}/plain`])).stdout, 'plain\n');
		t.is(session.stats().overdueAnswered, 0, 'no request waited for the hung one');
		const result = await hung.result;
		t.false(result.timedOut);
		t.regex(result.stderr, /timed out/);
		t.true(result.ms > 14_900 && result.ms < 30_000, `${result.ms} ms`);
		t.is(session.stats().overdueAnswered, 1);
		t.is(slots[SLOT.undone], 0);
		release();
		await eventually('the late result is undone', () => slots[SLOT.undone] === 1);
	});
});

soakTest(['root', 'fuse'], "replies before the kernel's request timeout would abort the mount", async t => {
	const requestLimits = {defaultS: 15, maxS: 15};
	await withMount(t, {deadlineMs: 600_000, requestLimits}, async ({mountpoint, session}) => {
		const late = [start('flock', [`${mountpoint}/plain`, 'true']), start('stat', [`${mountpoint}/hang1`])];
		// An aborted mount would return "Software caused connection abort".
		for (const {result} of late) t.regex((await result).stderr, /timed out/);
		t.is((await run('cat', [`${mountpoint}/plain`])).stdout, 'plain\n');
		t.is(session.stats().overdueAnswered, 2);
	});
});

soakTest(
	['root', 'fuse'],
	'removes a mount that the kernel aborted while the main thread was blocked',
	async t => {
		const requestLimits = {defaultS: 15, maxS: 15};
		await withMount(t, {deadlineMs: 600_000, requestLimits}, async ({mountpoint, session}) => {
			const errorFile = `${mountpoint}.told`;
			const client = start('sh', [
				'-c',
				'stat "$0/hang1" 2>"$1.new"; mv "$1.new" "$1"',
				mountpoint,
				errorFile,
			]);
			// Blocks the main thread, which would otherwise reply to overdue requests.
			const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
			for (let i = 0; i < 600 && !fs.existsSync(errorFile); i++) Atomics.wait(sleepSlot, 0, 0, 100);
			t.regex(fs.readFileSync(errorFile, 'utf8'), /connection abort/);
			fs.unlinkSync(errorFile);
			t.is(await session.closed, 'aborted');
			await eventually('the mount is gone', () => !isMounted(mountpoint));
			await client.result;
		});
	},
);

soakTest(
	['root', 'fuse'],
	'with 64 hung operations, local requests still work and the pool grows, then shrinks',
	async t => {
		await withMount(t, {workers: 4, deadlineMs: 60_000}, async ({mountpoint, session, slots, release}) => {
			const hung: RunningChild[] = [];
			for (let i = 0; i < 64; i++) hung.push(start('stat', [`${mountpoint}/hang${i}`]));
			for (let i = 0; i < 5; i++) {
				const local = await run('cat', [`${mountpoint}/local`], 30_000);
				t.is(local.stdout, 'local\n');
			}
			await eventually('all hang', () => slots[SLOT.hung] === 64);
			t.true(session.stats().workers > 64);
			t.is((await run('cat', [`${mountpoint}/plain`])).stdout, 'plain\n');
			release();
			t.deepEqual(new Set(await waitForExitCodes(hung)), new Set([0]));
			await eventually('surplus workers retire', async () => {
				await run('cat', [`${mountpoint}/plain`]);
				return session.stats().workers <= 8;
			});
		});
	},
);

soakTest(['root', 'fuse'], 'a pool at its size limit still replies to every request', async t => {
	await withMount(t, {workers: 2, maxWorkers: 3, deadlineMs: 5000}, async ({mountpoint, session}) => {
		const hung = Array.from({length: 12}, (_, i) => start('stat', [`${mountpoint}/hang${i}`]));
		t.is((await run('cat', [`${mountpoint}/local`], 4000)).stdout, 'local\n');
		t.deepEqual(new Set(await waitForExitCodes(hung)), new Set([1]));
		t.is((await run('cat', [`${mountpoint}/local`])).stdout, 'local\n');
		t.is(session.stats().overdueAnswered, 12);
		// Whether a third worker starts depends on the clients' timing.
		t.true(session.stats().workers <= 3);
	});
});

test.serial('a killed client exits although its operation hangs', async t => {
	await withMount(t, {workers: 2, maxWorkers: 2, deadlineMs: 30_000}, async ({mountpoint, slots}) => {
		const running = start('stat', [`${mountpoint}/hang1`]);
		await eventually('the operation hangs', () => slots[SLOT.hung] === 1);
		const queued = start('stat', [`${mountpoint}/hang2`]);
		await new Promise(resolve => setTimeout(resolve, 200));
		const startMs = performance.now();
		running.child.kill('SIGKILL');
		queued.child.kill('SIGKILL');
		await Promise.all([running.result, queued.result]);
		const ms = performance.now() - startMs;
		t.true(ms < 15_000, `${ms} ms`);
	});
});

test.serial('a client that handles a signal still gets its reply', async t => {
	await withMount(t, {workers: 2, maxWorkers: 2, deadlineMs: 2500}, async ({mountpoint, slots}) => {
		const script = `import os, signal, sys
signal.signal(signal.SIGUSR1, lambda *_: None)
try: os.stat(sys.argv[1])
except OSError as error: print(os.strerror(error.errno))`;
		const client = start('python3', ['-c', script, `${mountpoint}/hang`]);
		await eventually('the operation hangs', () => slots[SLOT.hung] === 1);
		client.child.kill('SIGUSR1');
		t.is((await client.result).stdout, 'Connection timed out\n');
	});
});

test.serial('invalidation reaches the kernel', async t => {
	await withMount(t, {}, async ({mountpoint, session, slots}) => {
		const size = async (name: string): Promise<string> =>
			(await run('stat', ['-c', '%s', `${mountpoint}/${name}`])).stdout;
		slots[SLOT.counter] = 1;
		t.is(await size('counter'), '1\n');
		slots[SLOT.counter] = 2;
		t.is(await size('counter'), '1\n', 'cached');
		t.true(session.notifier.invalAttributes(4));
		t.is(await size('counter'), '2\n');
		slots[SLOT.counter] = 3;
		t.true(await session.notifier.invalPages(4));
		t.is((await run('cat', [`${mountpoint}/counter`])).stdout, 'xxx');
		t.is(await size('appearing'), '');
		slots[SLOT.appearing] = 1;
		t.is(await size('appearing'), '', 'a negative dentry is cached');
		t.true(await session.notifier.invalEntry(1, Buffer.from('appearing')));
		t.is(await size('appearing'), '10\n');
		t.false(await session.notifier.invalEntry(1, Buffer.from('never-seen')));
		t.false(session.notifier.invalAttributes(4711));
	});
});
