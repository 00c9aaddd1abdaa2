/** Builds the Debian package, checks it with lintian, and installs and uses it in a separate root directory. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {repositoryPath} from '../support/programs.ts';
import {nativeTest, LAB, soakTest} from '../support/requirements.ts';
import {runCommand, runOrThrow} from '../support/lab/run-command.ts';

/** The build takes half a minute on an idle machine. */
const BUILD_LIMIT_MS = 300_000;
const LINTIAN_LIMIT_MS = 240_000;
const SMOKE_LIMIT_MS = 480_000;

const script = (name: string): string => path.join(repositoryPath, 'scripts', name);

let building: Promise<string> | undefined;
/** Builds the package once, and returns its path. */
const getPackage = async (): Promise<string> => {
	building ??= runOrThrow([], [script('package.sh')], {
		timeoutMs: BUILD_LIMIT_MS,
		env: {HEKAFS_DEB_COMPRESSION: '-Zgzip -z1'},
	});
	return (await building).trim().split('\n').at(-1)!;
};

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
	'the package supports bootstrap, upgrade, removal and reinstallation, with and without systemd',
	async t => {
		const deb = await getPackage();
		for (const options of [[], ['--systemd']]) {
			const smoke = await runCommand([], [script('smoke-package.sh'), ...options, deb], {
				timeoutMs: SMOKE_LIMIT_MS,
			});
			t.is(smoke.exitCode, 0, smoke.stdout + smoke.stderr);
			t.log(
				`${smoke.stdout.split('✔').length - 1} checks passed ${options.join()} in ${Math.round(smoke.elapsedMs / 1000)} s`,
			);
		}
	},
);
