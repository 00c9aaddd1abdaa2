/** Power cuts on config servers: only the data that has reached their disks survives (ADR-0069). */
import {type ExecutionContext} from 'ava';
import {Cluster, ROOT} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {cutPower, runOnDiskSnapshot, mountDisk, restorePower} from '../support/faults/loop-disk.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster', 'xfs'] as const;

const FILESYSTEMS = bySize<ReadonlyArray<'ext4' | 'xfs'>>({small: ['ext4'], full: ['ext4', 'xfs']});

const BEFORE = `mkdir ${ROOT}/d && cd ${ROOT}/d
for name in saved overwritten appended truncated removed moved linked owned mode old extended; do echo old >$name; done
mkdir gone from to tree && echo old >from/file && echo old >tree/file && echo old >gone/file && ln -s saved was-there`;

/** Typical file operations, run one after the other. */
const CHANGES = `cd ${ROOT}/d
echo new >.saved && sync .saved && mv .saved saved && sync .
echo new >overwritten
echo new >>appended
truncate -s 1 truncated
rm removed was-there
mv moved has-moved
ln linked linked-too
chown 1234:4321 owned
chmod 640 mode
chmod 600 mode
touch -d 2001-02-03T04:05:06Z old
setfattr -n user.key -v new extended
rm -r gone
mkdir made && mkdir made/below && echo new >made/below/file
mv from/file to/file
mv tree wood
ln -s made link
mkfifo pipe
for i in $(seq ${bySize({small: 4, full: 10})}); do echo $i >number-$i; done
rm number-3`;

/** Lists everything that a user can see of the tree, as text. */
const listTree = async (host: Host): Promise<string> =>
	host.shell(
		`cd ${ROOT}/d && find . -printf '%p %y %m %U:%G %n %l ' -type f -printf '%TY-%Tm-%Td ' -exec md5sum {} \\; -o -printf '\\n' | sort && getfattr -d extended`,
	);

const checkChangesSurviveCut = async (
	t: ExecutionContext,
	cluster: Cluster,
	victims: readonly Host[],
): Promise<void> => {
	const [h1] = cluster.lab.hosts as [Host];
	await h1.shell(BEFORE);
	await cluster.waitUntilHealed();
	for (const host of cluster.lab.hosts) await host.shell('sync -f /var/lib/hekafs');
	await h1.shell(CHANGES);
	const expected = await listTree(h1);
	await cutPower(victims);
	await restorePower(cluster, victims);
	for (const host of cluster.lab.hosts) t.is(await listTree(host), expected, `${host.name} at once`);
	await cluster.waitUntilHealed();
	for (const host of cluster.lab.hosts) t.is(await listTree(host), expected, host.name);
};

/** Each of these is tested as the last operation before a power cut. */
const LAST_OPERATIONS = [
	...CHANGES.split('\n').slice(1),
	'chmod 640 mode',
	'chmod 604 mode',
	'chown 1:1 owned',
	'chown 2:2 owned',
	'touch -d 2002-02-03T04:05:06Z old',
	'touch -d 2003-02-03T04:05:06Z old',
	'setfattr -n user.key -v newer extended',
	'setfattr -n user.key -v newest extended',
	'setfattr -x user.key extended',
	'echo again >>appended',
	'echo and again >>appended',
	'echo newer >overwritten',
	'echo newest >overwritten',
	'truncate -s 100 truncated',
	'truncate -s 10 truncated',
	'truncate -s 5 truncated',
	'fallocate -l 100 truncated',
	'chmod 700 made',
	'chmod 750 made',
	'printf x | dd of=saved conv=notrunc status=none',
	'printf y | dd of=saved conv=notrunc status=none',
] as const;
const LIST_BRICK_SCRIPT = String.raw`find . -printf '%p %y %m %U:%G %n %l %T@\n' -type f -exec md5sum {} + | sort; getfattr -dm user extended 2>&1; ls -i | wc -l`;

for (const filesystem of FILESYSTEMS) {
	nativeTest(NEEDS, `acknowledged changes are on disk: ${filesystem}`, async t => {
		await using cluster = await Cluster.startServing(1, 1, {
			beforeStart: async host => mountDisk(host, filesystem),
		});
		const host = cluster.host(1);
		await host.shell(BEFORE);
		await host.shell('sync -f /var/lib/hekafs');
		const brick = (await host.shell('cd /var/lib/hekafs && ls -d bricks/*')).trim();
		for (const change of LAST_OPERATIONS) {
			await host.shell(`cd ${ROOT}/d; ${change}`);
			const cut = await runOnDiskSnapshot(host, `${brick}/d`, LIST_BRICK_SCRIPT);
			const live = await host.shell(`cd /var/lib/hekafs/${brick}/d; ${LIST_BRICK_SCRIPT}`);
			t.is(cut, live, change);
		}
	});
}

/** Repeatedly saves a file by atomic rename, and records each acknowledged value outside the filesystem. */
const SAVE = `i=0; while i=$((i + 1)); do
	echo $i >${ROOT}/.$1 && mv ${ROOT}/.$1 ${ROOT}/$1 && echo $i >/mnt/new && mv /mnt/new /mnt/acknowledged
done`;

const checkSavesSurviveCut = async (t: ExecutionContext, cluster: Cluster): Promise<void> => {
	const {hosts} = cluster.lab;
	for (let round = 1; round <= bySize({small: 1, full: 3}); round++) {
		for (const host of hosts) await host.spawn(['sh', '-c', SAVE, 'sh', host.name]);
		for (const host of hosts)
			await waitFor(async () => Number(await host.readFile('/mnt/acknowledged')) > 3, {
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
};

// On mixed disks, a replica that survives on one filesystem could hide a loss on the other.
for (const filesystem of FILESYSTEMS) {
	nativeTest(NEEDS, `no change is lost when servers lose power: ${filesystem}`, async t => {
		// The copy of an image would lack the flags that make a new brick synchronous.
		await using cluster = await Cluster.startServing(3, 3, {
			isFresh: true,
			beforeStart: async host => mountDisk(host, filesystem),
		});
		const {hosts} = cluster.lab;
		// The consistency checker cuts the power of a single server at every size.
		for (const victims of bySize({small: [hosts], full: [hosts.slice(2), hosts]})) {
			await cluster.host(1).run(['rm', '-rf', `${ROOT}/d`]);
			await checkChangesSurviveCut(t, cluster, victims);
		}
		if (HAS_SOAK_TESTS) await checkSavesSurviveCut(t, cluster);
	});
}

/** Renames that reached only one server's disk. GlusterFS records no pending heal for them while all servers are up. */
const PARTIAL_RENAMES = `cd /var/lib/hekafs/bricks/*/d
mv .saved saved && mv tree/.file tree/file`;

soakTest(
	NEEDS,
	'no node is healthy until renames interrupted by a cluster-wide power cut are repaired',
	async t => {
		let isCut = false;
		await using cluster = await Cluster.startServing(4, 3, {
			async beforeStart(host) {
				await mountDisk(host, 'ext4');
				if (isCut && host.name === 'h2') await host.shell(PARTIAL_RENAMES);
				isCut &&= host.name !== 'h2';
			},
		});
		const servers = cluster.lab.hosts.slice(0, 3);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await h1.shell(`${BEFORE}\necho new | tee .saved >tree/.file`);
		await cutPower(servers);
		isCut = true;
		// What h2 detects when its brick starts must survive the second cut. The brick needs h1's answer to start.
		await cluster.boot(h1, h2);
		await waitFor(() => h2.processes('--process-name brick').length > 0, {
			what: 'the brick of h2 runs',
		});
		await h2.shell('sync -f /var/lib/hekafs');
		await cutPower([h1, h2]);
		await restorePower(cluster, servers, async host => {
			const read = await host.exec(['sh', '-c', `cd ${ROOT}/d && find . -type f -exec cat {} +`]);
			t.is(read.stderr, '', `every name can be read on ${host.name}`);
		});
	},
);
