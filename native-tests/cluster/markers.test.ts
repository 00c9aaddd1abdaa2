/** Every node refuses writes while the markers in the volume disagree with the mounted set (invariants P3 and I1). */
import {times} from '../../src/system/times.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {ROOT, SENTINELS, fetchStatus, waitForSentinel, runHfsConfig} from '../support/cluster/cluster.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {MANUAL_MOUNT, mountManually} from '../support/cluster/manual-mount.ts';

const threeServers = sharedCluster(3);

nativeTest(
	[...LAB, 'gluster'],
	'a missing, foreign or invalid marker closes every gate, with a reason',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.writeFile(`${ROOT}/tenants/greeting`, 'hello from h1\n');
		t.false(await h1.exists(`${SENTINELS}/markers`), 'the overlay hides the markers');
		await mountManually(t, h2);
		const victim = (await fetchStatus(h3)).node.uuid;
		/** Runs a script on h2 and returns the milliseconds until `writable` has the expected state on all nodes. */
		const measurePropagation = async (line: string, writable: boolean): Promise<number> => {
			const startMs = performance.now();
			await h2.shell(line);
			for (const host of [h1, h2, h3]) await waitForSentinel(host, 'writable', writable);
			return performance.now() - startMs;
		};
		const tamper = async (
			change: string,
			restore: string,
			code: string,
			expectedUuid: string,
		): Promise<void> => {
			const beforeMs = await measurePropagation('true', true);
			const elapsedMs = await measurePropagation(change, false);
			// The load of the machine can change at any moment.
			const baselineMs = Math.max(beforeMs, await measurePropagation('true', false));
			const timing = `${elapsedMs.toFixed(0)} ms; polling alone takes ${baselineMs.toFixed(0)} ms`;
			t.log(`${code}: the gate is closed on all nodes after ${timing}`);
			// A marker that is written in place leaves its directory unchanged, so its cached content must expire first.
			const cachedMs = code === 'marker-invalid' ? times.fallbackMs : 0;
			t.true(elapsedMs < cachedMs + times.idleProbeMs + 3000 + 3 * baselineMs, timing);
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
			t.regex(await runHfsConfig(h1, 'heal', '--dry-run'), new RegExp(`^${code}: `, 'm'));
			await measurePropagation(restore, true);
		};
		const markers = `${MANUAL_MOUNT}/.hekafs/markers`;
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
	},
);
