/** Replaces each hekafsd of a cluster while clients on three nodes hold files, locks, listings and watches open. */
import type {ExecutionContext} from 'ava';
import {type Cluster, ROOT, fetchStatus} from './cluster.ts';
import {type HostProcess} from '../lab/host-process.ts';
import {type Host} from '../lab/lab-host.ts';
import {locksPath, userPath} from '../programs.ts';
import {EVENT_FORMAT, InotifyEvents} from '../clients/inotify-events.ts';

let runCount = 0;

/**
 * Asserts that replacing hekafsd is invisible to clients: no operation fails, no line is lost or duplicated, and no
 * lock is released.
 * @param cluster A cluster of three nodes. No client is left running on it.
 * @param replace Replaces the hekafsd of a host and waits until the new one serves.
 * @param env Environment of the clients.
 */
export const checkClientsSurvive = async (
	t: ExecutionContext,
	cluster: Cluster,
	rounds: number,
	replace: (host: Host) => Promise<void>,
	env: Readonly<Record<string, string>> = {},
): Promise<void> => {
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const top = `${ROOT}/use-${++runCount}`;
	await h1.run(['mkdir', top, `${top}/locks`, `${top}/one`, `${top}/two`, `${top}/watched`]);
	const startClient = async (host: Host, ...argv: readonly string[]): Promise<HostProcess> => {
		const program = await host.spawn(['python3', ...argv], env);
		await program.waitForOutput(/^(uses|held|tries|waiting)$/m);
		return program;
	};
	const clients = await Promise.all([
		startClient(h1, userPath, `${top}/one`, 'rests'),
		startClient(h3, userPath, `${top}/two`, 'rests'),
	]);
	const holder = await startClient(h1, locksPath, 'hold', `${top}/locks`);
	await using contender = await startClient(h2, locksPath, 'rival', `${top}/locks`);
	const waiter = await startClient(h3, locksPath, 'wait', `${top}/locks`, 'flock');
	await using watcher = await h2.spawn(['inotifywait', '-m', '--format', EVENT_FORMAT, `${top}/watched`]);
	await watcher.waitForOutput(/Watches established/);
	const events = new InotifyEvents(() => watcher.output(), top);
	const fetchGenerations = async (): Promise<readonly number[]> =>
		Promise.all(cluster.lab.hosts.map(async host => (await fetchStatus(host)).gate.generation));
	const before = await fetchGenerations();
	for (let round = 0; round < rounds; round++)
		for (const host of cluster.lab.hosts) {
			// Created just before the replacement, so h2 may only get the event from its new hekafsd.
			const name = `watched/${round}-${host.name}`;
			await h3.run(['touch', `${top}/${name}`]);
			// Unthrottles the clients, so that an operation is in flight when hekafsd exits.
			for (const client of clients) client.signal('SIGUSR1');
			await replace(host);
			await events.waitForEvents([`CREATE ${name}`]);
			const outputs = [holder, contender, waiter].map(program => program.output());
			t.deepEqual(outputs, ['held\n', 'tries\n', 'waiting\n'], cluster.readDaemonOutput(host).slice(-4000));
		}
	t.deepEqual(await fetchGenerations(), before, 'the private mounts were preserved');
	for (const client of clients) {
		client.signal('SIGTERM');
		await client.exited;
		const logs = cluster.lab.hosts.map(host => cluster.readDaemonOutput(host).slice(-4000)).join('\n');
		t.regex(client.output(), /^uses\nrounds \d+ longest [\d.]+\n$/, logs);
		t.log(client.output());
	}
	holder.signal('SIGKILL');
	t.is(await waiter.exited, 0, waiter.output());
	await contender.waitForOutput(/^fcntl had /m);
};

/** Kills a host's hekafsd with SIGKILL and starts a new one, as systemd does after a crash. */
export const killAndRestart = async (cluster: Cluster, host: Host): Promise<void> => {
	const killed = cluster.daemon(host);
	killed.signal('SIGKILL');
	await killed.exited;
	await cluster.start(host);
};
