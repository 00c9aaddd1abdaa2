/**
 * In a large cluster, idle nodes follow a change of the server set after a staggered delay, or on first use.
 */
import {setTimeout as delay} from 'node:timers/promises';
import {Cluster, runHfsConfig, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

/** The smallest cluster in which idle nodes defer. */
const NODES = 9;
/** A node is idle after 11 s without a request, and notices within 2.5 s. Polling it would count as a request. */
const IDLE_MS = 15_000;
const HOOK = `umask 022; mkdir -p /etc/hekafs.d/hooks.d && cd /etc/hekafs.d/hooks.d &&
printf '#!/bin/sh\\n# hekafs-paths: file\\ntouch /run/hooked\\n' >hook && chmod 755 hook`;
const FOLLOWED = /in use, epoch 2$/m;

soakTest(
	[...LAB, 'gluster', 'inotify'],
	'idle nodes defer a server set change, invisibly to their next client',
	async t => {
		await using cluster = await Cluster.startServing(NODES, 1, {glusterd: 'stand-in'});
		const {hosts} = cluster.lab;
		const [server, joining, locking, waiting, watching, hooked, logging, reading, writing] = hosts;
		await server!.shell(`echo old >${ROOT}/file`);
		await reading!.shell(`cat ${ROOT}/file`);
		await using holder = await locking!.spawn([
			'flock',
			'--close',
			`${ROOT}/lock`,
			'sh',
			'-c',
			'echo held; exec sleep 600',
		]);
		await holder.waitForOutput(/held/);
		await using waiter = await waiting!.spawn(['flock', `${ROOT}/lock`, 'echo', 'got it']);
		await using watcher = await watching!.spawn(['inotifywait', '-m', '-q', `${ROOT}/file`]);
		await hooked!.shell(HOOK);
		const areListening = async (): Promise<boolean> => {
			await server!.shell(`echo old >${ROOT}/file`);
			return watcher.output().includes('MODIFY') && (await hooked!.shell('ls /run')).includes('hooked');
		};
		await waitFor(areListening, {intervalMs: 500, what: 'the watcher and the hook receive a change'});
		await delay(IDLE_MS);
		const joined = runHfsConfig(joining!, 'serve');
		await cluster.daemon(server!).waitForOutput(FOLLOWED);
		await server!.shell(`echo new >${ROOT}/file`);
		t.is((await reading!.shell(`cat ${ROOT}/file`)).trim(), 'new');
		await writing!.shell(`echo late >${ROOT}/written`);
		t.is((await server!.shell(`cat ${ROOT}/written`)).trim(), 'late');
		t.regex(await runHfsConfig(logging!, 'log'), /\bfile\b/);
		await joined;
		for (const host of hosts) await cluster.daemon(host).waitForOutput(FOLLOWED);
		const hasDeferred = (host: Host): boolean => cluster.readDaemonOutput(host).includes('this node is idle');
		t.false(hosts.slice(0, 6).some(hasDeferred));
		t.true(hosts.slice(6).some(hasDeferred));
		for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		t.is(waiter.output(), '', 'the lock is still held');
		holder.signal('SIGKILL');
		await waiter.waitForOutput(/got it/);
	},
);
