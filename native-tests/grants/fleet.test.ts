/** Runs the guide to templates with a real HAProxy, and then checks that each view of the fleet shows its faults. */
import {type Admin, ADMIN_ENV, createAdmin} from '../support/cluster/admin.ts';
import {Cluster, waitForSentinel} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const GUIDE = readDocumentedCommands('docs/guides/TEMPLATES.md');
const FOLLOWER_PID = `$(pgrep -o -f 'hfs.config.* follo[w]')`;

nativeTest(
	[...LAB, 'gluster', 'haproxy'],
	'the guide to templates works, and every view shows a dead follower and a full disk, also after restarts',
	async t => {
		await using cluster = await Cluster.startServing(3, 3, {
			env: {PATH: ADMIN_ENV.PATH, HEKAFS_VALIDATOR_TIMEOUT: '5'},
		});
		const hosts = [...cluster.lab.hosts, await cluster.lab.addHost(), await cluster.lab.addHost()];
		const admins: Admin[] = [];
		for (const host of hosts) admins.push(await createAdmin(host));
		const [h1, h2, h3, h4, h5] = admins as [Admin, Admin, Admin, Admin, Admin];
		const run = async (admin: Admin, line: string): Promise<string> => {
			const {exitCode, stdout, stderr} = await admin.bash(line);
			t.is(exitCode, 0, `${admin.host.name}# ${line}\n${stdout}${stderr}`);
			return stdout;
		};
		const print = async (admin: Admin, line: string): Promise<string> => {
			const {stdout, stderr} = await admin.bash(line);
			return stdout + stderr;
		};
		const waitForOutput = async (admin: Admin, line: string, pattern: RegExp): Promise<void> => {
			await waitFor(async () => pattern.test(await print(admin, line)), {what: `${line} prints ${pattern}`});
		};
		const runGuide = async (commands: typeof GUIDE): Promise<void> =>
			checkCommands(t, commands, name => admins.find(({host}) => host.name === name)!);

		// The validators' user may be unable to enter the directories above the clone.
		await run(
			h1,
			`mkdir /srv/build && touch /srv/node && mount --bind '${repositoryPath}' /srv/build && mount --bind '${process.execPath}' /srv/node
			printf '#!/bin/sh\\nexec /srv/node /srv/build/dist/bin/hfs-config.js "$@"\\n' >/srv/bin/hfs_config`,
		);
		await run(h5, 'mkdir -p /etc/hekafs && mount -t tmpfs -o size=1m,mode=755 tmpfs /etc/hekafs');
		const copied = GUIDE.findIndex(({command}) => command.includes('/hooks.d/haproxy'));
		await runGuide(GUIDE.slice(0, copied + 1));
		for (const follower of [h4, h5]) await run(follower, GUIDE[copied]!.command);
		await runGuide(GUIDE.slice(copied + 1));
		for (const {host} of [h1, h4, h5])
			t.regex(await run(h2, `curl -s '${host.name}:8000/stats;csv'`), /app,app1,.*\napp,app2,/);
		t.is(await run(h4, 'cat /etc/hekafs/.hekafs/local/maxconn'), '50\n');
		await run(h1, 'rm /etc/hekafs.d/lb; cp /etc/hekafs/lb/haproxy.liquid ~/lb');

		await run(h1, 'hfs_config grant create ci --deploy lb | hfs_config grant redeem --out /srv/ci.grant');
		const asCi = `HEKAFS_GRANT=${(await run(h1, 'cat /srv/ci.grant')).trim()} hfs_config`;
		const forCi = await run(h4, `${asCi} status`);
		t.regex(forCi, /^Machines: 3 of 3 current\n.*\nlb +3 of 3 /);
		t.notRegex(forCi, /nodes/);
		t.regex(await print(h4, `${asCi} status nodes/h4`), /the grant ci may not read "nodes\/h4"/);
		t.regex(await print(h4, `${asCi} run-hook haproxy`), /run-hook does not work with a grant/);

		await run(h4, `kill -KILL ${FOLLOWER_PID}`);
		await run(h5, 'cat /dev/zero >/etc/hekafs/.hekafs/filler; true');
		await print(
			h1,
			'echo 127.0.0.1:9003 >~/lb/backends/app3; hfs_config apply ~/lb lb --yes --no-rollback -m Third',
		);
		const checkViews = async (admin: Admin): Promise<void> => {
			await waitForOutput(admin, 'hfs_config status', /^Machines: 1 of 3 current, 1 behind, 1 gone$/m);
			const status = await run(admin, 'hfs_config status');
			t.regex(status, /^Health: +healthy$/m);
			t.regex(status, /^lb +1 of 3 +\w{12} .* root@h1 apply: Third\n +2 of 3 +\w{12} /m);
			t.regex(status, /^h4 +gone +.* ago +\w{12} +no contact\nh5 +behind +.* ago +\w{12} +no space/m);
			t.like(await admin.bash('hfs_config status lb'), {exitCode: 3});
			await waitForOutput(
				admin,
				'curl -s localhost:8080/metrics',
				/^hekafs_followers\{state="behind"\} 1\n.*"gone"\} 1$/m,
			);
			const page = await run(admin, "curl -s -H 'accept: text/html' localhost:8080/");
			t.regex(page, /some are behind or gone.*1 of 3 current, 1 behind, 1 gone/s);
			t.notRegex(
				page + (await run(admin, 'curl -s localhost:8080/v1/status')),
				/\bh[45]\b|\blb\b|Third|root@/,
			);
		};
		await checkViews(h2);

		const members = hosts.slice(0, 3);
		for (const host of members) cluster.daemon(host).signal('SIGTERM');
		await Promise.all(members.map(async host => cluster.daemon(host).exited));
		await cluster.start(h3.host);
		t.notRegex(await run(h3, 'hfs_config grant list'), /never/, 'a contact outlasts its member');
		await Promise.all([h1, h2].map(async ({host}) => cluster.start(host)));
		for (const host of members) await waitForSentinel(host, 'healthy', true);
		await checkViews(h3);
		t.regex(await run(h1, 'hfs_config plugins'), /^haproxy +ready .* \d{4}-\d\d-\d\dT/m);
		await waitForOutput(h3, 'hfs_config doctor', /follower-behind[^]*h5[^]*follower-gone[^]*h4/);
		t.regex(await print(h3, 'hfs_config purge lb --yes'), /the follower h4/);

		t.regex(await run(h2, 'hfs_config grant forget h4'), /^Forgot 1 follower/);
		await run(h5, 'rm /etc/hekafs/.hekafs/filler');
		await waitForOutput(h1, 'hfs_config status lb', /^Machines: 2 of 2 current$/m);
		t.regex(await run(h2, "curl -s 'h5:8000/stats;csv'"), /app,app3,/);
		await run(h5, `kill ${FOLLOWER_PID}`);
		await waitForOutput(h3, 'hfs_config status --followers', /^There is no follower/);
	},
);
