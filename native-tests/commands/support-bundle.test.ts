/**
 * `hfs_config support-bundle` collects diagnostics and omits secrets, which this test plants in and near every source
 * it reads.
 */
import {Cluster, runHfsConfig, ROOT} from '../support/cluster/cluster.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

/** Each secret is planted in one place, so a leaked value identifies its source. */
const PLANTED = {
	content: 'planted-content-4711',
	name: 'planted-name',
	blank: 'after-the-blank',
	newline: 'after-the-newline',
	environment: 'planted-environment',
	own: 'planted-own-environment',
	comment: 'planted-comment',
	key: 'planted-key-value',
	token: 'planted-token',
	bearer: 'planted-bearer',
	argument: 'planted-argument',
	retired: 'planted-retired',
	refused: 'planted-refusal',
	output: 'planted-output',
} as const;

const GLUSTER_LOG = [
	`[2026-01-02 03:04:05.000001 +0000] W [MSGID: 114031] [client-rpc-fops_v2.c:2628:client4_0_lookup_cbk] 0-cfs-1: remote operation failed. [{path=/${PLANTED.name}/a ${PLANTED.blank}.conf}, {gfid=00000000-0000-0000-0000-000000000000}, {errno=2}, {error=No such file or directory}]`,
	`[2026-01-02 03:04:05.000002 +0000] E [MSGID: 113001] [posix.c:1:posix_open] 0-posix: open on BRICK/${PLANTED.name}/x failed`,
	`[2026-01-02 03:04:05.000003 +0000] I [MSGID: 0] [afr.c:1:heal] 0-afr: <gfid:11111111-2222-4333-8444-555555555555>/${PLANTED.name}`,
	`${PLANTED.newline} is the rest of a name`,
	`[2026-01-02 03:04:05.000004 +0000] I [x.c:1:x] 0-x: token=${PLANTED.token} Authorization: Bearer ${PLANTED.bearer}`,
	'[2026-01-02 03:04:05.000005 +0000] I [x.c:1:x] 0-x: a line that stays',
	'',
].join('\n');

/** A validator that quotes the rejected content, and a hook that prints the changed paths. */
const PLUGINS = `mkdir -p /etc/hekafs.d/hooks.d && cd /etc/hekafs.d
printf '#!/bin/sh\n# hekafs-paths: ${PLANTED.name}/*.json\necho "not ${PLANTED.refused}"; exit 1\n' > json
printf '#!/bin/sh\n# hekafs-paths: ${PLANTED.name}/**\necho ${PLANTED.output}; tr "\\0" " "; exit 1\n' > hooks.d/reload
chmod 755 . json hooks.d hooks.d/reload`;

nativeTest(
	NEEDS,
	'a support bundle has diagnostics and no secrets, with or without a running hekafsd',
	async t => {
		await using cluster = await Cluster.startServing(1, 1, {env: {DB_PASSWORD: PLANTED.environment}});
		const h1 = cluster.host(1);
		await h1.shell(
			`mkdir ${ROOT}/${PLANTED.name} && echo ${PLANTED.content} > "${ROOT}/${PLANTED.name}/a ${PLANTED.blank}.conf"`,
		);
		await h1.shell(PLUGINS);
		const waitForLog = async (text: string): Promise<void> => {
			await waitFor(() => cluster.daemon(h1).output().includes(text), {
				what: `hekafsd logs ${text}`,
			});
		};
		await waitForLog('validator json loaded for');
		t.not((await h1.exec(['cp', '/etc/hostname', `${ROOT}/${PLANTED.name}/x.json`])).exitCode, 0);
		await waitForLog(`refused ${PLANTED.name}/x.json`);
		await waitForLog(`hook reload output: ${PLANTED.output}`);
		await h1.shell('cat >> /var/log/hekafs/hekafsd.log', [], {input: cluster.daemon(h1).output()});
		await runHfsConfig(h1, 'history', `${PLANTED.name}/a ${PLANTED.blank}.conf`).catch(() => '');
		await h1.shell(
			`mkdir -p /var/lib/hekafs/retired/old && echo ${PLANTED.retired} > /var/lib/hekafs/retired/old/${PLANTED.name}; brick=$(echo /var/lib/hekafs/bricks/*); sed "s!BRICK!$brick!" >> /var/log/hekafs/client.log`,
			[],
			{input: GLUSTER_LOG},
		);
		await h1.shell(
			`printf '# the password is ${PLANTED.comment}\\npasswort = ${PLANTED.key}\\nwrite-wait = ${PLANTED.key}\\n' > /etc/hekafs.conf`,
		);
		await using argument = await h1.spawn(['sh', '-c', 'sleep 1000', PLANTED.argument]);
		const token = (await runHfsConfig(h1, 'token')).trim();
		const pem = await h1.readFile('/var/lib/hekafs/node.pem');
		const keyLines = /PRIVATE KEY-----\n([^]+?)\n-----END/.exec(pem)![1]!.split('\n');
		// Simulates the token and the key leaking into a log.
		await h1.shell('cat >> /var/log/hekafs/hekafsd.log', [], {
			input: [token, pem].map(text => `2026-01-02T03:04:05.000Z hekafsd: ${text}\n`).join(''),
		});
		t.true(argument.running());

		const bundle = async (file: string): Promise<string> => {
			const {exitCode, stdout, stderr} = await h1.hfs(['support-bundle', file, '--json'], {
				timeoutMs: 240_000,
				env: {HEKAFS_RUN: '/run/hekafs', OTHER_TOKEN: PLANTED.own},
			});
			t.is(exitCode, 0, stderr);
			t.is(await h1.shell('stat -c "%a %U" "$1"', [file]), '600 root\n');
			await h1.shell('mkdir -p "$1.d" && tar -xzf "$1" -C "$1.d" --strip-components=1', [file]);
			for (const text of [...Object.values(PLANTED), token.slice(-40), ...keyLines])
				t.is((await h1.exec(['grep', '-rlF', '--', text, `${file}.d`])).stdout, '', text);
			return stdout;
		};
		const inside = JSON.parse(await bundle('/srv/one.tar.gz')) as {
			inside: ReadonlyArray<{name: string}>;
			leftOut: ReadonlyArray<{what: string}>;
		};
		const names = inside.inside.map(({name}) => name);
		for (const name of [
			'doctor.json',
			'status.json',
			'settings.txt',
			'versions.txt',
			'mounts.txt',
			'ports.txt',
			'volfiles.txt',
			'state/state.json',
			'filesystem/set',
			'logs/client.log',
			'logs/brick.log',
			'logs/hekafsd.log',
			'logs/glusterd.log',
		])
			t.true(names.includes(name), name);
		t.true(inside.leftOut.some(({what}) => what === 'the private key of this node'));
		const log = await h1.readFile('/srv/one.tar.gz.d/logs/client.log');
		t.regex(log, /remote operation failed.*‹path› .*\{errno=2\} \{error=No such file or directory\}/);
		t.regex(log, /a line that stays/);
		t.regex(await h1.readFile('/srv/one.tar.gz.d/logs/hekafsd.log'), /gate open: healthy[^]*refused ‹path›/);
		t.regex(await h1.readFile('/srv/one.tar.gz.d/volfiles.txt'), /protocol\/client/);
		t.regex(await h1.readFile('/srv/one.tar.gz.d/status.json'), /"mountpoint": "\/etc\/hekafs"/);
		t.regex(await h1.readFile('/srv/one.tar.gz.d/tasks.json'), /"poll the other nodes",\s+"runs": [1-9]/);
		t.regex(await h1.readFile('/srv/one.tar.gz.d/CONTENTS.txt'), /^Excluded:$/m);

		const again = await h1.hfs(['support-bundle', '/srv/one.tar.gz'], {timeoutMs: 240_000});
		t.is(again.exitCode, 6);
		t.regex(again.stderr, /already exists/);

		cluster.daemon(h1).signal('SIGKILL');
		await cluster.daemon(h1).exited;
		await bundle('/srv/two.tar.gz');
		const {findings} = JSON.parse(await h1.readFile('/srv/two.tar.gz.d/doctor.json')) as {
			findings: ReadonlyArray<{code: string}>;
		};
		t.true(findings.some(({code}) => code === 'hekafsd-down'));
		t.true(await h1.exists('/srv/two.tar.gz.d/filesystem/set'));
	},
);
