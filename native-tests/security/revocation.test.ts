/** Removal, detach and key rotation on real nodes: a revoked key loses its connections, and no other node notices. */
import {type ExecutionContext} from 'ava';
import {
	Cluster,
	runHfsConfig,
	joinAll,
	ROOT,
	SENTINELS,
	fetchStatus,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {readNodeKey, mountDirectly, fetchPeerStatusCode} from '../support/gluster/direct-mount.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';
import {checkWritersUndisturbed} from '../support/clients/run-writers.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServersAndOneClient = sharedCluster(4, 3);
const getHosts = (cluster: Cluster) => cluster.lab.hosts as [Host, Host, Host, Host];

/** The client ports of a host's connections to the bricks. They change if a connection is ended, which would also drop its locks. */
const listBrickConnections = async (host: Host): Promise<string> =>
	host.shell(`ss -Htnp state established 'dport = :24100' | awk '/glusterfs/ {print $3, $4}' | sort`);

/** Runs the action while a writer works on the host, and asserts that neither the writer nor the host's connections were disturbed. */
const checkUndisturbed = async (
	t: ExecutionContext,
	host: Host,
	action: () => Promise<void>,
): Promise<void> => {
	const before = (await listBrickConnections(host)).split('\n');
	await checkWritersUndisturbed(t, [host], action);
	const after = (await listBrickConnections(host)).split('\n');
	// The mount and the self-heal daemon have three connections each.
	t.true(before.length > 6);
	t.deepEqual(
		before.filter(line => !after.includes(line)),
		[],
	);
};

const waitForRevocation = async (host: Host, cause: string): Promise<void> => {
	const pattern = new RegExp(`^not-joined\\t.*revoked at .*\\(${cause}\\).*hfs_config join`, 'm');
	await waitFor(async () => pattern.test(await host.readFile(`${SENTINELS}/reason`)), {
		what: `${host.name} reports that it was ${cause}`,
	});
};

nativeTest(
	NEEDS,
	'a removed node loses its connections and can do nothing, even without its cooperation',
	async t => {
		const cluster = await threeServersAndOneClient(t);
		const [h1, h2, h3, h4] = getHosts(cluster);
		const [key, token] = [await readNodeKey(h4), (await runHfsConfig(h1, 'token')).trim()];
		const mount = await mountDirectly(h4, h1, 'kept', key);
		await waitFor(async () => mount.canWrite(), {what: 'h4 writes through a mount of its own'});
		cluster.daemon(h4).signal('SIGSTOP');
		await checkUndisturbed(t, h2, async () => {
			t.regex(await runHfsConfig(h3, 'remove', 'h4'), /^Removed h4.* has not erased its copy/);
			await waitFor(async () => (await listBrickConnections(h4)) === '', {
				what: 'h4 has no connection to any brick',
			});
		});
		t.false(await mount.canWrite());
		for (const server of [h1, h2, h3]) t.is(await fetchPeerStatusCode(h4, server, key), '401');
		await h1.writeFile(`${ROOT}/after-removal`, 'new credentials\n');
		cluster.daemon(h4).signal('SIGCONT');
		await waitForRevocation(h4, 'removed');
		t.not((await h4.exec(['cat', `${ROOT}/after-removal`])).exitCode, 0);
		for (const command of [['token'], ['serve'], ['remove', 'h1'], ['rotate-key']])
			t.is((await h4.hfs(command)).exitCode, 6, command[0]);
		t.regex((await h4.hfs(['join', token])).stderr, /a node was removed after it was issued/);
		t.regex(await runHfsConfig(h1, 'log', '--lines', '100000'), / h3 -- remove h4, /);
		t.regex(await runHfsConfig(h1, 'members'), /^h4 +- +removed /m);

		await joinAll(h2, [h4]);
		t.is(await h4.readFile(`${ROOT}/after-removal`), 'new credentials\n');
		t.is(await fetchPeerStatusCode(h4, h1, key), '401', 'it has joined with a new key');
		await h4.run(['umount', '-l', mount.directory]);
		// The mirrors lack the file that this mount has written, which the next test would list but not find.
		await runHfsConfig(h1, 'rescan');
	},
);

nativeTest(
	NEEDS,
	'a removed node erases its mirror and bricks unless told to keep them, and can rejoin',
	async t => {
		const [h1, , , h4] = getHosts(await threeServersAndOneClient(t));
		const findCopies = async (): Promise<string> =>
			h4.shell('cd /var/lib/hekafs; grep -rlsF erased-secret . | sort');
		const waitForMirror = async (): Promise<unknown> =>
			waitFor(async () => h4.exists('/var/lib/hekafs/copy/tree/secret'), {what: 'the mirror has the file'});
		await h1.writeFile(`${ROOT}/secret`, 'erased-secret\n');
		await h4.shell(
			'mkdir -p /var/lib/hekafs/retired/old; echo erased-secret >/var/lib/hekafs/retired/old/secret',
		);
		await waitForMirror();
		t.regex(await runHfsConfig(h1, 'remove', 'h4', '--keep-files'), /It keeps its copy/);
		await waitForRevocation(h4, 'removed');
		t.is(await h4.readFile(`${ROOT}/secret`), 'erased-secret\n');

		const checkErased = async (): Promise<void> => {
			t.regex(await runHfsConfig(h1, 'remove', 'h4'), /It has erased/);
			t.is(await findCopies(), '');
			t.not((await h4.exec(['cat', `${ROOT}/secret`])).exitCode, 0);
			await joinAll(h1, [h4]);
			t.is(await h4.readFile(`${ROOT}/secret`), 'erased-secret\n');
			await waitForMirror();
		};
		// First as a node that knows of its removal, then as a member.
		await checkErased();
		await checkErased();
	},
);

soakTest(
	NEEDS,
	'gluster peer detach revokes the key, and probing the node again does not restore it',
	async t => {
		const [h1, h2, , h4] = getHosts(await threeServersAndOneClient(t));
		const key = await readNodeKey(h4);
		await h1.run(['gluster', '--mode=script', 'peer', 'detach', 'h4']);
		await waitForRevocation(h4, 'detached');
		await waitFor(async () => (await listBrickConnections(h4)) === '', {
			what: 'h4 has no connection to any brick',
		});
		t.regex(await runHfsConfig(h2, 'log'), / -- detach h4, /);
		await h1.run(['gluster', '--mode=script', 'peer', 'probe', 'h4']);
		t.is(await fetchPeerStatusCode(h4, h1, key), '401');
		await waitFor(async () => (await fetchStatus(h4)).members.length === 3, {
			what: 'the glusterd of h4 has its peers again',
		});
		await joinAll(h1, [h4]);
		await h4.writeFile(`${ROOT}/after-detach`, '');
	},
);

soakTest(
	NEEDS,
	'rotation disturbs no writer and cuts off a stolen key; a node that was off for all of it catches up',
	async t => {
		const cluster = await threeServersAndOneClient(t);
		const [h1, h2, h3, h4] = getHosts(cluster);
		await h4.powerOff();
		const thief = await cluster.lab.addHost();
		const stolen = await mountDirectly(thief, h1, 'stolen', await readNodeKey(h2));
		await waitFor(async () => stolen.canWrite(), {what: 'the copied key works'});
		await checkUndisturbed(t, h2, async () => {
			await Promise.all([h1, h2, h3].map(async host => runHfsConfig(host, 'rotate-key')));
			await waitFor(async () => (await listBrickConnections(thief)) === '', {
				what: 'the copied key has no connection',
			});
		});
		t.false(await stolen.canWrite());
		await runHfsConfig(h2, 'remount');
		await thief.powerOff();

		t.regex(await runHfsConfig(h1, 'remove', 'h3'), /Removed h3[^]*Not reached: h4/);
		t.is((await fetchStatus(h1)).set?.servers.length, 2);
		await waitForRevocation(h3, 'removed');
		await cluster.boot(h4);
		await waitForSentinel(h4, 'healthy', true);
		await h4.writeFile(`${ROOT}/caught-up`, '');
		t.is(await fetchPeerStatusCode(h3, h4, await readNodeKey(h3)), '401');
		t.regex(
			await runHfsConfig(h4, 'members'),
			/^h1 +server +up +[0-9a-f]{16} .*\nh2 +server +up +[0-9a-f]{16} .*\nh3 +- +removed /m,
		);
	},
);
