/**
 * The `npm pack` tarball installs offline with commands and manual pages, and its script sets up systemd and mount(8).
 */
import {existsSync, mkdtempSync, readFileSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {Lab} from '../support/lab/lab.ts';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';

/** npm takes several seconds even on an idle machine. */
const LIMIT = {timeoutMs: 120_000};

soakTest(
	['root', 'fuse'],
	'the npm package installs offline, and its units and mount helpers work',
	async t => {
		const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-npm-'));
		t.teardown(() => rmSync(directory, {recursive: true, force: true}));
		const at = (...names: readonly string[]): string => path.join(directory, ...names);
		// The build already exists, and npm's scripts would repeat it.
		const packed = await runOrThrow(
			[],
			['npm', 'pack', '--ignore-scripts', '--silent', '--pack-destination', directory],
			{
				...LIMIT,
				cwd: repositoryPath,
			},
		);
		await runOrThrow(
			[],
			[
				'npm',
				'install',
				'-g',
				'--silent',
				'--offline',
				'--cache',
				at('cache'),
				'--prefix',
				at('npm'),
				at(packed.trim()),
			],
			LIMIT,
		);
		const env = {PATH: `${at('npm/bin')}:${process.env['PATH'] ?? ''}`};
		for (const page of ['man8/hekafsd.8', 'man8/hfs_config.8', 'man8/mount.hekafs.8', 'man7/hekafs.7'])
			t.true(existsSync(at('npm/share/man', page)), page);

		const script = at('npm/lib/node_modules/hekafs/packaging/install-units');
		await runOrThrow([], [script], {env: {...env, DESTDIR: at('root')}});
		const unit = readFileSync(at('root/etc/systemd/system/hekafsd.service'), 'utf8');
		t.true(unit.includes(`\nExecStart=${at('npm/bin/hekafsd')}\n`));
		const [, manual] = /^Documentation=file:\/\/(.*)$/m.exec(unit) ?? [];
		t.true(manual !== undefined && existsSync(manual), manual);

		t.true(existsSync(at('root/etc/etckeeper/update-ignore.d/hekafs')));

		await using daemon = new LocalDaemon();
		const flags = daemon.flags();
		const options = flags.flatMap((flag, i) =>
			flag.startsWith('--') && flag !== '--mountpoint' ? [`${flag.slice(2)}=${flags[i + 1]!}`] : [],
		);
		const runHelper = (name: string, ...args: readonly string[]): Promise<string> =>
			runOrThrow([], [at('root/sbin', name), ...args], {env});
		await runHelper('mount.hekafs', 'hekafs', daemon.mountpoint, '-o', options.join());
		t.is(daemon.mountedType(), 'fuse.hekafs');
		await runHelper('umount.fuse.hekafs', daemon.mountpoint);
		t.is(daemon.mountedType(), undefined);

		await runOrThrow([], [script, '--remove'], {env: {...env, DESTDIR: at('root')}});
		t.false(existsSync(at('root/sbin/mount.hekafs')) || existsSync(at('root/etc/etckeeper')));
		t.true(existsSync(at('root/etc/hekafs.conf')), 'the settings file is retained');
	},
);

soakTest([], 'npm installs the commands from a git URL', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-npm-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const install = [
		'install',
		'-g',
		'--prefer-offline',
		'--prefix',
		directory,
		`git+file://${repositoryPath}`,
	];
	await runOrThrow([], ['npm', ...install], {timeoutMs: 5 * LIMIT.timeoutMs});
	for (const command of ['hekafsd', 'hfs_config'])
		t.regex(await runOrThrow([], [path.join(directory, 'bin', command), '--version']), /\d+\.\d+\.\d+/);
});

/** A lab host runs no systemd and shares /usr with the machine. The stubs in /run/bin only log their calls. */
const INSTALL_STUBS_SCRIPT = `mkdir -p /run/systemd/system /run/bin /run/upper /run/work &&
mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr && cd /run/bin &&
printf '#!/bin/sh\\necho "\${0##*/} $*" >>/run/calls\\n' >systemctl && chmod 755 systemctl &&
cp systemctl hekafsd && cp systemctl hfs_config`;

nativeTest(LAB, 'install-units reloads a service that still runs the previous version', async t => {
	await using lab = await Lab.up(1);
	const h1 = lab.host(1);
	await h1.shell(INSTALL_STUBS_SCRIPT);
	const env = {PATH: `/run/bin:${process.env['PATH'] ?? ''}`};
	await h1.run([path.join(repositoryPath, 'packaging/install-units')], {env});
	t.is(
		await h1.readFile('/run/calls'),
		'hekafsd --version\nsystemctl daemon-reload\nsystemctl reload hekafsd.service\n',
	);
	// Simulates the Debian package replacing the npm installation.
	await h1.shell('rm /run/calls; mkdir -p /usr/lib/hekafs/bin; touch /usr/lib/hekafs/bin/node');
	await h1.run([path.join(repositoryPath, 'packaging/install-units'), '--remove'], {env});
	t.true(await h1.exists('/sbin/mount.hekafs'), "the Debian package's helper is retained");
	t.false(await h1.exists('/etc/systemd/system/hekafsd.service'));
	t.is(await h1.readFile('/run/calls'), 'systemctl daemon-reload\nsystemctl try-restart hekafsd.service\n');
});
