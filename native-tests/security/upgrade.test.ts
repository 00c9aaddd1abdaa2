/** Upgrades real installations of version 0.2 with the package's postinst and the commands in docs/INSTALL.md. */
import {createHash} from 'node:crypto';
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {listBrickContent, ROOT, SENTINELS, type Status, waitForSentinel} from '../support/cluster.ts';
import {readDocumentedCommands, findMissingLine, recordExecution} from '../support/documented.ts';
import {type Host} from '../support/lab-host.ts';
import {Lab} from '../support/lab.ts';
import {buildOldCommit, provideOldCommit} from '../support/old-build.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const REQUIREMENTS = [...LAB, 'gluster'] as const;
const JOIN_COMMANDS = /hfs_config token.*hfs_config join TOKEN/s;
// Only the JSON output is stable across versions.
const HISTORY = 'hfs_config history app/app.conf --json';
const LOG_TEXT = 'hfs_config log --path app/app.conf';
const LOG = `${LOG_TEXT} --json`;

let building: Promise<string> | undefined;
const oldBuild = async (): Promise<string> =>
	(building ??= mkdtemp(join(tmpdir(), 'hekafs-0.2-')).then(async directory => {
		await provideOldCommit();
		await buildOldCommit(directory);
		return directory;
	}));
test.after.always(async () => building && rm(await building, {recursive: true}));

/** Runs a line of shell with the host's installed commands. @returns Standard output and standard error. */
const sh = async (host: Host, line: string): Promise<string> =>
	host.shell(`set -e; exec 2>&1; PATH=/usr/sbin:/usr/bin:$PATH; ${line}`);

/** Replaces the programs at the paths that the Debian package uses. */
const unpack = async (host: Host, build: string): Promise<void> => {
	await host.shell(
		`set -e
		rm -rf /usr/lib/hekafs /usr/sbin/hekafsd /usr/bin/hfs_config
		mkdir -p /usr/lib/hekafs/dist
		cd /usr/lib/hekafs
		cp -r "$1/dist/bin" dist/
		cp "$1/package.json" .
		ln -s "$1/node_modules" .
		ln -s /bin/true etckeeper-ignore
		wrap() { printf '#!/bin/sh\\nexec "%s" /usr/lib/hekafs/dist/bin/%s "$@"\\n' "$1" "$2" >"$3"; chmod 755 "$3"; }
		wrap "$2" hekafsd.js /usr/sbin/hekafsd
		wrap "$2" hfs-config.js /usr/bin/hfs_config`,
		[build, process.execPath],
	);
};

const startOldVersion = async (host: Host): Promise<void> => {
	await host.shell(
		'mkdir /run/upper /run/work && mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr',
	);
	await unpack(host, await oldBuild());
	await sh(host, 'hekafsd --daemonize');
};

const postinst = async (host: Host): Promise<string> =>
	sh(host, `sh '${repositoryPath}/packaging/debian/hekafs.postinst' configure 0.2.0`);

/** Reads the status file of either version, whose parsers reject each other's reports. 0.2 calls the mirror `copy`. */
const readStatusFile = async (
	host: Host,
): Promise<
	Omit<Status, 'mirror'> & {version: string} & Partial<Record<'copy' | 'mirror', {complete: boolean} | null>>
> => JSON.parse(await host.readFile(`${SENTINELS}/status`)) as Awaited<ReturnType<typeof readStatusFile>>;

const waitForReason = async (host: Host, code: string, text: RegExp): Promise<void> => {
	await waitFor(
		async () => {
			const {reasons} = await readStatusFile(host);
			if (reasons.some(reason => reason.code === code && text.test(`${reason.text} ${reason.remedy}`)))
				return true;
			throw new Error(JSON.stringify(reasons));
		},
		{what: `${host.name} reports ${code}`, intervalMs: 200},
	);
};

/** Waits until the mirror on disk holds a file with this text. */
const waitUntilMirrored = async (host: Host, text: string): Promise<void> => {
	await waitFor(
		async () => {
			if ((await host.exec(['grep', '-rqF', text, '/var/lib/hekafs/copy'])).exitCode !== 0) return false;
			const {mirror, copy} = await readStatusFile(host);
			return (mirror ?? copy)?.complete === true;
		},
		{what: `the mirror of ${host.name} has '${text}'`, intervalMs: 200},
	);
};

/** Returns the history's ID for a content: the first digits of its SHA-256. */
const computeVersionId = (content: string): string =>
	createHash('sha256').update(content).digest('hex').slice(0, 12);

/** Writes the file, and waits until history and log have recorded that. */
const writeVersion = async (host: Host, content: string): Promise<void> => {
	await waitForSentinel(host, 'healthy', true);
	await host.writeFile(`${ROOT}/app/app.conf`, content);
	await waitFor(
		async () =>
			(await sh(host, HISTORY)).includes(computeVersionId(content)) &&
			new RegExp(` ${host.name} .* write `).test(await sh(host, LOG_TEXT)),
		{what: `${host.name} records its write`},
	);
};

const daemonPid = async (host: Host): Promise<string> => host.readFile('/run/hekafs/hekafsd.pid');

/** Bricks, private mounts and self-heal daemons. */
const glusterPids = (host: Host): number[] => host.processes('--process-name').map(({pid}) => pid);

/**
 * Installs this build, and waits until no GlusterFS process of version 0.2 is left.
 * @returns What postinst printed, and whether it reloaded hekafsd instead of restarting it.
 */
const upgrade = async (host: Host): Promise<{printed: string; reloaded: boolean}> => {
	const [pid, clearText] = [await daemonPid(host), glusterPids(host)];
	await unpack(host, repositoryPath);
	const printed = await postinst(host);
	await waitFor(() => !glusterPids(host).some(each => clearText.includes(each)), {
		what: `the GlusterFS processes of version 0.2 have exited on ${host.name}`,
	});
	return {printed, reloaded: (await daemonPid(host)) === pid};
};

const assertReadOnly = async (t: ExecutionContext, host: Host): Promise<void> => {
	t.is(await host.readFile(`${ROOT}/app/app.conf`), 'third version\n');
	t.regex((await host.exec(['touch', `${ROOT}/refused`])).stderr, /Read-only file system/);
};

/** Names, types, modes, owners, link targets and contents of the test's files. */
const listTree = async (host: Host): Promise<string> =>
	sh(
		host,
		`cd ${ROOT}/app; find . -printf '%y %m %U %G %p %l\\n' | sort; find . -type f -exec md5sum {} + | sort`,
	);

nativeTest(REQUIREMENTS, 'three servers upgrade from 0.2 without losing files, history or log', async t => {
	await using lab = await Lab.up(3, {glusterd: true});
	const {hosts} = lab;
	const [h1, h2, h3] = hosts as [Host, Host, Host];
	await Promise.all(hosts.map(startOldVersion));
	await sh(h1, 'hfs_config serve; hfs_config init');
	for (const host of [h2, h3]) {
		await waitForSentinel(host, 'healthy', true);
		await sh(host, 'hfs_config serve');
	}
	await sh(
		h1,
		`mkdir ${ROOT}/app; cd ${ROOT}/app; echo key >key; chmod 600 key; chown 7:8 key; ln -s key link`,
	);
	for (const [i, version] of ['first', 'second', 'third'].entries())
		await writeVersion(hosts[i]!, `${version} version\n`);
	for (const host of hosts) await waitUntilMirrored(host, 'third version');
	const [history, log] = [await sh(h3, HISTORY), await sh(h3, LOG)];
	const logText = await sh(h3, LOG_TEXT);
	for (const {name} of hosts) t.regex(logText, new RegExp(` ${name} .* write `));

	// One node first: it is fenced off, and the majority of version 0.2 continues without it.
	const first = await upgrade(h1);
	t.true(first.reloaded);
	t.regex(first.printed, JOIN_COMMANDS);
	await waitForReason(h1, 'not-joined', JOIN_COMMANDS);
	await assertReadOnly(t, h1);
	await waitForReason(h2, 'server-down', /h1/);
	await h2.writeFile(`${ROOT}/app/late.conf`, 'written without h1\n');
	const tree = await listTree(h2);

	// A node with a keyring still does not talk to version 0.2.
	await sh(h1, 'hfs_config token');
	await waitForReason(h1, 'peer-untrusted', /h2.* runs HekaFS 0\.2/);
	await assertReadOnly(t, h1);

	t.regex((await upgrade(h2)).printed, JOIN_COMMANDS);
	await waitForReason(h3, 'peer-unreachable', /format/);
	await assertReadOnly(t, h3);
	// Version 0.2 refuses a reload without a quorum. postinst would retry for a minute, and then restart it like this.
	h3.signal(Number(await daemonPid(h3)), 'SIGTERM');
	await waitFor(() => h3.processes('/usr/lib/hekafs/').length === 0, {what: 'hekafsd has exited on h3'});
	t.deepEqual(glusterPids(h3), []);
	await unpack(h3, repositoryPath);
	await sh(h3, 'hekafsd --daemonize');
	await waitForReason(h3, 'not-joined', JOIN_COMMANDS);
	for (const host of [h2, h3]) await assertReadOnly(t, host);

	const commands = readDocumentedCommands('docs/INSTALL.md').filter(
		({heading}) => heading === 'Upgrade from 0.2',
	);
	let token = '';
	for (const each of commands) {
		const {host, command, shown} = each;
		const output = await sh(
			hosts.find(({name}) => name === host)!,
			command.replace('TOKEN', token),
		);
		recordExecution(each);
		t.is(findMissingLine(shown, output), null, `${command}\n${output}`);
		if (command === 'hfs_config token') token = output.trim();
	}

	for (const host of hosts) {
		await waitForSentinel(host, 'healthy', true);
		t.is(await listTree(host), tree);
		t.is(await sh(host, HISTORY), history);
		t.is(await sh(host, LOG), log);
		await host.writeFile(`${ROOT}/from-${host.name}`, 'written after the upgrade\n');
	}
	t.is(
		await sh(h2, `hfs_config show app/app.conf@${computeVersionId('first version\n')}`),
		'first version\n',
	);
	await waitFor(async () => new Set(await Promise.all(hosts.map(listBrickContent))).size === 1, {
		what: 'the bricks are identical',
		intervalMs: 500,
	});
});

nativeTest(
	REQUIREMENTS,
	'a single server upgrades from 0.2 without a command, once `tls` is deleted from its settings',
	async t => {
		await using lab = await Lab.up(1, {glusterd: true});
		const host = lab.host(1);
		await host.writeFile('/etc/hekafs.conf', '');
		await startOldVersion(host);
		await sh(host, `hfs_config serve; hfs_config init; echo before >${ROOT}/app.conf`);

		await host.writeFile('/etc/hekafs.conf', 'tls = /etc/hekafs.tls\n');
		await unpack(host, repositoryPath);
		t.regex(await postinst(host), /hekafs\.conf:1: the setting 'tls' was removed .* Delete this line/);
		t.is((await readStatusFile(host)).version, '0.2.0');

		await host.writeFile('/etc/hekafs.conf', '');
		t.deepEqual(await upgrade(host), {printed: '', reloaded: true});
		await waitForSentinel(host, 'healthy', true);
		t.is(await sh(host, `echo after >>${ROOT}/app.conf; cat ${ROOT}/app.conf`), 'before\nafter\n');
	},
);
