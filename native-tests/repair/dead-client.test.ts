/** A GlusterFS client dies during a transaction while a server is down (GLUSTER.md G12). */
import {setTimeout as delay} from 'node:timers/promises';
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
/** How long the server stays down after the client's death. */
const DOWNTIME_MS = 10_000;
const STOP_FILE = '/run/stop-writing';

/** Whether the host's brick has the dirty flag on the directory `d`. */
const isDirty = async (host: Host): Promise<boolean> =>
	/=0x0*[1-9a-f]/.test(
		await host.shell('getfattr -n trusted.afr.dirty -e hex /var/lib/hekafs/bricks/*/d 2>&1 || true'),
	);

/** Kills the mount of `writer` while a transaction is incomplete on `other`. */
const interruptTransaction = async (writer: Host, other: Host): Promise<void> => {
	const line = `until [ -e ${STOP_FILE} ]; do mkdir ${ROOT}/d/$0 && rmdir ${ROOT}/d/$0; done`;
	const writers = await Promise.all(
		['a', 'b', 'c'].map(async name => writer.spawn(['sh', '-c', line, name])),
	);
	const [brick] = other.processes('--process-name brick');
	// Whether the brick stops within a transaction is a matter of chance.
	await waitFor(
		async () => {
			other.stop(brick!.pid);
			await delay(100);
			const isInterrupted = await isDirty(writer);
			if (isInterrupted) for (const {pid} of writer.processes('--process-name fuse')) writer.kill(pid);
			other.cont(brick!.pid);
			return isInterrupted;
		},
		{what: 'a transaction is interrupted'},
	);
	await writer.writeFile(STOP_FILE, '');
	for (const each of writers) await each.exited;
};

nativeTest(
	NEEDS,
	'a mount killed during a transaction does not corrupt the heal of a server that is down',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`mkdir ${ROOT}/d && cd ${ROOT}/d && echo old > replaced && echo old > removed`);
		await h3.powerOff();
		// Until the server is known to be down, every transaction waits for it before starting.
		await waitForSentinel(h1, 'degraded', true);
		await interruptTransaction(h1, h2);
		await waitForSentinel(h1, 'writable', true);
		await h1.shell(`cd ${ROOT}/d && rm -rf a b c removed && echo new > .new && mv .new replaced`);
		await delay(DOWNTIME_MS);

		await h3.powerOn();
		await h3.startGlusterd();
		await cluster.start(h3);
		for (const host of [h1, h2, h3]) {
			await waitForSentinel(host, 'healthy', true);
			t.is(await host.shell(`ls ${ROOT}/d`), 'replaced\n', `no file is resurrected on ${host.name}`);
			t.is(await host.readFile(`${ROOT}/d/replaced`), 'new\n');
		}
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
	},
);
