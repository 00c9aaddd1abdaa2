/** Plants faults and checks that `hfs_config doctor` reports exactly those, and that its remedy commands fix them. */
import {type ExecutionContext} from 'ava';
import {Cluster, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {selectOwnFindings} from '../support/cluster/doctor.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {ADMIN_ENV, createAdmin} from '../support/cluster/admin.ts';
import {type Diagnosis} from '../../src/cli/doctor/diagnose.ts';
import {type Finding} from '../../src/cli/doctor/finding.ts';

const NEEDS = [...LAB, 'gluster', 'nft'] as const;
/** Holds wrappers for both programs. It comes first in PATH, like a directory of locally installed programs. */
const BIN = '/srv/bin';
const {PATH} = ADMIN_ENV;
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

const diagnose = async (host: Host): Promise<Diagnosis & {readonly exitCode: number | null}> => {
	const {exitCode, stdout, stderr} = await host.exec(['hfs_config', 'doctor', '--json'], {
		timeoutMs: 150_000,
		env: {PATH},
	});
	if (stdout === '') throw new Error(`no diagnosis: ${stderr}`);
	return {...(JSON.parse(stdout) as Diagnosis), exitCode};
};

/** Waits until the previous faults have no effects left and the doctor has no findings on any node. */
const waitForNoFindings = async (cluster: Cluster): Promise<void> => {
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
	let last: unknown;
	await waitFor(
		async () => {
			const diagnoses = await Promise.all(cluster.lab.hosts.map(diagnose));
			last = diagnoses.flatMap(({findings, unchecked}) => [...findings, ...unchecked]);
			return diagnoses.every(({exitCode}) => exitCode === 0);
		},
		{deadlineMs: 120_000, intervalMs: 500, what: 'the doctor has no findings'},
	).catch((error: unknown) => {
		throw new Error(JSON.stringify(last, null, 1), {cause: error});
	});
};

/** Runs a finding's remedy command in a shell on the node that it names. */
const runRemedy = async (cluster: Cluster, host: Host, {remedy}: Finding): Promise<void> => {
	if (remedy.command === null) throw new Error(`no command: ${remedy.text}`);
	const target = remedy.on === null ? host : cluster.lab.hosts.find(({name}) => name === remedy.on);
	if (target === undefined) throw new Error(`no node ${remedy.on ?? ''}`);
	const {exitCode, stdout, stderr} = await target.exec(['bash'], {
		input: `${remedy.command}\n`,
		env: {PATH},
	});
	if (exitCode !== 0)
		throw new Error(`${remedy.command}\nexited with ${exitCode ?? 'none'}\n${stdout}${stderr}`);
};

/** A finding's code, its subject, and the node of its remedy (null: the node that reported it). */
type Expected = readonly [code: string, subject: RegExp, on: string | null];

/**
 * Asserts that each host reports exactly the expected findings of its own, in order, and that its local remedies resolve all of
 * them.
 */
const checkFindingsAndFix = async (
	t: ExecutionContext,
	cluster: Cluster,
	planted: Readonly<Record<string, readonly Expected[]>>,
): Promise<void> => {
	const diagnoses = await Promise.all(
		Object.entries(planted).map(async ([name, expected]) => {
			const host = cluster.lab.hosts.find(one => one.name === name)!;
			const diagnosis = await diagnose(host);
			const {exitCode, result} = diagnosis;
			const findings = selectOwnFindings(diagnosis);
			t.deepEqual(
				findings.map(({code, remedy}) => [code, remedy.on]),
				expected.map(([code, , on]) => [code, on]),
				`${name}: ${JSON.stringify(findings, null, 1)}`,
			);
			for (const [i, {subject, why}] of findings.entries()) {
				t.regex(subject, expected[i]![1]);
				t.true(why.length > 10);
			}
			t.is(exitCode, result === 'problems' ? 4 : 3);
			return {host, localFindings: findings.filter(({remedy}) => remedy.on === null)};
		}),
	);
	await Promise.all(
		diagnoses.map(async ({host, localFindings}) => {
			for (const one of localFindings) await runRemedy(cluster, host, one);
		}),
	);
	await waitForNoFindings(cluster);
};

/** Independent faults on h1. */
const H1_FAULTS_SCRIPT = `
hfs_config volfile > /srv/vol && mkdir /run/hekafs/gen/99 && glusterfs -p /run/left.pid -f /srv/vol /run/hekafs/gen/99
until mountpoint -q /run/hekafs/gen/99; do sleep 0.1; done; kill -9 $(cat /run/left.pid)
kill -9 $(cat /run/glusterd.pid)
echo "write-wiat = 5" > /etc/hekafs.conf
mount -t tmpfs -o size=40m none /var/log/hekafs && dd if=/dev/zero of=/var/log/hekafs/brick.log.1 bs=1M count=39 2>/dev/null
printf '#!/bin/sh\n[ "$1" = --version ] && echo glusterfs 9.2 || exec /usr/sbin/glusterfs "$@"\n' > ${BIN}/glusterfs; chmod +x ${BIN}/glusterfs
mkdir /run/dev && mount -t tmpfs -o mode=755 none /run/dev && cp -a /dev/null /dev/zero /dev/random /dev/urandom /run/dev && mount --move /run/dev /dev`;

/** Blocks incoming connections to h2's brick. Outgoing connections still work. */
const BLOCK_BRICK_SCRIPT = `nft add table inet filter && nft add chain inet filter input '{ type filter hook input priority 0; policy accept; }' &&
nft add rule inet filter input iifname eth0 tcp dport 24100 drop`;

/** Rejects connections to a running hekafsd with a TCP reset. */
const REJECT_HTTP_SCRIPT = `nft add table inet filter && nft add chain inet filter input '{ type filter hook input priority 0; policy accept; }' &&
nft add rule inet filter input iifname eth0 tcp dport 8080 reject with tcp reset`;

soakTest(NEEDS, 'finds and fixes fourteen faults, planted in four waves', async t => {
	await using cluster = await Cluster.startServing(3, 2, {env: {PATH}});
	for (const host of cluster.lab.hosts) await createAdmin(host);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const uuid2 = (await fetchStatus(h2)).node.uuid;
	await waitForNoFindings(cluster);
	const healthy = await diagnose(h1);
	t.true(healthy.checks.every(({result}) => result === 'passed') && healthy.checks.length >= 14);

	await h1.shell(H1_FAULTS_SCRIPT, [], {env: {PATH}});
	await h3.shell('mkdir -p /var/lib/hekafs/bricks && mount -t ramfs none /var/lib/hekafs/bricks');
	h3.stop(h3.processes('glusterd').find(({argv}) => argv[0]!.endsWith('glusterd'))!.pid);
	cluster.daemon(h3).signal('SIGKILL');
	await cluster.daemon(h3).exited;
	// Its state holder would keep the port open for half a minute.
	for (const {pid} of h3.processes('hekafsd.js')) h3.signal(pid, 'SIGKILL');
	await checkFindingsAndFix(t, cluster, {
		h1: [
			['config-invalid', /^\/etc\/hekafs\.conf:1$/, null],
			['fuse-missing', /^\/dev\/fuse$/, null],
			['disk-full', /^\/var\/log\/hekafs$/, null],
			['glusterfs-shadowed', /^\/srv\/bin\/glusterfs$/, null],
			['glusterd-down', /^h1$/, null],
			['peer-down', UUID, 'h3'],
			['mount-leftover', /^\/run\/hekafs\/gen\/99$/, null],
		],
		h3: [
			['glusterd-down', /^h3$/, null],
			['glusterd-down', UUID, 'h1'],
			['hekafsd-down', /^h3$/, null],
			['glusterfs-differs', UUID, 'h1'],
			['no-trusted-xattrs', /^\/var\/lib\/hekafs\/bricks$/, null],
		],
	});
	await h1.shell('umount -l /dev; umount -l /var/log/hekafs');

	await h2.shell(BLOCK_BRICK_SCRIPT, [], {env: {PATH}});
	// sed -i would replace the file, which is bind-mounted into the host's /etc.
	await h1.shell('grep -v " h3$" /etc/hosts > /srv/hosts; cat /srv/hosts > /etc/hosts');
	await h3.run(['ip', 'route', 'add', 'blackhole', `${h1.address}/32`]);
	await Promise.all([h1, h3].map(async host => waitForSentinel(host, 'healthy', false)));
	const blocked = ['port-blocked', new RegExp(`^${uuid2}:24100$`)] as const;
	await checkFindingsAndFix(t, cluster, {
		h1: [
			['name-unresolved', /^h3$/, null],
			[...blocked, 'h2'],
		],
		h2: [[...blocked, null]],
		h3: [
			['route-blocked', UUID, null],
			[...blocked, 'h2'],
		],
	});

	const foreign = '12345678-1234-4234-8234-123456789abc';
	await h1.shell(
		`d=$(mktemp -d) && hfs_config volfile > /srv/vol && glusterfs -f /srv/vol $d && until [ -d $d/.hekafs/markers ]; do sleep 0.1; done
		cd $d/.hekafs/markers && sed s/$1/$2/ $1 > $2 && rm $1; cd /; umount $d; rmdir $d`,
		[uuid2, foreign],
		{env: {PATH}},
	);
	await waitForSentinel(h1, 'writable', false);
	const {findings, exitCode} = await diagnose(h3);
	t.is(exitCode, 4);
	for (const [code, marker] of [
		['marker-foreign', foreign],
		['marker-missing', uuid2],
	]) {
		const {subject, remedy} = findings.find(one => one.code === code)!;
		t.is(subject, marker!);
		const [mount, repair] = [...remedy.text.matchAll(/`([^`]+)`/g)].map(([, command]) => command!);
		await h3.shell(
			`${mount!} && until [ -d /mnt/.hekafs/markers ]; do sleep 0.1; done && (cd /mnt && ${repair!}) && umount /mnt`,
			[],
			{env: {PATH}},
		);
	}
	await waitForNoFindings(cluster);

	const rejected = ['port-blocked', new RegExp(`^${(await fetchStatus(h1)).node.uuid}:8080$`)] as const;
	await h1.shell(REJECT_HTTP_SCRIPT, [], {env: {PATH}});
	await checkFindingsAndFix(t, cluster, {h1: [[...rejected, null]], h2: [[...rejected, 'h1']]});
});
