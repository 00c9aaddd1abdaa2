/** Runs the guides verbatim on three nodes: setup, operation, loss of servers, recovery and migration. */
import {type ExecutionContext} from 'ava';
import {startAdminLab, type Admin, type AdminLab} from '../support/cluster/admin.ts';
import {SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {
	checkCommands,
	checkDocumentSection,
	runDocumentSection,
} from '../support/documents/run-documented.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';
import {runNginxGuides} from './nginx-guides.ts';

const CHANGES = 'docs/guides/CHANGES.md';
const MONITORING = 'docs/guides/MONITORING.md';
const NODES = 'docs/guides/NODES.md';
const RECOVERY = 'docs/guides/RECOVERY.md';
const TROUBLESHOOTING = 'docs/guides/TROUBLESHOOTING.md';
const MIGRATING = 'docs/guides/MIGRATING.md';
const STOP = 'kill $(cat /run/hekafs/hekafsd.pid); while [ -e /run/hekafs/control.sock ]; do sleep 0.1; done';

/** Runs a line that must succeed. */
const bash = async (t: ExecutionContext, admin: Admin, line: string): Promise<string> => {
	const {exitCode, stdout, stderr} = await admin.bash(line);
	t.is(exitCode, 0, `${admin.host.name}# ${line}\n${stdout}${stderr}`);
	return stdout;
};

const waitInShell = (t: ExecutionContext, admin: Admin, condition: string): Promise<string> =>
	bash(t, admin, `sh -c 'until ${condition}; do sleep 0.2; done'`);

/** Runs the sections of the guides that leave a healthy cluster unchanged. */
const runReadOnlySections = async (t: ExecutionContext, h1: Admin): Promise<void> => {
	t.regex(await runDocumentSection(t, h1, TROUBLESHOOTING, 'Troubleshooting'), /All \d+ checks passed/);
	await bash(t, h1, 'mkdir /srv/backup');
	await runDocumentSection(t, h1, RECOVERY, 'Backups', {
		'2026-11-27': '$(date +%F)',
		'--delete              #': '--delete --yes #',
	});
	t.regex(await runDocumentSection(t, h1, TROUBLESHOOTING, 'Repair by hand'), /markers/);
	const listTree = 'cd /etc/hekafs && find . -path ./.hekafs -prune -o -printf "%p %y %m %U\\n" | sort';
	const [tree, at] = [await bash(t, h1, listTree), new Date().toISOString()];
	await bash(t, h1, 'rm -r /etc/hekafs/tenants');
	await runDocumentSection(t, h1, CHANGES, 'Undoing changes', {
		"'10 minutes ago'            # confirm": `${at} --yes # confirm`,
		"'10 minutes ago'": at,
	});
	t.is(await bash(t, h1, listTree), tree);
	const history = await bash(t, h1, 'hfs_config history tenants/acme/uid --json | head -n 1');
	const {version} = JSON.parse(history) as {version: string};
	// diff exits with 1 if there is a difference, like diff(1).
	await runDocumentSection(t, h1, CHANGES, 'Restoring a file', {
		'tenants/XYZZY/uid_range': 'tenants/acme/uid',
		'tenants/XYZZY': 'tenants/acme',
		'3f2a ': `${version.slice(0, 8)} || true `,
	});
	t.regex(await runDocumentSection(t, h1, CHANGES, 'Who changed what', {' -f ': ' '}), /tenants\/acme\/uid/);
	t.regex(await runDocumentSection(t, h1, TROUBLESHOOTING, 'Asking for help'), /Excluded:/);
	t.regex(await runDocumentSection(t, h1, MONITORING, 'Health checks'), /hekafs_gate_open 1/);
	await bash(t, h1, 'mkdir -p /etc/hekafs.d');
	await checkDocumentSection(t, h1, 'docs/guides/PLUGINS.md', 'Two validators', {
		'/usr/share/doc/hekafs/examples': '$EXAMPLES',
		// The plugin directory is polled every second.
		'hfs_config plugins': `sh -c 'until hfs_config plugins | grep syntax; do sleep 0.2; done'`,
	});
	await bash(t, h1, 'rm -r /etc/hekafs.d/* /tmp/x');
	await runDocumentSection(t, h1, TROUBLESHOOTING, 'Local backend');
	await bash(t, h1, 'test -e /mnt/config/.hekafs/writable && kill $(cat /run/local/hekafsd.pid)');
	// As described in TROUBLESHOOTING.md under "By symptom".
	await waitInShell(t, h1, 'chattr -i /mnt/config && rmdir /mnt/config');
};

/** Runs the session in README.md, for which two servers stop and start again. */
const runReadme = async (t: ExecutionContext, admins: AdminLab): Promise<void> => {
	const shown = readDocumentedCommands('README.md').filter(({heading}) => heading === 'In use');
	t.is(shown.length, 4, 'a write, a read, a refused write, the reason');
	// A non-interactive shell would add the line number to its error messages.
	const getInteractiveAdmin = (name: string | null): Admin => {
		const admin = admins.on(name ?? 'h1');
		return {...admin, bash: async line => admin.bash(`bash -ic '${line}'`)};
	};
	const stopped = [admins.on('h2'), admins.on('h3')];
	await checkCommands(t, shown.slice(0, 2), getInteractiveAdmin);
	for (const admin of stopped) await bash(t, admin, STOP);
	await waitInShell(t, admins.on('h1'), `grep -q no-quorum ${SENTINELS}/reason`);
	await checkCommands(t, shown.slice(2), getInteractiveAdmin);
	for (const admin of stopped) await bash(t, admin, 'hekafsd --daemonize');
	for (const host of admins.lab.hosts) await waitForSentinel(host, 'healthy', true);
};

/** Joins h3 through h1. */
const joinH3 = async (t: ExecutionContext, h1: Admin, h3: Admin): Promise<void> => {
	const commands = readDocumentedCommands(NODES).filter(({heading}) => heading === 'Adding a node');
	t.true(commands.length > 0);
	await checkCommands(t, commands, name => (name === 'h3' ? h3 : h1));
};

/** The config server h3 returns to a revoked key or loses a file of its credentials, and joins again. */
const loseKeys = async (t: ExecutionContext, h1: Admin, h3: Admin): Promise<void> => {
	const recoverFrom = async (damage: string): Promise<void> => {
		await bash(t, h3, `${STOP}; cd /var/lib/hekafs && ${damage} && cd / && hekafsd --daemonize`);
		await waitInShell(t, h3, `grep -q not-joined ${SENTINELS}/reason`);
		await joinH3(t, h1, h3);
		for (const admin of [h3, h1]) await waitInShell(t, admin, `test -e ${SENTINELS}/healthy`);
	};
	await bash(t, h3, 'cp -p /var/lib/hekafs/{node.pem,keyring.json} ~');
	await runDocumentSection(t, h3, NODES, 'Rotating a key');
	await recoverFrom('mv ~/node.pem ~/keyring.json .');
	for (const file of bySize({small: [], full: ['node.pem', 'keyring.json']})) await recoverFrom(`rm ${file}`);
};

/** Servers retire, die and return, until h1 is lost as the first of two. */
const changeServers = async (t: ExecutionContext, h1: Admin, h3: Admin): Promise<void> => {
	await runDocumentSection(t, h3, NODES, 'Removing a server');
	t.regex(await runDocumentSection(t, h1, NODES, 'Removing a node', {NODE: 'h3'}), /^h3 +- +removed/m);
	await waitInShell(t, h3, `grep -q not-joined ${SENTINELS}/reason`);
	await joinH3(t, h1, h3);
	await runDocumentSection(t, h3, NODES, 'Adding a server');
	await waitInShell(t, h1, `test -e ${SENTINELS}/healthy`);
	await bash(t, h3, STOP);
	await waitInShell(t, h1, `grep -q server-down ${SENTINELS}/reason`);
	await runDocumentSection(t, h1, NODES, 'A dead server', {NODE: 'h3'});
	// Starts hekafsd with the documented command for verbose logging.
	t.regex(await runDocumentSection(t, h3, TROUBLESHOOTING, 'Logs'), /gate/);
	await waitInShell(t, h3, `test -e ${SENTINELS}/healthy`);
	await bash(t, h1, STOP);
};

/** Recovers without h1, the first of two servers, then migrates an old directory into the filesystem. */
const recoverAndMigrate = async (t: ExecutionContext, h2: Admin, h3: Admin): Promise<void> => {
	for (const admin of [h2, h3]) await waitInShell(t, admin, `grep -q no-quorum ${SENTINELS}/reason`);
	const before = await bash(t, h2, 'cat /etc/hekafs/tenants/acme/uid');
	await runDocumentSection(t, h2, RECOVERY, 'Recovering a cluster', {'recover ': 'recover --yes '});
	await waitInShell(t, h3, `test -e ${SENTINELS}/writable`);
	for (const admin of [h2, h3]) t.is(await bash(t, admin, 'cat /etc/hekafs/tenants/acme/uid'), before);
	await bash(t, h2, 'hfs_config remove h1');
	await bash(t, h2, 'mkdir /srv/old-config; echo kept > /srv/old-config/a.conf');
	await runDocumentSection(t, h2, MIGRATING, '1. Import the files');
	await runDocumentSection(t, h2, MIGRATING, '2. Redirect programs');
	t.is(await bash(t, h2, 'cat /srv/old-config/a.conf'), 'kept\n');
};

nativeTest([...LAB, 'gluster', 'age', 'nginx'], 'the commands in the guides work as documented', async t => {
	await using admins = await startAdminLab(3);
	const [h1, h2, h3] = [admins.on('h1'), admins.on('h2'), admins.on('h3')];
	try {
		await checkCommands(t, readDocumentedCommands('docs/guides/SETUP.md'), name => admins.on(name!));
		await bash(t, h1, 'cd /etc/hekafs/tenants && mkdir acme && echo 10000 >acme/uid');
		await bash(t, h2, 'echo 20000 >/etc/hekafs/tenants/acme/uid');
		for (const host of admins.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await runReadme(t, admins);
		await runReadOnlySections(t, h1);
		await runNginxGuides(t, [h1, h2, h3]);
		await loseKeys(t, h1, h3);
		await changeServers(t, h1, h3);
		if (HAS_SOAK_TESTS) await recoverAndMigrate(t, h2, h3);
	} catch (error) {
		for (const admin of [h1, h2, h3])
			t.log(admin.host.name, (await admin.bash('tail -n 60 /var/log/hekafs/hekafsd.log')).stdout);
		throw error;
	}
});
