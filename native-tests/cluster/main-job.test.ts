/**
 * The main use case on three hosts with real glusterds: serve, init, read, a killed server, tampered markers, retire,
 * volfile.
 */
import {type ExecutionContext} from 'ava';
import {MARKER_CACHE_MS} from '../../src/heal/metadata.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {
	Cluster,
	runHfsConfig,
	ROOT,
	SENTINELS,
	fetchStatus,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {hfsConfigPath} from '../support/programs.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;

/**
 * A mount namespace inherits its parent's mounts. If the parent also runs hekafsd, those mounts are hidden under the
 * new /run.
 */
const hideMount = async (host: Host): Promise<void> => {
	const directory = '/run/hekafs/gen/2';
	await host.shell(
		'mkdir -p "$1" && mount -t tmpfs covered "$1" && mount -t tmpfs -o mode=755 over /run/hekafs',
		[directory],
	);
};

/** Exactly one of two concurrent init commands succeeds, and the tree is complete. */
const checkConcurrentInit = async (t: ExecutionContext, h1: Host, h2: Host): Promise<void> => {
	for (const host of [h1, h2]) await waitForSentinel(host, 'writable', true);
	const results = await Promise.all([h1.hfs(['init']), h2.hfs(['init'])]);
	t.deepEqual(results.map(r => r.exitCode).toSorted(), [0, 6], results.map(r => r.stderr).join());
	for (const name of ['nodes', 'tenants', 'volumes', 'bricks', 'format'])
		t.true(await h2.exists(`${ROOT}/${name}`), name);
	t.is((await h1.run(['ls', `${ROOT}/nodes`])).trim().split('\n').length, 3);
};

nativeTest(
	NEEDS,
	'three servers replicate writes, survive a killed brick, detect tampered markers and can be retired',
	async t => {
		await using cluster = await Cluster.up(3, {beforeStart: hideMount});
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];

		// Sentinels exist before a backing filesystem is mounted, and the configuration never appears to be empty.
		t.false(await h1.exists(`${SENTINELS}/healthy`));
		await waitFor(async () => /^no-filesystem\t/m.test(await h1.readFile(`${SENTINELS}/reason`)), {
			what: 'the reason states that there is no filesystem',
		});
		t.regex((await h1.exec(['touch', `${ROOT}/x`])).stderr, /not connected/);
		t.regex((await h1.exec(['ls', ROOT])).stderr, /not connected/);
		t.is((await h1.hfs(['status'])).exitCode, 4);

		await cluster.bootstrap();
		// Back to back, while the nodes are still following the previous change.
		for (const host of [h2, h3])
			t.regex(await runHfsConfig(host, 'serve'), /is now one of \d config servers/);
		t.regex(await runHfsConfig(h2, 'remount'), /generation \d+ is in use/);
		await checkConcurrentInit(t, h1, h2);
		for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
		t.is((await fetchStatus(h2)).set?.epoch, 3);

		// A second init is refused with an explanation.
		const again = await h2.hfs(['init']);
		t.is(again.exitCode, 6);
		t.regex(again.stderr, /populated/);

		// Writes on one node are visible on the others.
		await h1.writeFile(`${ROOT}/tenants/greeting`, 'hello from h1\n');
		t.is(await h2.readFile(`${ROOT}/tenants/greeting`), 'hello from h1\n');
		t.is(await h3.readFile(`${ROOT}/tenants/greeting`), 'hello from h1\n');

		// With one brick killed, writes continue and the cluster is degraded until hekafsd has restarted the brick and it is
		// healed.
		h3.kill(h3.processes('--process-name brick')[0]!.pid);
		await waitForSentinel(h1, 'degraded', true);
		t.true(await h1.exists(`${SENTINELS}/writable`));
		for (let i = 0; i < bySize({small: 8, full: 20}); i++)
			await h1.writeFile(`${ROOT}/tenants/while-down-${i}`, `written ${i}\n`);
		for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
		t.is(await h3.readFile(`${ROOT}/tenants/while-down-7`), 'written 7\n');

		// Internal metadata is not reachable through the overlay.
		t.false(await h1.exists(`${SENTINELS}/markers`));

		// Tampers with the markers through a manual mount, which also shows that the printed volfile works.
		await h2.shell(
			'node "$1" volfile > /run/by-hand.vol && mkdir -p /mnt/m && glusterfs -f /run/by-hand.vol -l /run/by-hand.log /mnt/m',
			[hfsConfigPath],
		);
		await waitFor(async () => (await h2.exec(['stat', '/mnt/m/.hekafs/set'])).exitCode === 0, {
			what: 'the printed volfile mounts the filesystem',
		});
		const victim = (await fetchStatus(h3)).node.uuid;
		/** Runs a script on h2 and returns the milliseconds until `writable` has the expected state on all nodes. */
		const measurePropagation = async (line: string, writable: boolean): Promise<number> => {
			const startMs = performance.now();
			await h2.shell(line);
			for (const host of [h1, h2, h3]) await waitForSentinel(host, 'writable', writable);
			return performance.now() - startMs;
		};
		const baselineMs = await measurePropagation('true', true);
		const tamper = async (
			change: string,
			restore: string,
			code: string,
			expectedUuid: string,
		): Promise<void> => {
			const elapsedMs = await measurePropagation(change, false);
			const timing = `${elapsedMs.toFixed(0)} ms; polling alone takes ${baselineMs.toFixed(0)} ms`;
			t.log(`${code}: the gate is closed on all nodes after ${timing}`);
			// A marker that is written in place leaves its directory unchanged, so its cached content must expire first.
			const cachedMs = code === 'marker-invalid' ? MARKER_CACHE_MS : 0;
			t.true(elapsedMs < cachedMs + 4000 + 3 * baselineMs, timing);
			for (const host of [h1, h2, h3]) {
				t.regex(
					(await host.exec(['sh', '-c', `echo x >> ${ROOT}/tenants/greeting`])).stderr,
					/Read-only file system/,
				);
				// The shell creates a file before writing it, so a probe in between first reports an empty marker.
				await waitFor(
					async () => {
						const reason = await host.readFile(`${SENTINELS}/reason`);
						return reason.includes(code) && reason.includes(expectedUuid);
					},
					{what: `the reason on ${host.name} names ${code}`},
				);
			}
			await measurePropagation(restore, true);
		};
		const markers = '/mnt/m/.hekafs/markers';
		await tamper(
			`mv ${markers}/${victim} /run/marker`,
			`cat /run/marker > ${markers}/${victim}`,
			'marker-missing',
			victim,
		);
		const foreign = '12345678-1234-4234-8234-123456789abc';
		await tamper(
			`sed s/${victim}/${foreign}/ ${markers}/${victim} > ${markers}/${foreign}`,
			`rm ${markers}/${foreign}`,
			'marker-foreign',
			foreign,
		);
		await tamper(
			`cp ${markers}/${victim} /run/marker && echo garbage > ${markers}/${victim}`,
			`cat /run/marker > ${markers}/${victim}`,
			'marker-invalid',
			victim,
		);
		t.is(await h1.readFile(`${ROOT}/tenants/greeting`), 'hello from h1\n');
		await h2.run(['umount', '-l', '/mnt/m']);

		// A live node cannot be retired remotely. A dead one can, and learns of it when it returns.
		const alive = await h1.hfs(['retire', victim]);
		t.is(alive.exitCode, 6);
		t.regex(alive.stderr, /is alive/);
		t.is((await h1.hfs(['retire', 'nobody-of-that-name'])).exitCode, 2);
		await h3.powerOff();
		await waitForSentinel(h1, 'degraded', true);
		await waitFor(async () => (await h1.hfs(['retire', victim])).exitCode === 0, {
			what: 'the dead server is retired',
		});
		for (const host of [h1, h2]) await waitForSentinel(host, 'healthy', true);
		t.is((await fetchStatus(h1)).set?.servers.length, 2);
		await h1.writeFile(`${ROOT}/tenants/after-retire`, 'two servers\n');
		await h3.powerOn();
		await h3.startGlusterd();
		await cluster.start(h3);
		await waitFor(
			async () => !(await fetchStatus(h3)).serving && (await h3.exists(`${SENTINELS}/writable`)),
			{
				what: 'the returned node knows that it is retired and follows',
			},
		);
		t.is(await h3.readFile(`${ROOT}/tenants/after-retire`), 'two servers\n');
		t.deepEqual(h3.processes('--process-name brick'), []);
		t.regex(await h3.run(['ls', '/var/lib/hekafs/retired']), /\S/);

		// The last server can't be retired.
		await runHfsConfig(h2, 'retire');
		await waitForSentinel(h1, 'healthy', true);
		const last = await h1.hfs(['retire']);
		t.is(last.exitCode, 6);
		t.regex(last.stderr, /last config server/);
		t.is(await h2.readFile(`${ROOT}/tenants/after-retire`), 'two servers\n');
	},
);
