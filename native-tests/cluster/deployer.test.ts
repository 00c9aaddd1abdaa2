/** The commands of a user without root who holds a grant, and has neither the mount nor the control socket. */
import {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {ADMIN_ENV, type Admin, createAdmin} from '../support/cluster/admin.ts';
import {ROOT} from '../support/cluster/cluster.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {runDocumentSection} from '../support/documents/run-documented.ts';
import {hfsConfigPath, repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize, TEST_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const GUIDE = 'docs/guides/CI.md';
const getCluster = sharedCluster(1, 1);

/** The member has no /srv/work, so it cannot open the user's files by their names. */
const AS_USER = `mount --bind "$1" /srv/build && mount --bind "/srv/$2" /srv/work && mount -t tmpfs none /run/hekafs &&
	mount -t tmpfs none ${ROOT} && cd /srv/work && export HEKAFS_GRANT=$(cat "/srv/$2.grant") HOME=$PWD TMPDIR=$PWD/.tmp &&
	exec setpriv --reuid=65534 --regid=65534 --clear-groups bash -c "$3"`;

/** Returns root's shell and the user's, whose credential is in /srv/NAME.grant. */
const start = async (t: ExecutionContext, name: string) => {
	const cluster = await getCluster(t);
	const host = cluster.host(1);
	await host.shell('mkdir -p /srv/build /srv/work /srv/$1/.tmp; chown -R 65534 /srv/$1', [name]);
	await createAdmin(host, '/srv/build');
	const wrap = (script: string, line: string) =>
		host.exec(
			['unshare', '--mount', '--propagation', 'slave', 'sh', '-c', script, 'sh', repositoryPath, name, line],
			{
				env: ADMIN_ENV,
				timeoutMs: 120_000,
			},
		);
	const admin: Admin = {
		host,
		bash: line => wrap('mount --bind "$1" /srv/build && cd /srv && exec bash -c "$3"', line),
	};
	const holder: Admin = {host, bash: line => wrap(AS_USER, line)};
	const check = (shell: Admin) => async (exitCode: number, line: string) => {
		const result = await shell.bash(`set -e\n${line}`);
		t.is(result.exitCode, exitCode, `${line}\n${result.stdout}${result.stderr}`);
		return result.stdout + result.stderr;
	};
	const install = async (kind: 'hook' | 'validator', plugin: string, paths: string, script: string) => {
		const file = `/etc/hekafs.d/${kind === 'hook' ? 'hooks.d/' : ''}${plugin}`;
		const text = `#!/bin/sh\n# hekafs-paths: ${paths}\n${script}\n`;
		await host.shell('printf %s "$1" >/run/plugin; install -D /run/plugin "$2"', [text, file]);
		t.teardown(async () => {
			await host.run(['rm', file]);
		});
		await cluster.daemon(host).waitForOutput(new RegExp(`${kind} ${plugin} loaded`));
	};
	const root = check(admin);
	const grant = async (options: string, as = name) =>
		root(0, `hfs_config grant create ${as} ${options} | hfs_config grant redeem >/srv/${as}.grant`);
	return {admin, holder, root, user: check(holder), install, grant};
};

const findId = (output: string): string => /hfs_config undo (\w+)/.exec(output)![1]!;

nativeTest(
	NEEDS,
	'a runner without root deploys as in the guide, and is refused after a revocation',
	async t => {
		const {admin, holder, root, user, install} = await start(t, 'ci');
		await runDocumentSection(t, admin, GUIDE, 'Creating the grant');
		const SHOP = `${ROOT}/sites/shop`;
		await install(
			'hook',
			'shop',
			'sites/shop/**',
			`cd ${SHOP} || exit 0; if grep -q slow conf; then touch /srv/ci/started; sleep 2; fi; ! grep bad conf`,
		);
		await install('validator', 'syntax', 'sites/*/conf', '! grep typo');
		await user(
			0,
			`git init -q; mkdir -p shop/d; cd shop; echo one >conf; echo k >a.key; ln -s ../conf d/link
		echo '*.key 0640 root www-data' >.hekafs-access; git add .; git -c user.name=a -c user.email=a@example.com commit -qm first`,
		);
		const printed = await runDocumentSection(t, holder, GUIDE, 'The pipeline');
		t.regex(printed, /^h1: shop: ok$/m);
		t.regex(printed, /h1 grant:ci \(nobody@h1\) apply sites\/shop \(6 changes, ID \w+\): [0-9a-f]{40}$/m);
		t.is(
			await root(0, `cd ${SHOP}; stat -c '%a %U:%G' a.key conf; cat d/link`),
			'640 root:www-data\n644 root:root\none\n',
		);

		await user(0, 'echo two >shop/conf; head -c 1500000 /dev/urandom >shop/large; echo 1 >shop/a.pid');
		const preview = 'sites/shop --delete --exclude "*.pid" --dry-run --exit-code';
		t.is(
			await user(3, `hfs_config apply shop ${preview}`),
			await root(3, `hfs_config apply ci/shop ${preview}`),
		);
		t.regex(
			await user(2, 'hfs_config apply shop sites/shop'),
			/run: hfs_config apply shop sites\/shop --yes/,
		);
		const confirmed = await user(
			0,
			`echo apply | CI= script -qec 'hfs_config apply shop sites/shop --exclude "*.pid"' /dev/null`,
		);
		t.regex(confirmed, /\+two/);
		t.notRegex(
			await user(
				0,
				`CI=true script -qec 'hfs_config apply - sites/shop/conf --dry-run <.git/HEAD' /dev/null`,
			),
			/refs/,
		);
		await root(0, `cmp ci/shop/large ${SHOP}/large; test ! -e ${SHOP}/a.pid`);
		t.regex(await user(0, 'hfs_config diff sites/shop/conf'), /^-one\n\+two$/m);
		t.regex(await user(0, 'hfs_config history sites/shop/conf'), /grant:ci \(nobody@h1\) +current/);
		await user(0, `hfs_config undo ${findId(confirmed)} --yes`);

		t.regex(
			await user(6, 'echo typo | hfs_config validate - --as sites/shop/conf'),
			/rejected by syntax: typo/,
		);
		t.regex(
			await user(6, 'EDITOR="sed -i s/one/typo/" hfs_config edit sites/shop/conf'),
			/your copies are in [^]*rejects that version: typo/,
		);
		await user(0, 'grep -rq typo .tmp; EDITOR="sed -i s/one/three/" hfs_config edit sites/shop/conf');
		const fail = async (): Promise<string> => user(1, 'echo bad | hfs_config apply - sites/shop/conf --yes');
		// The hook could have quoted a.key.
		t.regex(await fail(), /^h1: shop: failed: the cause is shown only to root/m);
		await root(0, `rm ${SHOP}/a.key`);
		t.regex(await fail(), /^h1: shop: failed: exited with code 1 bad\n[^]*the change was rolled back$/m);
		t.regex(
			await user(1, 'echo bad | hfs_config apply - sites/shop/conf --yes --no-rollback'),
			/stays in place/,
		);
		await user(0, 'echo three | hfs_config apply - sites/shop/conf --yes');
		// A cancelled job is rolled back, whether or not it can wait for that.
		const cancel = (signal: string): string => `rm -f started
		hfs_config apply <(echo slow) sites/shop/conf --yes &
		until [ -e started ]; do sleep 0.1; done; kill -${signal} $!; wait $!`;
		t.regex(await user(1, cancel('TERM')), /interrupted by SIGTERM; the change was rolled back/);
		await user(137, cancel('KILL'));
		await root(0, `until grep -q three ${SHOP}/conf; do sleep 0.1; done`);

		t.regex(
			await root(0, 'hfs_config log --user grant:ci -n 1'),
			/grant:ci \(nobody@h1\) undo sites\/shop\/conf/,
		);
		await root(0, 'hfs_config grant revoke ci');
		t.regex(await user(6, 'hfs_config log'), /the grant ci was revoked/);
	},
);

nativeTest(NEEDS, 'no command of a grant reveals or changes anything outside its directories', async t => {
	const {holder, root, user, install, grant} = await start(t, 'dev');
	await root(
		0,
		`cd ${ROOT}; mkdir -p t/app/d t/db/HIDDEN; echo HIDDEN1 >t/db/f; echo HIDDEN2 >t/db/f; echo 1 >t/app/f; echo 2 >t/app/f
		ln -s ../db t/app/out; ln -s ../../db/f t/app/d/leaf; echo shared >t/db/linked; ln t/db/linked t/app/linked
		echo HIDDEN0 >t/db/HIDDEN/m; echo moved >t/db/HIDDEN/m; mv t/db/HIDDEN/m t/app/moved; touch t/app/gone; mv t/app/gone t/db/HIDDEN`,
	);
	const wide = findId(
		await root(
			0,
			'mkdir -p w/app w/db; echo 1 | tee w/app/w >w/db/HIDDEN3; hfs_config apply w t --yes -m HIDDEN',
		),
	);
	await root(
		0,
		`echo 1 >${ROOT}/t/app/d/tool; chmod 4755 ${ROOT}/t/app/d/tool; mkdir -p e/keep; cp -a ${ROOT}/t/app/d/leaf e`,
	);
	const removal = findId(await root(0, 'hfs_config apply e t/app/d --delete --yes'));
	await grant('--deploy t/app');
	await install(
		'validator',
		'unique',
		't/*/id',
		`! grep -Hs . "$HEKAFS_ROOT"/t/db/f ${ROOT}/t/db/f "$HEKAFS_ROOT"/../real/tree/t/db/f`,
	);
	await install('validator', 'tenants', 't/', `[ ! -e ${ROOT}/t/app/rejected ] || ! ls ${ROOT}/t/db`);
	await install('hook', 'all', 't/**', `[ ! -e ${ROOT}/t/app/failing ] || ! cat ${ROOT}/t/db/f`);
	const listOutside = async () =>
		root(
			0,
			`cd ${ROOT}; find . -path ./.hekafs -prune -o -path ./t/app -prune -o -printf '%p %y %m %U %T@\\n' | sort; cat t/db/linked`,
		);
	const before = await listOutside();
	await user(0, 'mkdir src; echo 1 >src/new; echo 1 >one');
	const expect = async (exitCode: number, line: string, pattern: RegExp): Promise<void> => {
		const output = await user(exitCode, line);
		t.notRegex(output, /HIDDEN/, line);
		t.regex(output, pattern, line);
	};
	await expect(0, 'hfs_config log --json', /"path":null,"to":"t\/app\/moved"[^]*"t\/app\/w"/);
	await expect(0, 'hfs_config diff t/app/f t/app/out/f', /^-1\n$/m);
	await expect(6, 'hfs_config diff t/app/f t/app/d/leaf', /not a regular file/);
	await expect(6, 'hfs_config show t/app/moved@-1', /no earlier version/);
	await expect(6, 'hfs_config show t/app/..@-1', /may not read/);
	await expect(6, `hfs_config undo ${wide} --yes`, /the log has no change with the ID/);
	await expect(6, `hfs_config undo ${removal} --yes`, /d\/tool: a set-user-ID/);
	await expect(6, 'hfs_config apply src t/app/out --yes', /t\/app\/out is not a directory/);
	await expect(
		6,
		'hfs_config apply --file one t/app/id --yes',
		/unique rejects that version: the cause is shown only to root/,
	);
	await expect(
		6,
		'hfs_config validate one --as t/app/rejected',
		/rejected by tenants: the cause is shown only to root/,
	);
	await expect(
		1,
		'hfs_config apply --file one t/app/failing --yes --rollback-on-failure',
		/all: failed: the cause is shown only/,
	);
	await expect(0, 'hfs_config apply one t/app/linked --yes', /Committed 1 change/);
	await expect(
		6,
		'mkdir s; touch s/x; chmod 4755 s/x; tar -c -C s x | hfs_config apply - t/app --perms --yes',
		/x: a set-user-ID/,
	);
	await expect(
		6,
		'tar -c --owner=7 -C src new | hfs_config apply - t/app --owner --yes',
		/new: the owner 7:/,
	);

	const names = fc.array(fc.constantFrom('out', 'f', 'd', 'leaf', '..', '../db', 'moved'), {maxLength: 3});
	const path = fc
		.tuple(fc.constantFrom('t/app', `${ROOT}/t/app`), names)
		.map(([top, rest]) => [top, ...rest].join('/'));
	const command = fc.constantFrom(
		...[
			'log %',
			'history %',
			'show %@-1',
			'diff %',
			'diff t/app/f %',
			'diff % --at 0s',
			'edit %',
			'validate one --as %',
		],
		...['apply src % --yes --delete', 'apply one % --file --yes'],
	);
	const samples = await fc.sample(fc.tuple(command, path), {
		seed: 91,
		numRuns: bySize({small: 10, full: 200}),
	});
	for (const [text, each] of samples) {
		const {exitCode, stdout, stderr} = await holder.bash(
			`EDITOR='sed -i -e w/dev/stdout -e s/$/x/' hfs_config ${text.replace('%', each)}`,
		);
		t.true([0, 1, 2, 3, 6].includes(exitCode!), stderr);
		t.notRegex(stdout + stderr, /HIDDEN/, `${text} ${each}`);
	}
	t.is(await listOutside(), before);

	await grant('--read t/app', 'reader');
	await root(0, 'chmod 644 /srv/reader.grant');
	await expect(0, 'hfs_config history t/app --grant /srv/reader.grant', /t\/app\/moved/);
	await expect(
		6,
		'hfs_config apply src t/app --dry-run --grant /srv/reader.grant',
		/the grant reader may not review/,
	);
});

/** Logs each release of the common file, and fails for a bad one. */
const siteHook = (name: string): string => `#!/bin/sh
# hekafs-paths: small/site/** small/${name}/**
# hekafs-delay: 0
# hekafs-parallel: 1
tee -a /srv/small/${name}.runs <"$HEKAFS_ROOT"/small/site/conf | grep -v bad
`;

nativeTest(
	[...NEEDS, 'busybox'],
	'with only BusyBox, followers with further files share a rollout, and name an unusable hook',
	async t => {
		const {admin, root, user, grant} = await start(t, 'small');
		const {host} = admin;
		await root(
			0,
			`mkdir small/bin small/site; busybox --install -s small/bin; ln -s ${process.execPath} small/bin/node
			ln -s "$(command -v hfs_config)" small/bin/hfs_config
			cd ${ROOT}; mkdir -p small/{site,a,b}; echo 1 | tee small/{site,a,b}/conf`,
		);
		await grant('--deploy small');
		const startFollower = async (name: string) => {
			await grant(`--read small/site --read small/${name}`, name);
			const plugins = `/srv/${name}.d`;
			await host.shell('printf %s "$1" >/run/plugin; install -D /run/plugin "$2"/hooks.d/site', [
				siteHook(name),
				plugins,
			]);
			const follow = ['follow', `/srv/${name}.copy`, '--grant', `/srv/${name}.grant`, '--plugins', plugins];
			const follower = await host.spawn(
				['env', 'PATH=/srv/small/bin', process.execPath, hfsConfigPath, ...follow],
				TEST_TIMING,
			);
			await follower.waitForOutput(/hook site ran .* exit code 0/);
			return follower;
		};
		await using _a = await startFollower('a');
		await using b = await startFollower('b');
		const small = async (exitCode: number, line: string) => user(exitCode, `PATH=/srv/work/bin; ${line}`);
		const deploy = async (exitCode: number, release: string): Promise<string> => {
			await host.writeFile('/srv/small/site/conf', `${release}\n`);
			return small(exitCode, 'hfs_config apply site small/site --yes');
		};

		t.regex(await deploy(1, 'bad'), /the change was rolled back\n/);
		const runs = await Promise.all(
			['a', 'b'].map(async name => host.shell(`sed '3,$ {/bad/d}' /srv/small/${name}.runs | xargs`)),
		);
		t.deepEqual(runs.sort(), ['1 1\n', '1 bad 1\n']);
		t.regex(await small(7, 'tar -cC site . | hfs_config apply - small/site --yes'), /needs GNU tar/);

		for (const [script, cause] of [
			['chmod 777 /srv/b.d', /writable by/],
			[String.raw`chmod 755 /srv/b.d; sed -i 's/$/\r/' /srv/b.d/hooks.d/site`, /CRLF/],
		] as const) {
			await host.shell(script);
			await b.waitForOutput(cause);
			await waitFor(async () => cause.test(await root(0, 'hfs_config status --followers')), {
				what: 'status names the cause',
			});
			t.regex(await host.readFile('/srv/b.copy/.hekafs/status.json'), cause);
			t.regex(await deploy(1, '2'), new RegExp(`^b@h1: \\S+: failed: .*${cause.source}`, 'm'));
		}
	},
);
