/** All config servers lose power at once while files are being saved (ADR-0069). */
import {Cluster, ROOT} from '../support/cluster.ts';
import {cutPower, mountDisk, restorePower} from '../support/loop-disk.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster', 'xfs'] as const;

/** Repeatedly saves a file by atomic rename, and records each acknowledged value outside the filesystem. */
const SAVE = `i=0; while i=$((i + 1)); do
	echo $i >${ROOT}/.$1 && mv ${ROOT}/.$1 ${ROOT}/$1 && echo $i >/mnt/new && mv /mnt/new /mnt/acknowledged
done`;
const ROUNDS = 3;

nativeTest(NEEDS, 'acknowledged saves survive a power cut of all three servers', async t => {
	await using cluster = await Cluster.startServing(3, 3, {beforeStart: async host => mountDisk(host, 'xfs')});
	const {hosts} = cluster.lab;
	for (let round = 1; round <= ROUNDS; round++) {
		for (const host of hosts) await host.spawn(['sh', '-c', SAVE, 'sh', host.name]);
		for (const host of hosts)
			await waitFor(async () => Number(await host.readFile('/mnt/acknowledged')) > 10, {
				what: `${host.name} saves its file`,
			});
		await cutPower(hosts);
		await restorePower(cluster, hosts);
		for (const {name} of hosts) {
			const acknowledged = Number(await cluster.host(Number(name.slice(1))).readFile('/mnt/acknowledged'));
			for (const host of hosts) {
				const actual = (await host.shell(`cd ${ROOT}; cat ${name}; stat -c %h ${name}`)).trim();
				t.true(
					[`${acknowledged}\n1`, `${acknowledged + 1}\n1`].includes(actual),
					`round ${round}, the file of ${name} on ${host.name}: ${actual}; acknowledged: ${acknowledged}`,
				);
			}
		}
		await cluster.waitUntilHealed();
		for (const host of hosts) await host.shell('rm /mnt/acknowledged');
	}
});
