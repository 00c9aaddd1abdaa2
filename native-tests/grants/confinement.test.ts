/** What the key of a grant can reach on a config server, and what it outlives. */
import {fileURLToPath} from 'node:url';
import {ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {HFS_CONFIG} from '../support/cluster/grants.ts';
import {listMirroredTree, makeVariedTree, waitForReasonLine} from '../support/cluster/recovery.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const HOLDER = fileURLToPath(new URL('../support/clients/holder.js', import.meta.url));
const oneServer = sharedCluster(1, 1);

/** Returns the environment of its holder. */
const createGrant = async (
	host: Host,
	...args: readonly string[]
): Promise<{env: Record<string, string>}> => {
	const {stdout} = await host.hfs(['grant', 'redeem'], {
		input: await runHfsConfig(host, 'grant', 'create', ...args),
	});
	return {env: {HEKAFS_GRANT: stdout}};
};

nativeTest(NEEDS, 'no request under a grant reveals or changes anything outside it', async t => {
	const cluster = await oneServer(t);
	const host = cluster.host(1);
	const hook = '#!/bin/sh\n# hekafs-paths: HIDDEN/**\n# hekafs-delay: 0\n';
	await host.shell('cat >/run/hook && install -D /run/hook /etc/hekafs.d/hooks.d/reload', [], {input: hook});
	await cluster.daemon(host).waitForOutput(/hook reload loaded/);
	await createGrant(host, 'HIDDEN', '--deploy', 'HIDDEN');
	const holder = await createGrant(
		host,
		'tenant',
		'--deploy',
		't/in',
		'--read',
		't/in',
		'--read',
		`${ROOT}/top/`,
	);
	for (const seed of bySize({small: [1], full: [1, 2, 3]})) {
		const argv = [process.execPath, HOLDER, String(seed), String(bySize({small: 60, full: 600}))];
		const {exitCode, stdout, stderr} = await host.exec(argv, {...holder, timeoutMs: 600_000});
		t.is(exitCode, 0, `seed ${seed}: ${stderr}`);
		t.log(stdout);
	}
});

nativeTest(
	NEEDS,
	'a grant and a revocation outlive a new key of the server, and a recovery from a mirror',
	async t => {
		const cluster = await oneServer(t);
		const host = cluster.host(1);
		await makeVariedTree(host);
		const [kept, revoked] = [
			await createGrant(host, 'kept', '--read', 'tenants'),
			await createGrant(host, 'gone', '--read', 'tenants'),
		];
		await runHfsConfig(host, 'grant', 'revoke', 'gone');
		await using dead = await host.spawn([...HFS_CONFIG, 'follow', '/srv/dead'], kept.env);
		await dead.waitForOutput(/following/);
		dead.signal('SIGKILL');
		await runHfsConfig(host, 'rotate-key');
		await listMirroredTree([host]);
		await stopHekafsd(cluster.daemon(host));
		await host.shell('rm -r /var/lib/hekafs/bricks');
		await cluster.start(host);
		await waitForReasonLine(host, 'brick-down');
		await runHfsConfig(host, 'recover', '--yes');
		await waitForSentinel(host, 'healthy', true);
		t.regex(await runHfsConfig(host, 'status'), /^kept@h1 +gone /m);
		const fetched = await host.hfs(['follow', '/srv/copy', '--once'], kept);
		t.is(await host.readFile('/srv/copy/tenants/acme/uid'), 'one\n', fetched.stderr);
		t.regex((await host.hfs(['log'], revoked)).stderr, /the grant gone was revoked/);
		t.is(await host.shell('ls /var/lib/hekafs/bricks/*/.hekafs/grants | grep -c revoke'), '1\n');
		t.regex(
			await runHfsConfig(host, 'log'),
			/-- create grant gone by \S+@h1: read tenants\n[^]*-- revoke grant gone by/,
		);
		t.regex(
			await runHfsConfig(host, 'grant', 'list', '--all'),
			/^kept +active .* ago, h1 .*\ngone +revoked .*never$/m,
		);
	},
);
