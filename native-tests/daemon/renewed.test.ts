/** The next hekafsd takes over what users have open, after `hfs_config reload` and after kill -9. */
import {type ChildProcess, spawn} from 'node:child_process';
import {mkdirSync, readFileSync, renameSync, symlinkSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import type {ExecutionContext} from 'ava';
import {LocalDaemon, type Running} from '../support/local-daemon.ts';
import {PluginFolder} from '../support/plugin-folder.ts';
import {locksPath, userPath} from '../support/programs.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const RELOADS = 5;
const KILLS = 30;

interface Program {
	readonly child: ChildProcess;
	readonly output: () => string;
	readonly ended: Promise<void>;
}

/** Starts a program, and waits until it has said that it has begun. */
const start = async (...argv: readonly string[]): Promise<Program> => {
	const child = spawn('python3', argv, {stdio: ['ignore', 'pipe', 'pipe']});
	let text = '';
	for (const stream of [child.stdout, child.stderr])
		stream.setEncoding('utf8').on('data', (part: string) => (text += part));
	const ended = new Promise<void>(resolve => child.once('close', () => resolve()));
	await waitFor(() => /^(uses|held|tries|waiting)$/m.test(text) || child.exitCode !== null, {
		what: `${argv.join(' ')} has begun`,
	});
	return {child, output: () => text, ended};
};

/** The user's rounds while hekafsd is replaced are compared with what they are without that. */
const everythingGoesOn = async (
	t: ExecutionContext,
	times: number,
	replace: (daemon: LocalDaemon, running: Running) => Promise<Running>,
): Promise<void> => {
	await using daemon = new LocalDaemon();
	let running = await daemon.start();
	const locks = path.join(daemon.mountpoint, 'locks');
	mkdirSync(path.join(daemon.backing, 'locks'));
	const user = await start(userPath, daemon.mountpoint);
	const holder = await start(locksPath, 'hold', locks);
	const rival = await start(locksPath, 'rival', locks);
	const waiting = await start(locksPath, 'wait', locks, 'flock');
	const programs = [user, holder, rival, waiting];
	try {
		for (let time = 1; time <= times; time++) running = await replace(daemon, running);
		t.is((await daemon.hfs('status')).exitCode, 0);
		user.child.kill('SIGTERM');
		await user.ended;
		t.regex(user.output(), /^uses\nrounds \d+ longest [\d.]+\n$/, running.output());
		t.log(user.output());
		t.deepEqual(
			[holder, rival, waiting].map(program => program.output()),
			['held\n', 'tries\n', 'waiting\n'],
		);
		holder.child.kill('SIGKILL');
		await waiting.ended;
		t.regex(waiting.output(), /^flock had$/m);
	} finally {
		for (const {child} of programs) child.kill('SIGKILL');
		await Promise.all(programs.map(async ({ended}) => ended));
	}
};

nativeTest(
	['root', 'fuse'],
	'reload: open, removed and mapped files, locks, who waits for one, listings and working directories go on',
	async t =>
		everythingGoesOn(t, RELOADS, async (daemon, running) => {
			const before = running.output().split('hekafsd: mounted').length;
			const reloaded = await daemon.hfs('reload');
			t.is(reloaded.exitCode, 0, reloaded.stderr + running.output());
			t.regex(reloaded.stdout, /^hekafsd \S+ has taken over\n$/);
			await waitFor(() => running.output().split('hekafsd: mounted').length > before, {
				what: 'the next hekafsd has started',
			});
			return running;
		}),
);

const untilSettled = async (daemon: LocalDaemon): Promise<void> => {
	await waitFor(() => /"attempts":0/.test(readFileSync(path.join(daemon.run, 'anchor.json'), 'utf8')), {
		what: 'hekafsd has lived for a while',
	});
};

nativeTest(['root', 'fuse'], 'kill -9: all of that goes on with the next hekafsd', async t => {
	let kills = 0;
	await everythingGoesOn(t, KILLS, async (daemon, running) => {
		// If three in a row die at once, the mount is given up.
		if (++kills % 3 === 0) await untilSettled(daemon);
		else await delay(Math.random() * 100);
		running.child.kill('SIGKILL');
		await running.ended;
		const next = await daemon.start();
		t.regex(next.output(), /taking over from the hekafsd that was killed/);
		return next;
	});
});

const MOMENTS = 10;
const MOMENT_MS = 80;

nativeTest(['root', 'fuse'], 'kill -9 at any moment of a reload, and while the next one starts', async t => {
	let moment = 0;
	await everythingGoesOn(t, 2 * MOMENTS, async (daemon, running) => {
		await untilSettled(daemon);
		const afterMs = Math.trunc(moment / 2) * MOMENT_MS;
		if (moment++ % 2 === 0) {
			const reloading = daemon.hfs('reload');
			await delay(afterMs);
			running.child.kill('SIGKILL');
			await running.ended;
			const next = await daemon.start();
			await reloading;
			return next;
		}
		running.child.kill('SIGKILL');
		await running.ended;
		const starting = daemon.spawn();
		await delay(afterMs);
		starting.child.kill('SIGKILL');
		await starting.ended;
		return daemon.start();
	});
});

/** Writes a file in two parts; says "waiting" in between, and goes on at SIGTERM. */
const IN_PARTS = `import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC)
os.write(fd, b'{"a":')
print('waiting', flush=True)
signal.sigwait([signal.SIGTERM])
os.write(fd, sys.argv[2].encode())
try: os.close(fd); print('saved')
except OSError as error: print(error.strerror)`;

nativeTest(
	['root', 'fuse'],
	'a file that is being written for a validator: neither lost nor accepted too early',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('json.mjs', ['**/*.json'], 'JSON.parse(file.text)');
		for (const name of ['good', 'bad']) writeFileSync(path.join(daemon.backing, `${name}.json`), '{}');
		const running = await daemon.start(folder.flags);
		const write = async (name: string, rest: string): Promise<Program> =>
			start('-c', IN_PARTS, path.join(daemon.mountpoint, `${name}.json`), rest);
		const programs = [await write('good', '1}'), await write('bad', '1')];
		t.teardown(() => programs.forEach(({child}) => child.kill('SIGKILL')));
		t.is((await daemon.hfs('reload')).exitCode, 0, running.output());
		running.child.kill('SIGKILL');
		await running.ended;
		const next = await daemon.start(folder.flags);
		const read = (name: string): string => readFileSync(path.join(daemon.backing, `${name}.json`), 'utf8');
		t.deepEqual([read('good'), read('bad')], ['{}', '{}']);
		for (const {child} of programs) child.kill('SIGTERM');
		await Promise.all(programs.map(async ({ended}) => ended));
		t.deepEqual(
			programs.map(({output}) => output()),
			['waiting\nsaved\n', 'waiting\nInvalid argument\n'],
			next.output(),
		);
		t.deepEqual([read('good'), read('bad')], ['{"a":1}', '{}']);
	},
);

/** Tries to make the file something else than JSON, again and again; says how often it was refused, and when it was not. */
const SPOIL = `import errno, os, signal, sys, time
ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(1))
print('tries', flush=True)
refused = 0
while not ended:
    try:
        fd = os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC)
        try: os.write(fd, b'no JSON'); os.fsync(fd); print('accepted', flush=True)
        finally: os.close(fd)
    except OSError as error:
        if error.errno != errno.EINVAL: print(error, flush=True)
        refused += 1
    time.sleep(0.01)
print('refused', refused > 0, flush=True)`;

nativeTest(
	['root', 'fuse'],
	'reload: validators go on refusing, also one that lies in the filesystem itself',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('json.mjs', ['**/*.json'], 'JSON.parse(file.text)');
		renameSync(path.join(folder.directory, 'json.mjs'), path.join(daemon.backing, 'json.mjs'));
		symlinkSync(path.join(daemon.mountpoint, 'json.mjs'), path.join(folder.directory, 'json.mjs'));
		writeFileSync(path.join(daemon.backing, 'a.json'), '{}');
		const running = await daemon.start(folder.flags);
		await waitFor(async () => (await daemon.hfs('plugins')).stdout.includes('json.mjs '), {
			what: 'the validator is loaded',
		});
		const rival = await start('-c', SPOIL, path.join(daemon.mountpoint, 'a.json'));
		for (let time = 1; time <= 2; time++) t.is((await daemon.hfs('reload')).exitCode, 0, running.output());
		rival.child.kill('SIGTERM');
		await rival.ended;
		t.is(rival.output(), 'tries\nrefused True\n', running.output());
	},
);
