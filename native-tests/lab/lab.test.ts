/** Tests the lab itself: private disks and networks, glusterd pools, partitions, power cycles and cleanup. */
import {existsSync, readdirSync, readFileSync, readlinkSync} from 'node:fs';
import {type Host} from '../support/lab/lab-host.ts';
import {Lab} from '../support/lab/lab.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const canReach = async (from: Host, to: Host): Promise<boolean> =>
	// Connects to a closed port. "refused" proves that the other host was reached; a timeout means it was not.
	(
		await from.exec(['bash', '-c', 'exec 2>&1; (: </dev/tcp/$0/9) || true', to.address], {timeoutMs: 500})
	).stdout.includes('refused');

/** Returns every namespace of these kinds that a process on the machine is in. */
const listNamespaces = (): Set<string> => {
	const namespaces = new Set<string>();
	for (const pid of readdirSync('/proc').filter(name => /^\d+$/.test(name))) {
		for (const kind of ['net', 'mnt', 'pid', 'uts', 'ipc']) {
			try {
				namespaces.add(readlinkSync(`/proc/${pid}/ns/${kind}`));
			} catch {
				// The process has exited.
			}
		}
	}
	return namespaces;
};

nativeTest(
	LAB,
	'a host has its own /run, /etc, /srv and hostname, and the machine is not touched',
	async t => {
		await using lab = await Lab.up(1);
		const h1 = lab.host(1);
		t.is((await h1.run(['hostname'])).trim(), 'h1');
		for (const directory of ['/run', '/etc/hekafs', '/srv', '/var/lib/hekafs', '/var/log/hekafs', '/mnt']) {
			await h1.writeFile(`${directory}/of-the-lab`, 'private\n');
			t.is(await h1.readFile(`${directory}/of-the-lab`), 'private\n');
			t.false(existsSync(`${directory}/of-the-lab`), directory);
		}
		t.regex(await h1.readFile('/etc/passwd'), /^root:/m);
	},
);

nativeTest(
	LAB,
	'exec reports exit code, output and timeout, and kills all processes of a timed-out command',
	async t => {
		await using lab = await Lab.up(1);
		const h1 = lab.host(1);
		const failed = await h1.exec(['sh', '-c', 'cat; echo wrong >&2; exit 3'], {input: 'given'});
		t.like(failed, {exitCode: 3, stdout: 'given', stderr: 'wrong\n', timedOut: false});
		const late = await h1.exec(['sh', '-c', 'sleep 4321 & sleep 4321'], {timeoutMs: 300});
		t.like(late, {exitCode: null, timedOut: true});
		t.true(late.elapsedMs < 9000, 'the pipes closed without the grace period');
		t.deepEqual(h1.processes('sleep 4321'), []);
		await t.throwsAsync(h1.run(['false']), {message: /^false: exit code 1/});
	},
);

nativeTest(
	LAB,
	'a spawned process has an inner and an outer PID, and can be stopped, continued and killed',
	async t => {
		await using lab = await Lab.up(1);
		const h1 = lab.host(1);
		await using ticker = await h1.spawn(['sh', '-c', 'echo started; exec sleep 4321']);
		await ticker.waitForOutput(/started/);
		const listed = await waitFor(() => h1.processes('sleep 4321')[0], {what: 'sleep runs'});
		t.is(listed.pid, ticker.pid);
		t.is(listed.outsidePid, ticker.outsidePid);
		t.not(ticker.pid, ticker.outsidePid);
		const waitForState = (state: string): Promise<unknown> =>
			waitFor(() => h1.processes('sleep 4321')[0]?.state === state, {
				what: `state ${state}`,
			});
		h1.stop(ticker.pid);
		await waitForState('T');
		h1.cont(ticker.pid);
		await waitForState('S');
		t.true(ticker.running());
		h1.kill(ticker.pid);
		await ticker.exited;
		t.false(ticker.running());
		t.throws(() => h1.kill(ticker.pid), {message: /no process/});
	},
);

nativeTest(LAB, 'init reaps the orphans of daemons', async t => {
	await using lab = await Lab.up(1);
	const h1 = lab.host(1);
	await h1.shell('(sleep 0.1 &) ; (sh -c "exit 3" &)');
	await waitFor(
		() => h1.processes().every(({state}) => state !== 'Z') && h1.processes('sleep 0.1').length === 0,
		{
			what: 'no zombie is left',
		},
	);
	t.pass();
});

nativeTest(LAB, 'cut isolates a pair, partition isolates a host, and healNet undoes both', async t => {
	await using lab = await Lab.up(3);
	const [h1, h2, h3] = [lab.host(1), lab.host(2), lab.host(3)];
	const probeReachability = async (): Promise<boolean[]> => [
		await canReach(h1, h2),
		await canReach(h2, h3),
		await canReach(h3, h1),
	];
	t.deepEqual(await probeReachability(), [true, true, true]);
	await h1.cut(h2);
	t.deepEqual(await probeReachability(), [false, true, true]);
	await lab.healNet();
	t.deepEqual(await probeReachability(), [true, true, true]);
	await h3.partition();
	t.deepEqual(await probeReachability(), [true, false, false]);
	await lab.healNet();
	t.deepEqual(await probeReachability(), [true, true, true]);
});

nativeTest(
	LAB,
	'power-off kills all processes and retains the disks, and power-on restores the host',
	async t => {
		await using lab = await Lab.up(2);
		const [h1, h2] = [lab.host(1), lab.host(2)];
		await h2.writeFile('/srv/kept', 'on disk');
		await h2.writeFile('/run/lost', 'in memory');
		await using sleeper = await h2.spawn(['sleep', '4321']);
		await h2.powerOff();
		t.false(sleeper.running() && (await canReach(h1, h2)));
		t.throws(() => h2.namespaces, {message: /h2 is off/});
		await h2.powerOn();
		t.is(await h2.readFile('/srv/kept'), 'on disk');
		t.false(await h2.exists('/run/lost'));
		t.true(await canReach(h1, h2));
	},
);

nativeTest(LAB, 'disposal leaves no process, namespace, mount or file', async t => {
	const before = listNamespaces();
	let directory: string;
	let created: Set<string>;
	{
		await using lab = await Lab.up(2);
		({directory} = lab);
		await using daemon = await lab.host(1).spawn(['setsid', 'sleep', '4321']);
		t.true(daemon.running());
		await lab.host(1).run(['mount', '-t', 'tmpfs', 'tmpfs', '/mnt']);
		created = new Set([...listNamespaces()].filter(name => !before.has(name)));
		t.true(created.size >= 15);
	}
	const after = listNamespaces();
	const leaked = [...created].filter(name => after.has(name));
	t.deepEqual(leaked, []);
	t.false(existsSync(directory));
	// Checks only this lab's mounts, since other tests may be running. run-tests checks the whole machine.
	t.false(readFileSync('/proc/self/mounts', 'utf8').includes(directory));
});
