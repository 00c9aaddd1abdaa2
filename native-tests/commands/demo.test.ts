/** Tests `./hekafs-up --demo` and the tutorial. A lab host plays the user's machine, so a real demo is not disturbed. */
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {type Admin} from '../support/cluster/admin.ts';
import {type Status} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {Lab} from '../support/lab/lab.ts';
import {asNobody, repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const HEKAFS_UP = join(repositoryPath, 'hekafs-up');
const DEMO = [HEKAFS_UP, '--demo'];
const START_TIMEOUT_MS = 600_000;
const NEEDS = [...LAB, 'fuse', 'gluster', 'attr'] as const;

/** Gives the host plain directories, as on a real machine. Overlays hold no bricks, and nest only two deep. */
const prepare = async (machine: Host): Promise<void> => {
	await machine.shell(
		`set -e; mkdir /srv/root; cd /srv/root; mkdir -p var/lib/dpkg var/lib/glusterd var/log/glusterfs ".$1"
		cp -a /etc .; [ ! -e /var/lib/dpkg/status ] || cp /var/lib/dpkg/status var/lib/dpkg; mount --bind "$1" ".$1"
		for top in etc var/lib var/log; do mount --rbind $top /$top; done; hostname machine`,
		[repositoryPath],
	);
};

/** Lists what a demo could leave behind: namespaces with processes, mounts, network devices, ports and files. */
const listResources = async (machine: Host): Promise<string> =>
	machine.shell(`readlink /proc/[0-9]*/ns/pid | sort -u; grep -v fusectl /proc/self/mounts; ls -d /run/*demo* /var/lib/*demo*
		ip -o link | cut -d: -f2; ss -Hltn`);

const runOnNode = async (machine: Host, node: string, line: string): Promise<string> =>
	machine.run([...DEMO, '--shell', node, 'sh', '-c', line]);

/** Returns the shell for a prompt of the tutorial: a node's, or the machine's in the clone. */
const openShell = (machine: Host, node: string | null): Admin => ({
	host: machine,
	bash: async line => {
		if (node !== null) return machine.exec([...DEMO, '--shell', node], {input: line});
		// A reader takes seconds between two commands. A more recent write may be missing from the mirror (ADR-0025).
		if (line.includes('--partition h3'))
			await waitFor(
				async () =>
					(JSON.parse(await runOnNode(machine, 'h3', 'hfs_config status --json')) as Status).mirror?.complete,
				{what: 'the mirror of h3 is complete'},
			);
		return machine.exec(['env', '-C', repositoryPath, 'bash', '-c', line.replace(/^sudo /, '')], {
			timeoutMs: START_TIMEOUT_MS,
		});
	},
});

const checkRefusal = async (
	t: ExecutionContext,
	machine: Host,
	argv: readonly string[],
	exitCode: number,
	message: RegExp,
): Promise<void> => {
	const result = await machine.exec(argv);
	t.is(result.exitCode, exitCode, result.stderr);
	t.regex(result.stderr, message);
	t.regex(result.stderr, /\n {2}\S/, 'the second line is a remedy');
};

/** Checks a running demo, for which port 8082 was not available. Leaves h3 off. */
const checkControls = async (t: ExecutionContext, machine: Host): Promise<void> => {
	const pages = (await machine.run(DEMO)).match(/http:\S+/g)!;
	t.is(
		await runOnNode(machine, 'h2', 'cat /etc/hekafs/tenants/acme/uid'),
		'40000\n',
		'a rerun keeps the data',
	);
	const fetchPage = async (index: number): Promise<string> =>
		machine.run(['curl', '-sS', '-H', 'Accept: text/html', '--noproxy', '*', pages[index]!]);
	t.true((await fetchPage(0)).includes(`<a href="${pages[1]!}">h2</a>`));
	t.true((await fetchPage(1)).includes(`<a href="${pages[0]}">h1</a>`));
	t.deepEqual(
		(await machine.shell(`ss -Hltn | awk '{print "http://" $4 "/"}'`)).trim().split('\n').toSorted(),
		pages.toSorted(),
		'only the pages listen, on loopback',
	);
	t.is(await machine.shell('stat -c %a /run/hekafs-demo /var/lib/hekafs-demo'), '700\n700\n');
	t.like(await machine.exec([...DEMO, '--shell', 'h2', 'sh', '-c', 'hostname; exit 42']), {
		stdout: 'h2\n',
		exitCode: 42,
	});

	const onTerminal = `mkfifo /run/keys; SHELL=/bin/sh script -qec '"$UP" --demo --shell h3; stty -a' /dev/null <>/run/keys`;
	await using terminal = await machine.spawn(['sh', '-c', onTerminal], {UP: HEKAFS_UP});
	await terminal.waitForOutput(/h3# /);
	for (let round = 0; round < 2; round += 1)
		t.is(await machine.run([...DEMO, '--power-off', 'h3']), 'h3 is off\n');
	await waitFor(() => terminal.output().includes('echoe'), {what: 'the shell on h3 ends'});
	t.regex(terminal.output(), /Connection to h3 closed.*\sicanon .* echo /s, 'the terminal is restored');
	t.is(await fetchPage(2), 'hekafsd is not running on h3\n');
	t.regex(await machine.run(DEMO), /^h3 +off /m);
	await checkRefusal(t, machine, [...DEMO, '--shell', 'h3'], 1, /h3 is off\n.*--power-on h3/);
};

soakTest(NEEDS, 'the tutorial works on the demo, which is independent of an installation', async t => {
	await using lab = await Lab.up(1, {prepare});
	const machine = lab.host(1);
	const resources = await listResources(machine);
	const installation = [HEKAFS_UP, '--bin-dir', '/mnt/bin', '--listen', '0.0.0.0:8082'];
	await machine.run(installation, {timeoutMs: START_TIMEOUT_MS});
	await machine.shell(`echo mine >/etc/hekafs/own; mkdir /etc/hekafs.d; touch /etc/hekafs.d/.own
		sed -i '/^end-volume/i option transport.socket.bind-address 127.0.0.1' /etc/glusterfs/glusterd.vol`);
	const describeInstallation =
		'cat /run/hekafs/hekafsd.pid /etc/hekafs/own; ls -R /etc/hekafs; gluster pool list';
	const installed = await machine.shell(describeInstallation);

	const tutorial = readDocumentedCommands('docs/tutorial/TOUR.md');
	const runTutorial = async (start: number, end?: number): Promise<void> =>
		checkCommands(t, tutorial.slice(start, end), node => openShell(machine, node));
	await runTutorial(0, 1);
	t.is(await runOnNode(machine, 'h1', 'find /etc/hekafs /etc/hekafs.d -name "*own"'), '');
	t.is(await machine.shell(describeInstallation), installed);
	t.regex(await machine.run([...installation, '--down', '--purge']), /kept the demo/);
	t.false(await machine.exists('/var/lib/hekafs'));
	await runOnNode(machine, 'h1', 'ls /var/lib/hekafs/state.json /var/log/hekafs/hekafsd.log');

	await runTutorial(1, -1);
	await checkControls(t, machine);
	await runTutorial(-1);
	t.is(await listResources(machine), resources);
});

soakTest(NEEDS, 'an interrupted or killed demo leaves nothing behind', async t => {
	await using lab = await Lab.up(1, {prepare, glusterd: true});
	const machine = lab.host(1);
	const resources = await listResources(machine);
	/** Starts a demo, sends a signal to hekafs-up once a node runs glusterd, and returns the output. */
	const interruptStart = async (signal: NodeJS.Signals): Promise<string> => {
		await using starting = await machine.spawn(DEMO);
		await starting.waitForOutput(/starting three nodes/);
		await machine.shell(
			'until [ -e /var/lib/hekafs-demo/files/*/h3/var/log/glusterfs/glusterd.log ]; do sleep 0.1; done',
		);
		starting.signal(signal);
		await starting.exited;
		return starting.output();
	};

	await interruptStart('SIGKILL');
	t.not(await listResources(machine), resources);
	t.regex(await machine.run([...DEMO, '--down']), /removed the demo/);
	t.is(await listResources(machine), resources);

	await interruptStart('SIGKILL');
	await machine.shell(
		'read -r init _ </run/hekafs-demo/init; kill -KILL $(pgrep -P $init -f demo/main.js); while [ -e /proc/$init ]; do sleep 0.1; done',
	);
	await checkRefusal(t, machine, [...DEMO, '--shell', 'h1'], 5, /the demo is not running/);
	t.regex(await interruptStart('SIGINT'), /removing the files of an earlier demo/);
	t.is(await listResources(machine), resources);
	t.regex(await machine.run([...DEMO, '--down']), /there is no demo/);
});

nativeTest(NEEDS, 'invalid arguments and a failed start are reported with a remedy', async t => {
	await using lab = await Lab.up(1, {prepare});
	const machine = lab.host(1);
	const resources = await listResources(machine);
	await checkRefusal(t, machine, [...DEMO, '--shell', 'h5'], 2, /needs a node: h1, h2, h3 or h4/);
	await checkRefusal(t, machine, [...DEMO, '--down', '--partition', 'h1'], 2, /cannot be combined/);
	await checkRefusal(t, machine, [HEKAFS_UP, '--state', '/srv', '--demo'], 2, /cannot be used with --demo/);
	await checkRefusal(t, machine, [HEKAFS_UP, '--power-off', 'h1'], 2, /requires --demo/);
	await checkRefusal(t, machine, [...asNobody, ...DEMO], 7, /not root/);
	const withoutDevices = 'mkdir /run/bin; ln -s /bin/false /run/bin/ip; PATH=/run/bin:$PATH exec "$@"';
	await checkRefusal(t, machine, ['sh', '-c', withoutDevices, 'sh', ...DEMO], 7, /Load the modules veth/);
	t.is(await listResources(machine), resources);
});
