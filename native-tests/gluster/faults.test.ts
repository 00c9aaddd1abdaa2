/** GlusterFS clients that hang, die or lose their servers: calls time out, and everything can be cleaned up. */
import {readdirSync, readFileSync} from 'node:fs';
import {open, readdir, writeFile, stat} from 'node:fs/promises';
import {join} from 'node:path';
import {setImmediate} from 'node:timers/promises';
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import {text} from 'node:stream/consumers';
import {type ExecutionContext} from 'ava';
import {openBacking, type Backing} from '../../src/system/backing/backing.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {killBrick} from '../../src/gluster/brick.ts';
import {abortConnects} from '../../src/gluster/client-sockets.ts';
import {cleanStale} from '../../src/gluster/daemon.ts';
import {mountGeneration, type ClientMount} from '../../src/gluster/client-mount.ts';
import {MNT, umount2} from '../../src/system/posix/mount.ts';
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {holdTruncationPath} from '../support/programs.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse', 'gluster'] as const;
const CALL_OPTIONS = {timeoutMs: 15_000};

const write = async (backing: Backing, path: string): Promise<boolean> =>
	backing.call('writeAtomic', [path, Buffer.from('x'), 0o600], CALL_OPTIONS).then(() => true);

const waitForFirstWrite = async (backing: Backing): Promise<void> => {
	await waitFor(async () => write(backing, 'f'), {what: 'the first write'});
};

const readProcessState = (pid: number): string =>
	/\) (\S)/.exec(readFileSync(`/proc/${pid}/stat`, 'latin1'))?.[1] ?? '';

/** Stops a process and waits until all of its threads have stopped. */
const freeze = async (pid: number): Promise<void> => {
	process.kill(pid, 'SIGSTOP');
	const threads = readdirSync(`/proc/${pid}/task`);
	await waitFor(() => threads.every(thread => readProcessState(Number(thread)) === 'T'), {
		intervalMs: 5,
		what: 'all threads have stopped',
	});
};

const expectErrorCode = async (t: ExecutionContext, promise: Promise<unknown>): Promise<string | undefined> =>
	(await t.throwsAsync(promise, {instanceOf: HekafsError})).code;

nativeTest(
	NEEDS,
	'calls to a stopped client time out, work again after SIGCONT, and fail on abort',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const mount = await lab.mount(1);
		await using backing = openBacking({root: mount.directory, connection: mount.connection});
		await waitForFirstWrite(backing);
		await freeze(mount.pid);
		const start = performance.now();
		t.is(await expectErrorCode(t, backing.call('list', [''], {timeoutMs: 300})), 'HEKAFS_TIMEOUT');
		t.true(backing.unresponsive);
		t.is(
			await expectErrorCode(t, backing.call('stat', [''], CALL_OPTIONS)),
			'HEKAFS_TIMEOUT',
			'fails at once instead of piling up',
		);
		t.true(performance.now() - start < CALL_OPTIONS.timeoutMs);
		process.kill(mount.pid, 'SIGCONT');
		await waitFor(() => !backing.unresponsive, {what: 'the late reply arrives'});
		t.true(await write(backing, 'g'));

		await freeze(mount.pid);
		const hanging = backing.call('list', [''], {timeoutMs: 60_000});
		const outcome = t.throwsAsync(hanging, {instanceOf: HekafsError});
		t.true(mount.abort());
		t.is((await outcome).code, 'HEKAFS_MOUNT_LOST');
		await backing[Symbol.asyncDispose]();
		await mount.unmount({exitTimeoutMs: 200});
		t.false(mount.alive());
		t.true(await lab.stop(1));
		t.deepEqual(await lab.leftovers(), []);
	},
);

nativeTest(NEEDS, 'a client stopped during a call can be unmounted without a prior abort', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	await lab.start(1);
	const mount = await lab.mount(1);
	await using backing = openBacking({root: mount.directory, connection: mount.connection});
	await waitForFirstWrite(backing);
	await freeze(mount.pid);
	t.is(await expectErrorCode(t, backing.call('list', [''], {timeoutMs: 200})), 'HEKAFS_TIMEOUT');
	// Disposal must not wait for the hung call or for a timer, so it ends before the event loop's next turn.
	t.is(
		await Promise.race([backing[Symbol.asyncDispose]().then(() => 'disposed'), setImmediate('waiting')]),
		'disposed',
	);
	t.is(await expectErrorCode(t, backing.call('list', [''], CALL_OPTIONS)), 'HEKAFS_NOT_RUNNING');
	await mount.unmount({exitTimeoutMs: 200});
	t.false(mount.alive());
	t.true(await lab.stop(1));
	t.deepEqual(await lab.leftovers(), []);
});

nativeTest(
	NEEDS,
	'after its client is killed, the backing fails instead of reading the bare mount point',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const mount = await lab.mount(1);
		await using backing = openBacking({root: mount.directory, connection: mount.connection});
		await using late = openBacking({root: mount.directory, connection: mount.connection});
		await waitForFirstWrite(backing);
		process.kill(mount.pid, 'SIGKILL');
		await waitFor(async () => Promise.resolve(!mount.alive()), {
			what: 'the client has exited',
		});
		t.is(await expectErrorCode(t, backing.call('list', [''], CALL_OPTIONS)), 'HEKAFS_MOUNT_LOST');
		await mount.unmount();
		t.is(await expectErrorCode(t, backing.call('list', [''], CALL_OPTIONS)), 'HEKAFS_MOUNT_LOST');
		t.is(await expectErrorCode(t, late.call('read', ['f', 10], CALL_OPTIONS)), 'HEKAFS_MOUNT_LOST');
		await backing[Symbol.asyncDispose]();
		await late[Symbol.asyncDispose]();
		t.true(await lab.stop(1));
		t.deepEqual(await lab.leftovers(), []);
	},
);

nativeTest(
	NEEDS,
	'the bare mount point is not writable, and a different mount there is not mistaken for the private mount',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const mount = await lab.mount(1);
		await t.throwsAsync(mountGeneration({...lab.mountOptions(1), directory: mount.directory}), {
			code: 'HEKAFS_BUSY',
		});
		await using wrong = openBacking({root: mount.directory, connection: mount.connection + 1});
		t.is(await expectErrorCode(t, wrong.call('list', [''], CALL_OPTIONS)), 'HEKAFS_MOUNT_LOST');
		t.is(umount2(mount.directory, MNT.DETACH), 0);
		t.false(mount.alive());
		await t.throwsAsync(writeFile(join(mount.directory, 'stray'), 'x'), {code: 'EPERM'});
		await mount.unmount();
		t.deepEqual(await readdir(join(lab.directory, 'run', 'gen')), []);
		t.true(await lab.stop(1));
		t.deepEqual(await lab.leftovers(), []);
	},
);

nativeTest(
	NEEDS,
	'a lazily unmounted mount serves its open files and exits when they are closed',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const mount = await lab.mount(1);
		{
			await using backing = openBacking({root: mount.directory, connection: mount.connection});
			await waitForFirstWrite(backing);
		}
		// A child holds the file, because this process must not hang on the mount.
		const child = spawn('tail', ['-f', 'f'], {cwd: mount.directory, stdio: ['ignore', 'pipe', 'ignore']});
		await new Promise(resolve => child.stdout.once('data', resolve));
		await mount.unmount({lazy: true});
		t.false(mount.alive());
		t.regex(readProcessState(mount.pid), /[SR]/);
		child.kill('SIGKILL');
		await waitFor(async () => (await lab.leftovers()).length === 1, {what: 'the client has exited'});
		await mount.unmount();
		t.true(await lab.stop(1));
		t.deepEqual(await lab.leftovers(), []);
	},
);

nativeTest(
	NEEDS,
	'cleaning up a stopped client spares a newer mount with the same connection number',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const hung = await lab.mount(1);
		await freeze(hung.pid);
		await hung.unmount({lazy: true});
		const later: ClientMount[] = [];
		// The kernel assigns the lowest free number, but another test's mount may take it.
		do later.push(await lab.mount(1));
		while (later.at(-1)!.connection !== hung.connection && later.length < 5);
		const next = later.at(-1)!;
		t.is(next.connection, hung.connection);
		await hung.unmount({exitTimeoutMs: 200});
		await using backing = openBacking({root: next.directory, connection: next.connection});
		await waitForFirstWrite(backing);
		await backing[Symbol.asyncDispose]();
		for (const mount of later) await mount.unmount();
		t.true(await lab.stop(1));
		t.deepEqual(await lab.leftovers(), []);
	},
);

nativeTest(NEEDS, 'cleans up the processes and mounts of a killed daemon, except those to keep', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	const brick = await lab.start(1);
	const hung = await lab.mount(1);
	const dead = await lab.mount(1);
	const live = await lab.mount(1);
	const holder = await open('/dev/null');
	await freeze(hung.pid);
	process.kill(dead.pid, 'SIGKILL');
	const cleaned = await cleanStale(lab.directory, {keep: [brick.pidFile], termMs: 300});
	await holder.close();
	t.deepEqual([...cleaned.mounts].sort(), [hung, dead, live].map(mount => mount.directory).sort());
	t.false(cleaned.pids.includes(brick.pid));
	t.is((await lab.leftovers()).length, 1, 'the brick');
	t.deepEqual(await readdir(join(lab.directory, 'run', 'gen')), []);
	await t.throwsAsync(stat(hung.directory), {code: 'ENOENT'});
	t.deepEqual(await cleanStale(lab.directory), {mounts: [], pids: [brick.pid]});
	t.deepEqual(await cleanStale(lab.directory), {mounts: [], pids: []});
	t.deepEqual(await lab.leftovers(), []);
});

nativeTest(NEEDS, 'a lock is exclusive across mounts and is released with its backing', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	await lab.start(1);
	const [one, two] = [await lab.mount(1), await lab.mount(1)];
	await using first = openBacking({root: one.directory, connection: one.connection});
	await using second = openBacking({root: two.directory, connection: two.connection});
	await waitForFirstWrite(first);
	t.true(await first.call('tryLock', ['lock'], CALL_OPTIONS));
	t.true(await first.call('tryLock', ['lock'], CALL_OPTIONS));
	t.false(await second.call('tryLock', ['lock'], CALL_OPTIONS));
	t.true(await first.call('unlock', ['lock'], CALL_OPTIONS));
	t.false(await first.call('unlock', ['lock'], CALL_OPTIONS));
	t.true(await second.call('tryLock', ['lock'], CALL_OPTIONS));
	t.false(await first.call('tryLock', ['lock'], CALL_OPTIONS));
	await second[Symbol.asyncDispose]();
	await waitFor(async () => first.call('tryLock', ['lock'], CALL_OPTIONS), {what: 'the lock'});
	await first[Symbol.asyncDispose]();
	await one.unmount();
	await two.unmount();
	t.true(await lab.stop(1));
	t.deepEqual(await lab.leftovers(), []);
});

/** The listener's queue holds two connections, so the kernel ignores the third attempt, as a host that is off does. */
const CONNECTING_CLIENT = `import errno, socket
listener = socket.create_server(('127.0.0.1', 0), backlog=1)
established = [socket.create_connection(listener.getsockname()) for _ in range(2)]
result = socket.socket().connect_ex(listener.getsockname())
for each in established: each.send(b'x')
print(errno.errorcode[result])`;

nativeTest(
	NEEDS,
	'a connection attempt is aborted without affecting the established connections',
	async t => {
		const client = spawn('python3', ['-c', CONNECTING_CLIENT], {stdio: ['ignore', 'pipe', 'inherit']});
		t.teardown(() => void client.kill());
		const output = text(client.stdout);
		await waitFor(
			() => {
				abortConnects(client.pid!, false);
				return client.exitCode !== null;
			},
			{what: 'the connection attempt has ended'},
		);
		t.is(await output, 'ECONNRESET\n');
	},
);

nativeTest(NEEDS, 'no brick starts while a thread of the killed one is left', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	const {pid} = await lab.start(1);
	// The threads of a killed process stay until their tracer has waited for them.
	const tracer = spawn('python3', [holdTruncationPath, String(pid)], {stdio: ['ignore', 'pipe', 'inherit']});
	t.teardown(() => void tracer.kill('SIGKILL'));
	await once(tracer.stdout, 'data');
	await freeze(tracer.pid!);
	await killBrick(lab.runDirectory(1));
	await t.throwsAsync(lab.start(1), {
		message: `the previous brick (process ${pid}) is still in a system call`,
	});
	tracer.kill('SIGCONT');
	await once(tracer, 'exit');
	t.not((await lab.start(1)).pid, pid);
});
