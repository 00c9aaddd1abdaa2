/** A GlusterFS client dies during a transaction while a server is down (GLUSTER.md G12). */
import {setTimeout as delay} from 'node:timers/promises';
import {ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const threeServers = sharedCluster(3);

const NEEDS = [...LAB, 'gluster'] as const;

const STOP_FILE = '/run/stop-interrupted';

/** Whether the host's brick has the dirty flag on the directory `interrupted`. */
const isDirty = async (host: Host): Promise<boolean> =>
	/=0x0*[1-9a-f]/.test(
		await host.shell(
			'getfattr -n trusted.afr.dirty -e hex /var/lib/hekafs/bricks/*/interrupted 2>&1 || true',
		),
	);

/** Kills the mount of `writer` while a transaction is incomplete on `other`. */
const interruptTransaction = async (writer: Host, other: Host): Promise<void> => {
	const line = `until [ -e ${STOP_FILE} ]; do mkdir ${ROOT}/interrupted/$0 && rmdir ${ROOT}/interrupted/$0; done`;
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

soakTest(
	NEEDS,
	'a mount killed during a transaction does not corrupt the heal of a server that is down',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(
			`mkdir ${ROOT}/interrupted && cd ${ROOT}/interrupted && echo old > replaced && echo old > removed`,
		);
		await h3.powerOff();
		// Until the server is known to be down, every transaction waits for it before starting.
		await waitForSentinel(h1, 'degraded', true);
		await interruptTransaction(h1, h2);
		await waitForSentinel(h1, 'writable', true);
		await h1.shell(`cd ${ROOT}/interrupted && rm -rf a b c removed && echo new > .new && mv .new replaced`);
		await waitFor(async () => !(await isDirty(h1)) && !(await isDirty(h2)), {
			what: 'the stale flags are cleared',
		});

		await cluster.boot(h3);
		for (const host of [h1, h2, h3]) {
			await waitForSentinel(host, 'healthy', true);
			t.is(
				await host.shell(`ls ${ROOT}/interrupted`),
				'replaced\n',
				`no file is resurrected on ${host.name}`,
			);
			t.is(await host.readFile(`${ROOT}/interrupted/replaced`), 'new\n');
		}
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
	},
);
