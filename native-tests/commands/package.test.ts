/** Builds the Debian package, checks it with lintian, and installs and uses it in a separate root directory. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {buildPackage, scriptPath} from '../support/debian-package.ts';
import {extractOldCommit, provideOldCommit} from '../support/daemon/old-build.ts';
import {nativeTest, LAB, soakTest} from '../support/requirements.ts';
import {runCommand} from '../support/lab/run-command.ts';
import {HAS_SOAK_TESTS} from '../support/size.ts';

const LINTIAN_LIMIT_MS = 240_000;
const SMOKE_LIMIT_MS = 480_000;

let building: Promise<string> | undefined;
/** Builds the package once, and returns its path. */
const getPackage = async (): Promise<string> => (building ??= buildPackage());

soakTest(['debhelper', 'lintian'], 'the package passes lintian', async t => {
	const deb = await getPackage();
	// lintian 2.116 occasionally leaves a file in TMPDIR.
	const temporary = mkdtempSync(path.join(tmpdir(), 'hekafs-lintian-'));
	t.teardown(() => rmSync(temporary, {recursive: true, force: true}));
	const checked = await runCommand([], ['lintian', '--fail-on', 'error', deb], {
		timeoutMs: LINTIAN_LIMIT_MS,
		env: {TMPDIR: temporary},
	});
	t.is(checked.exitCode, 0, checked.stdout);
	t.notRegex(checked.stdout, /^E:/m);
});

nativeTest(
	[...LAB, 'fuse', 'gluster', 'debhelper', 'systemd'],
	'the package supports bootstrap, upgrade, removal and reinstallation',
	async t => {
		const deb = await getPackage();
		for (const options of HAS_SOAK_TESTS ? [[], ['--systemd']] : [['--systemd']]) {
			const smoke = await runCommand([], [scriptPath('smoke-package.sh'), ...options, deb], {
				timeoutMs: SMOKE_LIMIT_MS,
			});
			t.is(smoke.exitCode, 0, smoke.stdout + smoke.stderr);
			t.log(
				`${smoke.stdout.split('✔').length - 1} checks passed ${options.join()} in ${Math.round(smoke.elapsedMs / 1000)} s`,
			);
		}
	},
);

soakTest(
	[...LAB, 'fuse', 'gluster', 'debhelper', 'systemd'],
	'dpkg upgrades three servers from the package of 0.6.0, one by one, without failing a write',
	async t => {
		const clone = mkdtempSync(path.join(tmpdir(), 'hekafs-old-package-'));
		t.teardown(() => rmSync(clone, {recursive: true, force: true}));
		await provideOldCommit();
		await extractOldCommit(clone);
		const debs = [await buildPackage({clone}), await getPackage()];
		const smoke = await runCommand([], [scriptPath('smoke-upgrade.sh'), ...debs], {
			timeoutMs: SMOKE_LIMIT_MS,
		});
		t.is(smoke.exitCode, 0, smoke.stdout + smoke.stderr);
		t.log(smoke.stdout);
	},
);

soakTest(
	[...LAB, 'fuse', 'gluster', 'debhelper', 'systemd', 'haproxy', 'nft'],
	'under systemd, no request to HAProxy fails during a good release, a bad one and one that cuts off its node',
	async t => {
		const smoke = await runCommand([], [scriptPath('smoke-rollout.sh'), await getPackage()], {
			timeoutMs: SMOKE_LIMIT_MS,
		});
		t.is(smoke.exitCode, 0, smoke.stdout + smoke.stderr);
		t.log(smoke.stdout);
	},
);
