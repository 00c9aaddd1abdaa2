/** Servers are down in turn while a heal is stuck, and the admin admits writes, so that two servers each miss changes. */
import assert from 'node:assert/strict';
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {listMirroredTree, listTree, makeVariedTree, waitForReasonLine} from '../support/cluster/recovery.ts';
import {LAB, soakTest} from '../support/requirements.ts';

const NEEDS = [...LAB, 'gluster'] as const;

const INDICES = '/var/lib/hekafs/bricks/*/.glusterfs/indices';
const MISSED = ['missed-by-h1', 'missed-by-h2'];

/** Stops h3 after h1 and h2 have each missed a new file. @returns The listing of the tree without these files. */
const stopInTurns = async (cluster: Cluster): Promise<string> => {
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await makeVariedTree(h3);
	const listing = await listMirroredTree([h1, h2, h3]);
	await stopHekafsd(cluster.daemon(h1));
	await waitForSentinel(h3, 'degraded', true);
	await h3.writeFile(`${ROOT}/missed-by-h1`, '');
	await stopHekafsd(cluster.daemon(h2));
	await waitForReasonLine(h3, 'no-quorum');
	// The heal without h2 starts only after h1 and h3 have both written to their index directories. h1 must write there
	// to start its brick at all, so block h3.
	await h3.shell(`chattr +i ${INDICES}`);
	try {
		await cluster.start(h1);
		assert.match(await waitForReasonLine(h3, 'no-healed-quorum'), /h1 may lack changes, and h2 is down/);
		await assert.rejects(h3.writeFile(`${ROOT}/missed-by-h2`, ''), /Read-only file system/);
		await h3.writeFile('/etc/hekafs.conf', 'write-quorum = connected\n');
		await stopHekafsd(cluster.daemon(h3));
		await cluster.start(h3);
		await waitForSentinel(h3, 'writable', true);
		await h3.writeFile(`${ROOT}/missed-by-h2`, '');
		await stopHekafsd(cluster.daemon(h3));
	} finally {
		await h3.shell(`chattr -i ${INDICES}`);
	}
	await cluster.start(h2);
	return listing;
};

soakTest(
	NEEDS,
	'reason and doctor name the server to start, on a mounted node and on one that has just started',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const original = await stopInTurns(cluster);
		for (const host of [cluster.host(1), cluster.host(2)])
			t.regex(await waitForReasonLine(host, 'server-needed'), /\tStart hekafsd on h3 /);
		const {remedy} = (await runDoctor(cluster.host(1))).findings.find(({code}) => code === 'server-needed')!;
		t.regex(remedy.text, /^Start hekafsd on h3 /);
		await cluster.start(cluster.host(3));
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await cluster.host(1).run(['rm', ...MISSED.map(name => `${ROOT}/${name}`)]);
		for (const host of cluster.lab.hosts) t.is(await listTree(host), original, host.name);
	},
);
